//! Tests of the limits of a request: time, memory, size of the plan, number of ranges, and the
//! bounds of the region.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use engine::{Cf, Cursor};
use prost::Message as _;
use proto::RegionId;
use proto::coprocessor::Request;
use proto::kvrpcpb::Context;
use proto::tipb::{
    Aggregation, AnalyzeColumnsReq, AnalyzeReq, ByItem, ColumnInfo, ExecType, Executor, Expr,
    ExprType, Limit, TopN,
};
use storage::mvcc::encode_user_key;
use storage::{Reader, RegionError, TermEpoch, Unlimited};

use super::bad_input::{dag, rejection, selection, step, table_scan, with_rows};
use super::fixture::{Fixture, TABLE, all_rows, column, one_row, range, record, wait};
use super::language::Parser;
use crate::datum::Datum;
use crate::{ANALYZE, DAG, Interrupt, Options, respond, row, table};

#[test]
fn a_cancelled_request_returns_the_reason() {
    let fixture = with_rows();
    for (interrupt, text) in [
        (Interrupt::Deadline, "coprocessor: the request exceeded its deadline"),
        (Interrupt::Cancelled, "coprocessor: the request was cancelled"),
    ] {
        let data = dag(vec![table_scan(&["id"])]).encode_to_vec().into();
        let ranges = vec![all_rows(TABLE)];
        let request = Request { tp: DAG, data, ranges, start_ts: 100, ..Request::default() };
        assert_eq!(fixture.ask_with(&request, Some(interrupt)).other_error, text);
    }
}

#[test]
fn oversized_response_is_rejected() {
    let mut fixture = with_rows();
    fixture.put((1..=1000).map(|handle| record(handle, &[])).collect());
    fixture.options.memory_bytes = 1000;
    let all = || vec![all_rows(TABLE)];
    let text = "coprocessor: the request would take more than 1000 bytes of memory";
    let parse = |text: &str| Parser::one(text, &["id".to_owned()]);
    let top = TopN {
        order_by: vec![ByItem { expr: Some(parse("id")), ..ByItem::default() }],
        limit: u64::MAX,
    };
    let groups = Aggregation {
        group_by: vec![parse("id")],
        agg_func: vec![parse("count(1)")],
        ..Aggregation::default()
    };
    for last in [
        None,
        Some(Executor { top_n: Some(top), ..step(ExecType::TypeTopN) }),
        Some(Executor { aggregation: Some(groups), ..step(ExecType::TypeAggregation) }),
    ] {
        let plan = dag([table_scan(&["id"])].into_iter().chain(last).collect());
        let response = fixture.select(&plan, all(), 100);
        assert_eq!(rejection(&response), text);
        assert!(response.split_key.is_some(), "a part of the rows would fit");
    }
    let limit = Executor { limit: Some(Limit { limit: 3 }), ..step(ExecType::TypeLimit) };
    let response = fixture.select(&dag(vec![table_scan(&["id"]), limit]), all(), 100);
    assert_eq!(response.other_error, "", "a partial scan must fit into the limit");
}

#[test]
fn statistics_whose_samples_exceed_the_memory_ask_for_a_split() {
    let mut fixture = Fixture::new();
    fixture.put((1..=1000).map(|handle| record(handle, &[Datum::Int(handle)])).collect());
    fixture.options.memory_bytes = 10_000;
    let columns = AnalyzeColumnsReq {
        columns_info: vec![column("a")],
        sample_size: 1000,
        sketch_size: 10,
        ..AnalyzeColumnsReq::default()
    };
    let request = AnalyzeReq { tp: 1, col_req: Some(columns), ..AnalyzeReq::default() };
    let response = fixture.analyze(&request, vec![all_rows(TABLE)]);
    assert!(rejection(&response).contains("of memory"), "{}", response.other_error);
    assert!(response.split_key.is_some());
}

#[test]
fn a_plan_of_a_hundred_thousand_parts_is_rejected() {
    let fixture = with_rows();
    let many = |text: &str| vec![Parser::one(text, &["id".to_owned()]); 100_000];
    let order_by = many("id")
        .into_iter()
        .map(|expr| ByItem { expr: Some(expr), ..ByItem::default() })
        .collect();
    let groups = Aggregation { group_by: many("id"), ..Aggregation::default() };
    let functions = Aggregation { agg_func: many("count(1)"), ..Aggregation::default() };
    let step_of = |aggregation| Executor {
        aggregation: Some(aggregation),
        ..step(ExecType::TypeAggregation)
    };
    let id = || table_scan(&["id"]);
    let top = TopN { order_by, limit: 1 };
    let mut wide = dag(vec![id()]);
    wide.output_offsets = vec![0; 100_000];
    for plan in [
        dag(vec![table_scan(&["a"; 100_000])]),
        dag(vec![id(), Executor { top_n: Some(top), ..step(ExecType::TypeTopN) }]),
        dag(vec![id(), step_of(groups)]),
        dag(vec![id(), step_of(functions)]),
        wide,
    ] {
        let response = fixture.select(&plan, vec![all_rows(TABLE)], 100);
        assert!(rejection(&response).contains("100000"), "{}", response.other_error);
    }
    // A plan with a long string in many columns.
    let mut fixture = Fixture::new();
    let text = vec![b'x'; 5 << 20];
    let row = row::encode(&[(6, Datum::Bytes(text))]);
    fixture.put(vec![(table::record_key(TABLE, 1), row)]);
    let response = fixture.select(&dag(vec![table_scan(&["s"])]), vec![all_rows(TABLE)], 100);
    assert_eq!(response.other_error, "");
    let mut four = dag(vec![table_scan(&["s"; 4])]);
    four.output_offsets = vec![0, 1, 2, 3];
    let response = fixture.select(&four, vec![all_rows(TABLE)], 100);
    assert!(rejection(&response).contains("of memory"), "{}", response.other_error);
    fixture.options.memory_bytes = 8 << 20;
    let mut twice = dag(vec![table_scan(&["s"])]);
    twice.output_offsets = vec![0; 4000];
    let response = fixture.select(&twice, vec![all_rows(TABLE)], 100);
    assert!(rejection(&response).contains("of memory"), "{}", response.other_error);
}

/// A few MiB on the wire would take gigabytes in memory.
#[test]
fn oversized_payload_is_rejected_before_decoding() {
    let fixture = with_rows();
    let ask = |tp: i64, data: Vec<u8>| {
        let ranges = vec![all_rows(TABLE)];
        fixture.ask(&Request { tp, data: data.into(), ranges, start_ts: 100, ..Request::default() })
    };
    // `AnalyzeReq.col_req` with two million empty messages in `columns_info`.
    let mut statistics = vec![0x32, 0x80, 0x92, 0xf4, 0x01];
    statistics.extend([0x22, 0].repeat(2_000_000));
    assert!(rejection(&ask(ANALYZE, statistics)).contains("the limit is 67108864"));
    let columns_info = vec![ColumnInfo::default(); 10_000];
    let columns = AnalyzeColumnsReq { columns_info, ..AnalyzeColumnsReq::default() };
    let columns = AnalyzeReq { tp: 1, col_req: Some(columns), ..AnalyzeReq::default() };
    let response = ask(ANALYZE, columns.encode_to_vec());
    assert!(rejection(&response).contains("10000 columns"), "{}", response.other_error);

    let count = |arguments: usize| {
        let children = vec![Expr::default(); arguments];
        let agg_func = vec![Expr { tp: ExprType::Count.into(), children, ..Expr::default() }; 2];
        let aggregation = Some(Aggregation { agg_func, ..Aggregation::default() });
        Executor { aggregation, ..step(ExecType::TypeAggregation) }
    };
    let list = Expr {
        tp: ExprType::ValueList.into(),
        val: Some(vec![0; 300_000].into()),
        ..Expr::default()
    };
    let columns = ["id".to_owned()];
    let mut search = Parser::one("InInt(id)", &columns);
    search.children.push(list);
    for (last, text) in [
        (count(2500), "5000 arguments"),
        (count(500_000), "the limit is 67108864"),
        (selection(search), "more than 262144 constants"),
    ] {
        let response = ask(DAG, dag(vec![table_scan(&["id"]), last]).encode_to_vec());
        assert!(rejection(&response).contains(text), "{}", response.other_error);
    }
}

#[test]
fn intermediate_values_count_against_memory_limit() {
    let mut fixture = Fixture::new();
    let row = row::encode(&[(6, Datum::Bytes(vec![b'x'; 5 << 20]))]);
    fixture.put(vec![(table::record_key(TABLE, 1), row)]);
    fixture.options.memory_bytes = 12 << 20;
    for (functions, is_served) in [(2, true), (3, false)] {
        let names = ["s".to_owned()];
        let agg_func = vec![Parser::one("count(IfNullString(s, 'x'))", &names); functions];
        let aggregation = Some(Aggregation { agg_func, ..Aggregation::default() });
        let last = Executor { aggregation, ..step(ExecType::TypeAggregation) };
        let plan = dag(vec![table_scan(&["s"]), last]);
        let response = fixture.select(&plan, vec![all_rows(TABLE)], 100);
        assert_eq!(response.other_error.is_empty(), is_served, "{}", response.other_error);
    }
}

#[test]
fn exhausted_budget_returns_busy() {
    let mut fixture = Fixture::new();
    fixture.put((1..=10_000).map(|handle| record(handle, &[])).collect());
    let reader = wait(fixture.kv.reader(&Context::default(), 100.into())).unwrap();
    let data: Bytes = dag(vec![table_scan(&["id"])]).encode_to_vec().into();
    let steps = AtomicUsize::new(0);
    let ask = |rows: i64, budget_bytes: usize| {
        let used = AtomicUsize::new(0);
        let budget = |bytes| {
            steps.fetch_add(1, Ordering::Relaxed);
            used.fetch_add(bytes, Ordering::Relaxed) + bytes <= budget_bytes
        };
        let end = table::record_key(TABLE, rows + 1);
        let ranges = vec![range(table::record_key(TABLE, 1), end)];
        let data = data.clone();
        let request = Request { tp: DAG, data, ranges, start_ts: 100, ..Request::default() };
        respond(&*reader, &request, Options::default(), &budget, &|| None)
    };
    assert_eq!(ask(10, 10_000).unwrap().other_error, "");
    assert_eq!(steps.load(Ordering::Relaxed), 1, "a small response takes one step");
    assert_eq!(ask(10_000, 100_000).unwrap().other_error, "");
    let rejected = ask(10_000, 10_000).unwrap_err();
    let storage::Error::Region(error) = rejected else { panic!("{rejected}") };
    assert!(matches!(*error, RegionError::Busy(_)), "{error}");
}

/// A part of a storage, like a region.
struct Part {
    whole: Arc<dyn Reader>,
    start: Vec<u8>,
    end: Vec<u8>,
}

impl Reader for Part {
    fn term_epoch(&self) -> TermEpoch {
        self.whole.term_epoch()
    }

    fn check(&self, key: &[u8]) -> storage::Result<()> {
        if self.start.as_slice() <= key && key < self.end.as_slice() {
            return Ok(());
        }
        let key = Bytes::copy_from_slice(key);
        let start = self.start.clone().into();
        let end = self.end.clone().into();
        Err(RegionError::KeyNotInRegion { key, region: RegionId::new(1), start, end }.into())
    }

    fn get(&self, cf: Cf, key: &[u8]) -> storage::Result<Option<Bytes>> {
        self.whole.get(cf, key)
    }

    fn cursor<'a>(
        &'a self,
        cf: Cf,
        range: engine::KeyRange<'_>,
    ) -> storage::Result<Box<dyn Cursor + 'a>> {
        self.whole.cursor(cf, range)
    }
}

#[test]
fn ranges_outside_the_region_cause_a_region_error() {
    let fixture = with_rows();
    let whole = wait(fixture.kv.reader(&Context::default(), 100.into())).unwrap();
    let bound = |handle: i64| encode_user_key(&table::record_key(TABLE, handle));
    let part = Part { whole, start: bound(2), end: bound(5) };
    let ask = |start: i64, end: i64| {
        let range = range(table::record_key(TABLE, start), table::record_key(TABLE, end));
        let data = dag(vec![table_scan(&["id"])]).encode_to_vec().into();
        let ranges = vec![range];
        let request = Request { tp: DAG, data, ranges, start_ts: 100, ..Request::default() };
        respond(&part, &request, Options::default(), &Unlimited, &|| None)
    };
    for (start, end) in [(2, 5), (2, 3), (4, 5), (3, 4)] {
        assert_eq!(ask(start, end).unwrap().other_error, "", "{start} to {end}");
    }
    for (start, end) in [(1, 3), (4, 6), (1, 6), (5, 7), (-9, 2)] {
        let rejected = ask(start, end).unwrap_err();
        assert!(matches!(rejected, storage::Error::Region(_)), "{start} to {end}: {rejected}");
    }
}

#[test]
fn a_million_ranges_are_served() {
    let fixture = with_rows();
    let ranges = (0..1_000_000).map(|handle| one_row(handle % 7)).collect();
    let counted =
        Aggregation { agg_func: vec![Parser::one("count(1)", &[])], ..Aggregation::default() };
    let aggregation = Executor { aggregation: Some(counted), ..step(ExecType::TypeAggregation) };
    let plan = dag(vec![table_scan(&["id"]), aggregation]);
    let response = fixture.select(&plan, ranges, 100);
    // Rows 1 to 5 exist, rows 0 and 6 do not.
    let expected = 1_000_000 / 7 * 5 + 1_000_000 % 7 - 1;
    assert_eq!(super::fixture::rows_of(&response, 1), [[Datum::Int(expected)]]);
}

#[test]
fn long_and_or_chains_are_served() {
    let mut fixture = Fixture::new();
    fixture.put((1..=310).map(|handle| record(handle, &[])).collect());
    let parse = |text: &str| Parser::one(text, &["id".to_owned()]);
    let select = |condition: Expr| {
        let plan = dag(vec![table_scan(&["id"]), selection(condition)]);
        let response = fixture.select(&plan, vec![all_rows(TABLE)], 100);
        assert_eq!(response.other_error, "");
        response.data
    };
    for (operator, compare, same) in [
        ("LogicalOr(0, 0)", "EQInt", "LTInt(id, 300)"),
        ("LogicalAnd(0, 0)", "NEInt", "GEInt(id, 300)"),
    ] {
        let operands = (0..300).map(|value| parse(&format!("{compare}(id, {value})")));
        let chain =
            operands.reduce(|left, right| Expr { children: vec![left, right], ..parse(operator) });
        assert_eq!(select(chain.unwrap()), select(parse(same)), "{operator}");
    }
}
