//! Responses take their memory from a budget, and fail as busy when it is used up.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use proto::kvrpcpb::Context;
use util::mark;

use super::fixture::{Builder, Row, delete, lock, value, wait, write};
use crate::mvcc::Direction;
use crate::mvcc::WriteKind::Put;
use crate::txn::prewrite::REJECTION_BYTES_MAX;
use crate::txn::{Prewrite, Scan, ScanLocks};
use crate::{Error, KeyError, RegionError, RequestContext, Result};

/// The conflicts of so many rows fit into the response to a prewrite.
const ROWS: u8 = 60;

/// Returns the numbers of rows that three reads found, or why they failed, and the conflicts of a prewrite.
fn ask(builder: &Builder, context: RequestContext<'_>, limit: u8) -> [Result<usize>; 4] {
    let start = Bytes::new();
    let direction = Direction::Forward;
    let scan = Scan {
        start: start.clone(),
        limit: limit.into(),
        version: 10.into(),
        direction,
        ..Default::default()
    };
    let locks = ScanLocks {
        start: start.clone(),
        end: Bytes::new(),
        max_ts: 100.into(),
        limit: limit.into(),
    };
    let mutations = (0..limit).map(|key| delete(&[b'l', key])).collect();
    let prewrite = Prewrite {
        mutations,
        primary: Bytes::from_static(b"p"),
        start_ts: 60.into(),
        ttl: 0,
        ..Default::default()
    };
    [
        wait(builder.kv.read(context, scan)).map(|rows| rows.len()),
        wait(builder.kv.raw().scan(context, "", start, limit.into())).map(|pairs| pairs.len()),
        wait(builder.kv.read(context, locks)).map(|found| found.locks.len()),
        wait(builder.kv.run(context, prewrite)).map(|it| it.into_errors().len()),
    ]
}

#[test]
fn exhausted_budget_returns_busy_not_a_short_response() {
    let mut rows: Vec<Row> = Vec::new();
    for key in 0..ROWS {
        rows.extend([value(&[key], 1, &[7; 1000]), write(&[key], 2, Put, 1)]);
        rows.push(lock(&[b'l', key], &[7; 1000], Put, 50, 0));
    }
    let builder = Builder::with(&rows);
    let region = Context::default();
    let used = AtomicUsize::new(0);
    let steps = AtomicUsize::new(0);
    let budget = |bytes| {
        steps.fetch_add(1, Ordering::Relaxed);
        used.fetch_add(bytes, Ordering::Relaxed) + bytes <= 70_000
    };
    let context = RequestContext::new(&region, &budget);
    for found in ask(&builder, context, 10) {
        assert_eq!(found.unwrap(), 10);
    }
    assert!(steps.load(Ordering::Relaxed) <= 4 * 3, "a few steps for each response");

    mark::reset();
    for found in ask(&builder, context, ROWS) {
        let Err(Error::Region(error)) = found else { panic!("{found:?}") };
        assert!(matches!(*error, RegionError::Busy(_)), "{error}");
    }
    assert_eq!(mark::hits("no memory is left for a response"), 4);
    for found in ask(&builder, (&region).into(), ROWS) {
        assert_eq!(found.unwrap(), usize::from(ROWS), "without a budget");
    }
    assert_eq!(builder.storage.writes(), 0);
}

/// The other transaction has a long primary key, which each of its locks repeats.
#[test]
fn a_rejected_prewrite_reports_conflicts_up_to_a_limit() {
    let primary = vec![7; 8 << 10];
    let key = |number: u16| number.to_be_bytes();
    let rows: Vec<Row> = (0..1000).map(|n| lock(&key(n), &primary, Put, 50, 0)).collect();
    let mut builder = Builder::with(&rows);
    let mutations: Vec<_> = (0..1000).map(|n| delete(&key(n))).collect();
    let prewrite = builder.prewrite(&mutations);
    mark::reset();
    let rejected = builder.conflicts(prewrite).unwrap();
    assert_eq!(mark::hits("a rejected prewrite does not report all conflicts"), 1);
    assert!(rejected.iter().all(|error| matches!(error, KeyError::Locked(_))));
    let bytes: usize = rejected.iter().map(|error| error.keys().1.len()).sum();
    assert!((REJECTION_BYTES_MAX * 9 / 10..=REJECTION_BYTES_MAX).contains(&bytes), "{bytes} bytes");
}

/// Each lock repeats the primary key.
#[test]
fn prewrite_over_budget_writes_nothing() {
    let builder = Builder::new();
    let region = Context::default();
    let used = AtomicUsize::new(0);
    let budget = |bytes| used.fetch_add(bytes, Ordering::Relaxed) + bytes <= 70_000;
    let prewrite = |keys: u8| Prewrite {
        mutations: (0..keys).map(|key| delete(&[key])).collect(),
        primary: vec![7; 8 << 10].into(),
        start_ts: 60.into(),
        ttl: 0,
        ..Default::default()
    };
    let rejected = wait(builder.kv.run(RequestContext::new(&region, &budget), prewrite(100)));
    let Err(Error::Region(error)) = rejected else { panic!("{rejected:?}") };
    assert!(matches!(*error, RegionError::Busy(_)), "{error}");
    assert_eq!(builder.storage.writes(), 0);
    used.store(0, Ordering::Relaxed);
    let written = wait(builder.kv.run(RequestContext::new(&region, &budget), prewrite(5)));
    assert_eq!(written.unwrap().into_errors(), []);
}
