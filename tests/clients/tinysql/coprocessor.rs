//! Tests query plans: rows and index entries as TinySQL stores them, and the exact bytes of the responses.
//!
//! The table `t(a int primary key, b int, c varchar unique, d double, key(b))` has the id 21 and the rows
//! (1, 2, "x", 1.5), (3, 4, "y", 2.5) and (5, 6, NULL, NULL).

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message as _;
use proto::coprocessor::{KeyRange, Request, Response};
use proto::kvrpcpb::{Mutation, PrewriteRequest};
use proto::tipb::{
    Aggregation, AnalyzeColumnsReq, AnalyzeColumnsResp, AnalyzeIndexReq, AnalyzeIndexResp,
    AnalyzeReq, AnalyzeType, ColumnInfo, DagRequest, ExecType, Executor, Expr, ExprType, FieldType,
    IndexScan, Limit, SelectResponse, TableScan,
};
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;

use crate::one_store;
use crate::tinysql::{TinySql, put};

const TABLE: i64 = 21;
const INDEX_B: i64 = 1;
const INDEX_C: i64 = 2;
const DAG: i64 = 103;
const ANALYZE: i64 = 104;

/// Encodes an integer as in keys.
fn comparable(number: i64) -> [u8; 8] {
    (number.cast_unsigned() ^ (1 << 63)).to_be_bytes()
}

pub(crate) fn row_key(handle: i64) -> Vec<u8> {
    [&b"t"[..], &comparable(TABLE), b"_r", &comparable(handle)].concat()
}

/// Returns a key of an index. `values` are already encoded.
fn index_key(index: i64, values: &[u8]) -> Vec<u8> {
    [&b"t"[..], &comparable(TABLE), b"_i", &comparable(index), values].concat()
}

fn integer(number: i64) -> Vec<u8> {
    [&[3][..], &comparable(number)].concat()
}

fn text(value: &str) -> Vec<u8> {
    let mut out = vec![1];
    codec::bytes::encode(&mut out, value.as_bytes());
    out
}

fn unhex(text: &str) -> Bytes {
    let digits: Vec<u8> = text.bytes().filter(|byte| *byte != b' ').collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.chunks(2).map(byte).collect()
}

/// Returns the three rows with their entries in both indexes.
fn rows() -> Vec<Mutation> {
    let handle_in_value = |handle: u64| Bytes::copy_from_slice(&handle.to_be_bytes());
    vec![
        put(row_key(1), unhex("8000 0300 0000 020304 0100 0200 0a00 02 78 bff8000000000000")),
        put(row_key(3), unhex("8000 0300 0000 020304 0100 0200 0a00 04 79 c004000000000000")),
        put(row_key(5), unhex("8000 0100 0000 02 0100 06")),
        put(index_key(INDEX_B, &[integer(2), integer(1)].concat()), "0"),
        put(index_key(INDEX_B, &[integer(4), integer(3)].concat()), "0"),
        put(index_key(INDEX_B, &[integer(6), integer(5)].concat()), "0"),
        put(index_key(INDEX_C, &text("x")), handle_in_value(1)),
        put(index_key(INDEX_C, &text("y")), handle_in_value(3)),
        put(index_key(INDEX_C, &[vec![0], integer(5)].concat()), "0"),
    ]
}

fn column(id: i64) -> ColumnInfo {
    let (tp, flag) = match id {
        1 => (3, 3),
        2 => (3, 0),
        3 => (15, 4),
        _ => (5, 0),
    };
    ColumnInfo { column_id: id, tp, flag, pk_handle: id == 1, ..ColumnInfo::default() }
}

fn table_scan(columns: &[i64], desc: bool) -> Executor {
    let columns = columns.iter().map(|id| column(*id)).collect();
    let scan = TableScan { table_id: TABLE, columns, desc };
    Executor { tp: ExecType::TypeTableScan.into(), tbl_scan: Some(scan), ..Executor::default() }
}

fn index_scan(index_id: i64, columns: &[i64], desc: bool, unique: bool) -> Executor {
    let columns = columns.iter().map(|id| column(*id)).collect();
    let scan = IndexScan { table_id: TABLE, index_id, columns, desc, unique: Some(unique) };
    Executor { tp: ExecType::TypeIndexScan.into(), idx_scan: Some(scan), ..Executor::default() }
}

fn limit(limit: u64) -> Executor {
    let limit = Some(Limit { limit });
    Executor { tp: ExecType::TypeLimit.into(), limit, ..Executor::default() }
}

fn plan(executors: Vec<Executor>, output_offsets: &[u32]) -> Bytes {
    let output_offsets = output_offsets.to_vec();
    let request = DagRequest { executors, output_offsets, flags: 226, ..DagRequest::default() };
    request.encode_to_vec().into()
}

/// Returns a plan that reads the handles.
pub(crate) fn handles(desc: bool) -> Bytes {
    plan(vec![table_scan(&[1], desc)], &[0])
}

fn range(start: Vec<u8>, end: Vec<u8>) -> KeyRange {
    KeyRange { start: start.into(), end: end.into() }
}

/// Returns the range of all rows. Its end is longer than the key of a row.
pub(crate) fn all_rows() -> KeyRange {
    range(row_key(i64::MIN), [&row_key(i64::MAX)[..], &[0]].concat())
}

fn whole_index(index: i64) -> KeyRange {
    range(index_key(index, &[0]), index_key(index, &[0xfb]))
}

/// Returns the range of one key. The end is the key with a greater last byte.
fn point(key: Vec<u8>) -> KeyRange {
    let mut end = key.clone();
    let last = end.iter().rposition(|byte| *byte != 0xff).expect("a key of a table");
    end[last] += 1;
    end[last + 1..].fill(0);
    range(key, end)
}

impl TinySql {
    pub(crate) async fn compute(
        &mut self,
        data: Bytes,
        ranges: Vec<KeyRange>,
        start_ts: u64,
    ) -> Response {
        let first = ranges[0].start.clone();
        let request = Request { tp: DAG, data, ranges, start_ts, ..Request::default() };
        self.ask(&first, request).await.0
    }

    async fn bytes_of(&mut self, data: Bytes, ranges: Vec<KeyRange>) -> Bytes {
        let start_ts = self.timestamp().await;
        let response = self.compute(data, ranges, start_ts).await;
        assert_eq!((response.other_error.as_str(), response.locked), ("", None));
        response.data
    }
}

fn expression(tp: ExprType, children: Vec<Expr>, of: i32) -> Expr {
    let field_type = Some(FieldType { tp: of, ..FieldType::default() });
    Expr { tp: tp.into(), children, field_type, ..Expr::default() }
}

fn column_ref(offset: i64, of: i32) -> Expr {
    let val = Some(Bytes::copy_from_slice(&comparable(offset)));
    Expr { val, ..expression(ExprType::ColumnRef, vec![], of) }
}

/// Statements whose responses are known byte by byte.
#[tokio::test]
async fn plans_return_the_expected_bytes() {
    let (_cluster, mut sql) = one_store().await;
    sql.commit(&rows()).await.unwrap();
    let all = plan(vec![table_scan(&[1, 2, 3, 4], false)], &[0, 1, 2, 3]);
    let expected = "1a281a26 0802 0804 020278 05bff8000000000000 0806 0808 020279 \
                    05c004000000000000 080a 080c 00 00 4800";
    assert_eq!(sql.bytes_of(all, vec![all_rows()]).await, unhex(expected));

    let index = plan(vec![index_scan(INDEX_B, &[2, 1], false, false)], &[0]);
    let expected = unhex("1a081a06 0804 0808 080c 4800");
    assert_eq!(sql.bytes_of(index, vec![whole_index(INDEX_B)]).await, expected);

    let handle = plan(vec![index_scan(INDEX_C, &[3, 1], false, true)], &[1]);
    let ranges = vec![point(index_key(INDEX_C, &text("x")))];
    assert_eq!(sql.bytes_of(handle, ranges).await, unhex("1a041a02 0802 4800"));

    let one = Expr {
        val: Some(Bytes::copy_from_slice(&comparable(1))),
        ..expression(ExprType::Int64, vec![], 8)
    };
    let aggregates = Aggregation {
        agg_func: vec![
            expression(ExprType::Sum, vec![column_ref(0, 3)], 8),
            expression(ExprType::Count, vec![one], 8),
            expression(ExprType::Count, vec![column_ref(1, 5)], 8),
            expression(ExprType::Sum, vec![column_ref(1, 5)], 5),
            expression(ExprType::Min, vec![column_ref(1, 5)], 5),
        ],
        ..Aggregation::default()
    };
    let aggregates = Executor {
        tp: ExecType::TypeAggregation.into(),
        aggregation: Some(aggregates),
        ..Executor::default()
    };
    let sums = plan(vec![table_scan(&[2, 4], false), aggregates], &[0, 1, 2, 3, 4]);
    let expected = "1a1a1a18 0818 0806 0804 05c010000000000000 05bff8000000000000 4800";
    assert_eq!(sql.bytes_of(sums, vec![all_rows()]).await, unhex(expected));

    let nothing = range(row_key(10), row_key(20));
    assert_eq!(sql.bytes_of(handles(false), vec![nothing]).await, unhex("4800"));
}

/// `ORDER BY ... DESC`, `MAX`, and every `ADD INDEX` read from the last range to the first, and each range backwards.
#[tokio::test]
async fn descending_scans_read_all_ranges_backwards_up_to_their_limit() {
    let (_cluster, mut sql) = one_store().await;
    sql.commit(&rows()).await.unwrap();
    let two = || vec![range(row_key(0), row_key(2)), range(row_key(3), row_key(6))];
    let response = sql.bytes_of(handles(true), two()).await;
    assert_eq!(response, unhex("1a081a06 080a 0806 0802 4800"));
    let last = plan(vec![table_scan(&[1], true), limit(2)], &[0]);
    assert_eq!(sql.bytes_of(last, two()).await, unhex("1a061a04 080a 0806 4800"));
    let newest = plan(vec![index_scan(INDEX_B, &[2, 1], true, false), limit(1)], &[1]);
    let response = sql.bytes_of(newest, vec![whole_index(INDEX_B)]).await;
    assert_eq!(response, unhex("1a041a02 080a 4800"));
}

/// `a = 1 OR a = 3`: both encodings of a point range select one key.
#[tokio::test]
async fn both_notations_of_a_point_select_one_row() {
    let (_cluster, mut sql) = one_store().await;
    sql.commit(&rows()).await.unwrap();
    let successor = range(row_key(1), [&row_key(1)[..], &[0]].concat());
    let response = sql.bytes_of(handles(false), vec![successor, point(row_key(3))]).await;
    assert_eq!(response, unhex("1a061a04 0802 0806 4800"));
}

/// If a row is locked, the response contains the lock and no rows. This holds for scans and for points.
#[tokio::test]
async fn scans_and_points_return_the_lock_instead_of_rows() {
    let (_cluster, mut sql) = one_store().await;
    sql.commit(&rows()).await.unwrap();
    let start_version = sql.timestamp().await;
    let request = PrewriteRequest {
        mutations: vec![put(row_key(3), "new")],
        primary_lock: row_key(3).into(),
        start_version,
        lock_ttl: 3000,
        ..PrewriteRequest::default()
    };
    assert_eq!(sql.ask(&row_key(3), request).await.0.errors, []);
    let now = sql.timestamp().await;
    for ranges in [vec![all_rows()], vec![point(row_key(1)), point(row_key(3))]] {
        for desc in [false, true] {
            let response = sql.compute(handles(desc), ranges.clone(), now).await;
            let lock = response.locked.expect("the lock");
            assert_eq!((&lock.key[..], lock.lock_version), (&row_key(3)[..], start_version));
            let data = SelectResponse::decode(response.data).unwrap();
            assert!(data.chunks.is_empty(), "rows despite the lock: {data:?}");
        }
    }
    let before = sql.compute(handles(false), vec![all_rows()], start_version - 1).await;
    assert_eq!(before.data, unhex("1a081a06 0802 0806 080a 4800"));
}

/// `ANALYZE TABLE`, for an empty table and for one with rows. It reads at the maximum timestamp.
#[tokio::test]
async fn statistics_contain_all_parts_that_tinysql_needs() {
    let (_cluster, mut sql) = one_store().await;
    for count in [0, 3] {
        if count > 0 {
            sql.commit(&rows()).await.unwrap();
        }
        let idx_req = AnalyzeIndexReq {
            bucket_size: 256,
            num_columns: 1,
            cmsketch_depth: Some(5),
            cmsketch_width: Some(2048),
        };
        let request = AnalyzeReq {
            tp: AnalyzeType::TypeIndex.into(),
            flags: 129,
            idx_req: Some(idx_req),
            ..AnalyzeReq::default()
        };
        let index = sql.analyze(&request, whole_index(INDEX_B)).await;
        let index = AnalyzeIndexResp::decode(index).unwrap();
        let histogram = index.hist.expect("TinySQL panics without a histogram");
        assert_eq!(histogram.ndv, count);
        assert_eq!(histogram.buckets.last().map_or(0, |bucket| bucket.count), count);
        let sketch = index.cms.expect("the request asks for it");
        assert!(sketch.rows.len() == 5 && sketch.rows.iter().all(|row| row.counters.len() == 2048));

        let col_req = AnalyzeColumnsReq {
            bucket_size: 256,
            sample_size: 1000,
            sketch_size: 10_000,
            columns_info: [1, 2, 3, 4].map(column).to_vec(),
            cmsketch_depth: Some(5),
            cmsketch_width: Some(2048),
        };
        let request = AnalyzeReq {
            tp: AnalyzeType::TypeColumn.into(),
            flags: 129,
            col_req: Some(col_req),
            ..AnalyzeReq::default()
        };
        let columns = sql.analyze(&request, all_rows()).await;
        let columns = AnalyzeColumnsResp::decode(columns).unwrap();
        assert_eq!(columns.pk_hist.expect("TinySQL panics without a histogram").ndv, count);
        let counts: Vec<_> =
            columns.collectors.iter().map(|one| one.count + one.null_count).collect();
        assert_eq!(counts, [count; 3]);
        assert!(columns.collectors.iter().all(|collector| collector.fm_sketch.is_some()));
    }
}

impl TinySql {
    async fn analyze(&mut self, request: &AnalyzeReq, range: KeyRange) -> Bytes {
        let first = range.start.clone();
        let data = request.encode_to_vec().into();
        let ranges = vec![range];
        let request =
            Request { tp: ANALYZE, data, ranges, start_ts: u64::MAX, ..Request::default() };
        let (response, _) = self.ask(&first, request).await;
        assert_eq!((response.other_error.as_str(), response.locked), ("", None));
        response.data
    }
}

const TEXT_BYTES: u16 = 40_000;

/// Reads the column `c` of all rows as TinySQL does, with a request for each region. Returns the number of rows.
async fn count_texts(cluster: &Cluster, is_descending: bool) -> usize {
    let mut sql = TinySql::connect(cluster.address()).await;
    let data = plan(vec![table_scan(&[3], is_descending)], &[0]);
    let start_ts = sql.timestamp().await;
    let mut tasks = vec![all_rows()];
    let mut texts = 0;
    let read_next = async || {
        let Some(mut task) = tasks.pop() else { return Some(texts) };
        let known = sql.locate(&task.start).await;
        if !known.end.is_empty() && known.end < task.end {
            tasks.push(KeyRange { start: known.end.clone(), end: task.end });
            task.end = known.end.clone();
        }
        let context = Some(known.context());
        let ranges = vec![task.clone()];
        let request = Request { context, tp: DAG, data: data.clone(), ranges, start_ts };
        let stub = sql.stub(known.peer().store_id).await.unwrap();
        let response = stub.max_decoding_message_size(usize::MAX).coprocessor(request).await;
        let response = response.unwrap().into_inner();
        if let Some(error) = &response.region_error {
            sql.handle_error(&known, error);
            tasks.push(task);
        }
        assert_eq!(response.other_error, "");
        texts += response.data.len() / usize::from(TEXT_BYTES);
        None
    };
    eventually("all rows", read_next).await
}

/// The protocol has one response for each region, so the table can only be read if its region is split. The readers also
/// compete for the memory.
#[tokio::test]
async fn a_region_whose_rows_exceed_the_memory_for_responses_is_split() {
    const READERS: usize = 8;
    let head = [&unhex("8000 0100 0000 03")[..], &TEXT_BYTES.to_le_bytes()].concat();
    let row = Bytes::from([head, vec![b'x'; TEXT_BYTES.into()]].concat());
    for is_descending in [false, true] {
        let mut settings = Settings { cores: Some(4), ..crate::quick() };
        settings.store.push("limits.bytes=20MiB");
        let cluster = Cluster::start(1, &settings);
        let mut sql = TinySql::connect(cluster.address()).await;
        for first in (0..400).step_by(20) {
            let rows: Vec<_> =
                (first..first + 20).map(|it| put(row_key(it), row.clone())).collect();
            sql.commit(&rows).await.unwrap();
        }
        let readers = (0..READERS).map(|_| count_texts(&cluster, is_descending));
        assert_eq!(join_all(readers).await, [400; READERS]);
        let regions = cluster.ctl("regions").success().lines().count() - 1;
        assert!((4..=8).contains(&regions), "16 MB in {regions} parts of up to 5 MiB");
    }
}
