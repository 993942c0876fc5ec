//! Tests of single rules: limits, pages, corrupt records, column families.

use std::task::{Context as TaskContext, Poll, Waker};

use bytes::Bytes;
use engine::{Cf, WriteBatch};
use proto::Timestamp;
use proto::kvrpcpb::Context;
use util::mark;

use super::fixture::{Builder, Row, delete, lock, put, value, wait, write};
use crate::backend::{Changes, Storage};
use crate::gc::GC_PAGE_DELETES;
use crate::limits::ROW_OVERHEAD_BYTES;
use crate::mvcc::WriteKind::{Delete, Put, Rollback};
use crate::mvcc::scanner::RECORDS_PER_YIELD;
use crate::mvcc::{Direction, encode_key};
use crate::raw::RawPut;
use crate::txn::check_status::TxnStatus;
use crate::txn::resolve_lock::{RESOLVE_PAGE_KEYS, SEARCH_PAGE_LOCKS};
use crate::txn::rollback::ROLLBACK_PAGE_KEYS;
use crate::txn::scan_changes::CHANGES_PAGE_KEYS;
use crate::txn::{
    CheckStatus, Commit, Get, Mutation, Prewrite, ResolveLock, Scan, ScanChanges, ScanLocks,
};
use crate::{Abort, Error, KeyError, Kv, Limits};

fn get(builder: &Builder, key: &'static [u8], version: u64) -> crate::Result<Option<Bytes>> {
    let get = Get::new(Bytes::from_static(key), version.into());
    wait(builder.kv.read(&Context::default(), get))
}

fn scan(builder: &Builder, start: &'static [u8], limit: u32) -> crate::Result<usize> {
    let start = Bytes::from_static(start);
    let scan = Scan {
        start,
        limit,
        version: 1000.into(),
        direction: Direction::Forward,
        ..Default::default()
    };
    wait(builder.kv.read(&Context::default(), scan)).map(|rows| rows.len())
}

fn is_invalid<T>(result: crate::Result<T>) -> bool {
    matches!(result.err(), Some(Error::Invalid(_)))
}

/// Returns a key that sorts by its number.
fn numbered(number: usize) -> [u8; 4] {
    u32::try_from(number).unwrap().to_be_bytes()
}

#[test]
fn oversized_or_empty_input_is_rejected() {
    let builder = Builder::new();
    let long = Bytes::from(vec![7; (8 << 10) + 1]);
    let huge = Bytes::from(vec![7; (6 << 20) + 1]);
    let k = Bytes::from_static(b"k");
    let prewrite = |mutation: Mutation, primary: &Bytes| Prewrite {
        mutations: vec![mutation],
        primary: primary.clone(),
        start_ts: 10.into(),
        ttl: 0,
        ..Default::default()
    };
    let cases = [
        prewrite(Mutation::Delete(long.clone()), &k),
        prewrite(Mutation::Lock(Bytes::new()), &k),
        prewrite(Mutation::Put(k.clone(), huge.clone()), &k),
        prewrite(Mutation::Delete(k.clone()), &long),
        prewrite(Mutation::Delete(k.clone()), &Bytes::new()),
    ];
    for prewrite in cases {
        assert!(is_invalid(builder.run(prewrite)));
    }
    for key in [Bytes::new(), long.clone()] {
        let keys = vec![k.clone(), key.clone()];
        assert!(is_invalid(builder.run(Commit {
            keys,
            start_ts: 10.into(),
            commit_ts: 11.into()
        })));
        let check = CheckStatus {
            primary: key.clone(),
            lock_ts: 10.into(),
            current_ts: 11.into(),
            ..Default::default()
        };
        assert!(is_invalid(builder.run(check)));
        let region = Context::default();
        assert!(is_invalid(wait(builder.kv.raw().put(
            &region,
            "",
            RawPut::new(key.clone(), k.clone())
        ))));
        assert!(is_invalid(wait(builder.kv.raw().delete(&region, "", key.clone()))));
        assert!(is_invalid(wait(builder.kv.raw().get(&region, "", key.clone()))));
    }
    let region = Context::default();
    assert!(is_invalid(wait(builder.kv.raw().put(&region, "", RawPut::new(k, huge)))));
    let after_longest = [&long[..], b"\0"].concat().into();
    assert!(is_invalid(wait(builder.kv.raw().scan(&region, "", after_longest, 1))));
    assert_eq!(builder.lens(), (0, 0, 0));
}

#[test]
fn the_longest_key_and_an_empty_value_are_stored_and_found() {
    let mut builder = Builder::new();
    let key = vec![0xff; 8 << 10];
    let prewrite = builder.prewrite(&[put(&key, b"")]);
    assert_eq!(builder.conflicts(prewrite).unwrap(), []);
    builder
        .run(Commit { keys: vec![key.clone().into()], start_ts: 100.into(), commit_ts: 101.into() })
        .unwrap();
    let get = Get::new(key.into(), Timestamp::MAX);
    let found = wait(builder.kv.read(&Context::default(), get)).unwrap();
    assert_eq!(found, Some(Bytes::new()), "an empty value is a value");
}

/// A small request becomes large because every lock repeats a long primary key.
#[test]
fn prewrite_size_includes_repeated_primary_key() {
    let mut builder = Builder::new();
    let limits = Limits::default();
    let many = |count: usize| (0..count).map(|n| delete(&numbered(n))).collect::<Vec<_>>();
    let long = Bytes::from(vec![7; 8 << 10]);
    let mut prewrite = Prewrite { primary: long, ..builder.prewrite(&many(20_000)) };
    assert!(is_invalid(builder.run(prewrite.clone())));
    prewrite.mutations.truncate(1000);
    assert_eq!(builder.conflicts(prewrite).unwrap(), []);
    assert_eq!(builder.lens(), (0, 1000, 0));

    let too_many = builder.prewrite(&many(limits.request_keys + 1));
    let commit = Commit {
        keys: too_many.mutations.iter().map(|mutation| mutation.key().clone()).collect(),
        start_ts: 10.into(),
        commit_ts: 11.into(),
    };
    assert!(is_invalid(builder.run(too_many)) && is_invalid(builder.run(commit)));
    let huge = vec![7; limits.value_bytes];
    let values = [put(b"x", &huge), put(b"y", &huge), put(b"z", &huge)];
    assert!(is_invalid({
        let prewrite = builder.prewrite(&values);
        builder.run(prewrite)
    }));
    let fits = builder.prewrite(&values[..2]);
    assert_eq!(builder.conflicts(fits).unwrap(), []);
    assert_eq!(builder.lens(), (2, 1002, 0));
}

#[test]
fn the_maximum_timestamp_is_rejected_for_writes() {
    let builder = Builder::new();
    let k = || Bytes::from_static(b"k");
    let mutations = vec![delete(b"k")];
    let prewrite = Prewrite {
        mutations,
        primary: k(),
        start_ts: Timestamp::MAX,
        ttl: 1,
        ..Default::default()
    };
    assert!(is_invalid(builder.run(prewrite)));
    let commit = Commit { keys: vec![k()], start_ts: 1.into(), commit_ts: Timestamp::MAX };
    assert!(is_invalid(builder.run(commit)));
    let rollback = crate::txn::Rollback { keys: vec![k()], start_ts: Timestamp::MAX };
    assert!(is_invalid(builder.run(rollback)));
    let check = CheckStatus {
        primary: k(),
        lock_ts: Timestamp::MAX,
        current_ts: 1.into(),
        ..Default::default()
    };
    assert!(is_invalid(builder.run(check)));
    let resolve = ResolveLock::new(1.into(), Some(Timestamp::MAX));
    assert!(is_invalid(wait(builder.kv.resolve_lock(&Context::default(), resolve))));
    assert_eq!(builder.lens(), (0, 0, 0));
}

/// GC has deleted the record of the commit, and another transaction has locked the key since. "Rolled back" would let the
/// client run the transaction again.
#[test]
fn commit_retry_below_safe_point_does_not_report_rollback() {
    let builder = Builder::with(&[lock(b"k", b"k", Put, 30, 1)]);
    wait(builder.kv.raise_safe_point(20.into())).unwrap();
    let k = Bytes::from_static(b"k");
    let commit = Commit { keys: vec![k.clone(), k], start_ts: 10.into(), commit_ts: 12.into() };
    let rejected = builder.run(commit.clone()).unwrap_err().to_string();
    assert!(rejected.contains("older than the safe point"), "{rejected}");
    // A slow reader leaves a rollback record.
    builder
        .run(CheckStatus {
            primary: "k".into(),
            lock_ts: 10.into(),
            current_ts: 40.into(),
            ..Default::default()
        })
        .unwrap();
    assert_eq!(builder.run(commit).unwrap_err().to_string(), rejected);
}

#[test]
fn txn_record_lookup_skips_later_versions() {
    let builder = Builder::with(&[write(b"k", 11, Rollback, 11), write(b"k", 12, Delete, 10)]);
    let mut batch = WriteBatch::new();
    batch.put(Cf::Write, encode_key(b"k", 20.into()), "unreadable");
    wait(builder.storage.write(&Context::default(), Changes::blind(batch))).unwrap();
    let status = builder.run(CheckStatus {
        primary: "k".into(),
        lock_ts: 10.into(),
        current_ts: 40.into(),
        ..Default::default()
    });
    assert_eq!(status.unwrap(), TxnStatus::Committed { commit_ts: 12.into() });
}

#[test]
fn a_rollback_looks_at_a_repeated_key_once() {
    let keys = ["a", "b", "a", "a"].map(Bytes::from).to_vec();
    let pages: Vec<_> = crate::txn::Rollback { keys, start_ts: 1.into() }.pages().collect();
    assert_eq!(pages.len(), 1);
    assert_eq!(pages[0].keys, ["a", "b"]);
}

#[test]
fn any_limit_of_a_scan_works() {
    let builder = Builder::with(&[value(b"a", 1, b"v"), write(b"a", 2, Put, 1)]);
    assert_eq!(scan(&builder, b"", 0).unwrap(), 0);
    assert_eq!(scan(&builder, b"", u32::MAX).unwrap(), 1);
    assert_eq!(scan(&builder, b"a\0", u32::MAX).unwrap(), 0);
}

#[test]
fn oversized_scan_fails_instead_of_truncating() {
    let rows: Vec<Row> = (0..10_u8)
        .flat_map(|key| [value(&[key], 1, &[7; 100]), write(&[key], 2, Put, 1)])
        .collect();
    let mut builder = Builder::with(&rows);
    let limits = Limits { response_bytes: 5 * (1 + 100 + ROW_OVERHEAD_BYTES), ..Limits::default() };
    builder.kv = Kv::new(std::sync::Arc::clone(&builder.storage) as _, limits);
    assert_eq!(scan(&builder, b"", 5).unwrap(), 5, "exactly at the limit");
    mark::reset();
    assert!(matches!(scan(&builder, b"", 6), Err(Error::TooLarge { limit: 825 })));
    let raw = wait(builder.kv.raw().scan(&Context::default(), "default", Bytes::new(), 6));
    assert!(matches!(raw, Err(Error::TooLarge { .. })));
    assert_eq!(mark::hits("a response would exceed its limit"), 2);
}

/// Returns how often a future is pending, and its result.
fn pauses<T>(future: impl Future<Output = T>) -> (usize, T) {
    let mut future = std::pin::pin!(future);
    let mut context = TaskContext::from_waker(Waker::noop());
    let mut pauses = 0;
    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(response) => return (pauses, response),
            Poll::Pending => pauses += 1,
        }
    }
}

/// One thread may serve all connections, so a scan must not occupy it for long.
#[test]
fn long_empty_scan_yields() {
    let per_yield = usize::try_from(RECORDS_PER_YIELD).unwrap();
    let deleted = 3 * per_yield;
    let mut rows: Vec<Row> = (0..deleted).map(|n| write(&numbered(n), 2, Delete, 1)).collect();
    rows.extend([value(&numbered(deleted), 1, b"v"), write(&numbered(deleted), 2, Put, 1)]);
    rows.push(lock(&numbered(per_yield + 1), b"p", Delete, 3, 0));
    let builder = Builder::with(&rows);
    for direction in [Direction::Forward, Direction::Reverse] {
        mark::reset();
        let region = Context::default();
        let query = Scan {
            start: Bytes::new(),
            limit: 3,
            version: 1000.into(),
            direction,
            ..Default::default()
        };
        let (pauses, rows) = pauses(builder.kv.read(&region, query));
        assert!(pauses >= 2, "{direction:?}: {pauses}");
        assert!(mark::hits("a scan pauses") >= 2, "{direction:?}");
        let mut rows: Vec<_> = rows.unwrap().iter().map(|row| row.key().to_vec()).collect();
        rows.sort();
        assert_eq!(rows, [numbered(per_yield + 1), numbered(deleted)], "{direction:?}");
    }
    let (pauses, found) =
        pauses(builder.kv.raw().scan(&Context::default(), "write", Bytes::new(), u32::MAX));
    assert!(pauses >= 2, "{pauses}");
    assert_eq!(found.unwrap().len(), deleted + 1);
}

#[test]
fn standalone_raw_requests_have_three_column_families() {
    let builder = Builder::new();
    let region = Context::default();
    let key = || Bytes::from_static(b"k");
    for name in ["", "default", "write", "lock"] {
        wait(builder.kv.raw().put(&region, name, RawPut::new(key(), Bytes::from(name)))).unwrap();
    }
    let found = |name| wait(builder.kv.raw().get(&region, name, key())).unwrap().map(|it| it.0);
    assert_eq!(found(""), Some(Bytes::from("default")), "an empty name means default");
    assert_eq!(found("lock"), Some(Bytes::from("lock")));
    for name in ["local", "raft", "Default", "default "] {
        let error = wait(builder.kv.raw().get(&region, name, key())).unwrap_err();
        assert!(error.to_string().contains(&format!("{name:?}")), "{error}");
        assert!(is_invalid(wait(builder.kv.raw().put(&region, name, RawPut::new(key(), key())))));
    }
}

#[test]
fn corrupt_records_cause_errors() {
    let corrupt = |cf, key: Vec<u8>, record: &'static [u8]| {
        let mut builder = Builder::with(&[value(b"a", 1, b"v"), write(b"a", 2, Put, 1)]);
        let mut batch = WriteBatch::new();
        batch.put(cf, key, record);
        let corrupted = Changes::blind(batch);
        wait(builder.storage.write(&Context::default(), corrupted)).unwrap();
        let prewrite = builder.prewrite(&[delete(b"a")]);
        [
            get(&builder, b"a", 10).map(drop),
            scan(&builder, b"", 10).map(drop),
            builder.run(prewrite).map(drop),
        ]
    };
    let is_corrupt = |result: &crate::Result<()>| matches!(result, Err(Error::Corrupt { .. }));
    for record in [&b""[..], b"short", b"a record with a strange kind"] {
        assert!(corrupt(Cf::Lock, b"a".to_vec(), record).iter().all(is_corrupt), "{record:?}");
    }
    for record in [&b""[..], b"\x01short", b"\x00\0\0\0\0\0\0\0\x01", b"\x05\0\0\0\0\0\0\0\x01"] {
        let results = corrupt(Cf::Write, encode_key(b"a", 3.into()), record);
        assert!(results.iter().all(is_corrupt), "{record:?}");
    }
    // A put without its value. A prewrite does not read values.
    let results = corrupt(Cf::Write, encode_key(b"a", 3.into()), b"\x01\0\0\0\0\0\0\0\x63");
    assert!(is_corrupt(&results[0]) && is_corrupt(&results[1]) && results[2].is_ok());
    // A key with a wrong encoding, or without a timestamp.
    assert!(is_corrupt(&corrupt(Cf::Write, b"a".to_vec(), b"\x01\0\0\0\0\0\0\0\x01")[1]));
}

#[test]
fn a_lock_that_claims_to_be_a_rollback_is_not_committed() {
    let rows = [lock(b"a", b"a", Rollback, 10, 0)];
    let builder = Builder::with(&rows);
    let commit =
        Commit { keys: vec![Bytes::from_static(b"a")], start_ts: 10.into(), commit_ts: 11.into() };
    assert!(matches!(builder.run(commit), Err(Error::Corrupt { record: "lock", .. })));
    builder.check_untouched(&rows);
}

#[test]
fn a_rejected_prewrite_locks_nothing_and_reports_all_conflicts() {
    let rows = [lock(b"b", b"p", Put, 90, 0), value(b"c", 95, b"v"), write(b"c", 105, Put, 95)];
    let mut builder = Builder::with(&rows);
    let prewrite = builder.prewrite(&[put(b"a", b"1"), put(b"b", b"1"), delete(b"c")]);
    let rejected = builder.conflicts(prewrite).unwrap();
    assert!(matches!(&rejected[..], [KeyError::Locked(_), KeyError::Conflict(_)]), "{rejected:?}");
    assert_eq!(builder.lens(), (1, 1, 1));
    builder.check_untouched(&rows);
}

#[test]
fn live_lock_never_reports_zero_ttl() {
    // The clock of the client is behind the lock.
    let lock_ts = 50 * Timestamp::PER_MS;
    let builder = Builder::with(&[lock(b"a", b"a", Put, lock_ts, 0)]);
    let primary = Bytes::from_static(b"a");
    let status = builder
        .run(CheckStatus {
            primary,
            lock_ts: lock_ts.into(),
            current_ts: 1.into(),
            ..Default::default()
        })
        .unwrap();
    assert!(matches!(status, TxnStatus::Alive(lock) if lock.ttl() == 1));
}

/// A commit uses `own_record`, which fails if garbage collection may have deleted the record.
#[test]
fn commit_without_lock_or_record_is_rejected_below_safe_point() {
    let builder = Builder::new();
    let commit = |start_ts| {
        let keys = vec![Bytes::from_static(b"a")];
        builder.rejected(Commit { keys, start_ts, commit_ts: 40.into() })
    };
    wait(builder.kv.raise_safe_point(20.into())).unwrap();
    for (start_ts, is_too_old) in [(10, true), (20, true), (21, false)] {
        assert_eq!(matches!(commit(start_ts.into()), KeyError::Abort(_)), is_too_old, "{start_ts}");
    }
}

#[test]
fn reads_are_rejected_below_the_safe_point_and_prewrites_also_at_it() {
    let builder = Builder::new();
    wait(builder.kv.raise_safe_point(20.into())).unwrap();
    let error = get(&builder, b"a", 19).unwrap_err();
    let rejected = KeyError::Abort(Abort::BelowSafePoint { ts: 19.into(), safe_point: 20.into() });
    assert_eq!(error.as_key_error(), Some(&rejected));
    assert!(get(&builder, b"a", 20).is_ok());
    let prewrite = |start_ts| {
        let primary = Bytes::from_static(b"a");
        let mutations = vec![delete(b"a")];
        builder
            .conflicts(Prewrite { mutations, primary, start_ts, ttl: 0, ..Default::default() })
            .unwrap()
    };
    assert_eq!(prewrite(20.into()).len(), 1);
    assert_eq!(prewrite(21.into()), []);
}

#[test]
fn a_rollback_of_many_keys_is_done_in_pages() {
    let builder = Builder::new();
    let count = 3 * ROLLBACK_PAGE_KEYS + 1;
    let keys = (0..count).map(|n| Bytes::copy_from_slice(&numbered(n))).collect();
    let rollback = crate::txn::Rollback { keys, start_ts: 10.into() };
    let pages: Vec<usize> = rollback.clone().pages().map(|page| page.keys.len()).collect();
    let page = ROLLBACK_PAGE_KEYS;
    assert_eq!(pages, [page, page, page, 1]);
    wait(builder.kv.rollback(&Context::default(), rollback)).unwrap();
    assert_eq!(builder.lens(), (0, 0, count));
    assert_eq!(builder.storage.writes(), 4);
}

#[test]
fn all_locks_of_a_transaction_are_resolved_in_pages_and_no_others() {
    // At first there are so many other locks that one page of the search does not reach these.
    let others = SEARCH_PAGE_LOCKS + 100;
    let ours = 2 * RESOLVE_PAGE_KEYS + 1;
    let mut rows: Vec<Row> = (0..others).map(|n| lock(&numbered(n), b"p", Put, 11, 0)).collect();
    rows.extend((0..ours).map(|n| lock(&numbered(others + n), b"p", Delete, 10, 0)));
    let builder = Builder::with(&rows);
    let resolve = ResolveLock::new(10.into(), Some(20.into()));
    wait(builder.kv.resolve_lock(&Context::default(), resolve)).unwrap();
    assert_eq!(builder.lens(), (0, others, ours));
    assert_eq!(builder.storage.writes(), 3);
}

#[test]
fn old_locks_are_returned_in_pages() {
    let rows: Vec<Row> = (0..SEARCH_PAGE_LOCKS + 10)
        .map(|n| lock(&numbered(n), b"p", Put, if n % 1000 == 0 { 10 } else { 30 }, 0))
        .collect();
    let builder = Builder::with(&rows);
    let mut start = Bytes::new();
    let mut page_sizes = Vec::new();
    loop {
        let scan = ScanLocks { start, end: Bytes::new(), max_ts: 20.into(), limit: 3 };
        let found = wait(builder.kv.read(&Context::default(), scan)).unwrap();
        assert!(found.locks.iter().all(|locked| locked.lock.ts == 10.into()));
        page_sizes.push(found.locks.len());
        let Some(next) = found.next else { break };
        start = next;
    }
    assert_eq!(page_sizes, [3, 2]);
}

#[test]
fn a_page_of_locks_is_short_only_at_the_end_of_its_range() {
    let mut rows: Vec<Row> = (0..SEARCH_PAGE_LOCKS)
        .map(|n| lock(format!("b{n}").as_bytes(), b"p", Put, 30, 0))
        .collect();
    rows.extend([b"a", b"c", b"d"].map(|key| lock(key, b"p", Put, 10, 0)));
    let builder = Builder::with(&rows);
    for (end, limit, count) in [("", 2, 2), ("", 0, 3), ("d", 9, 2)] {
        let scan = ScanLocks { start: Bytes::new(), end: end.into(), max_ts: 20.into(), limit };
        let found = wait(builder.kv.read(&Context::default(), scan)).unwrap();
        assert_eq!(found.locks.len(), count, "{end} {limit}");
    }
}

#[test]
fn many_transactions_are_resolved_in_one_write() {
    let builder = Builder::with(
        &[(b"a", 10), (b"b", 11), (b"c", 12)].map(|(key, ts)| lock(key, b"p", Put, ts, 0)),
    );
    let resolve = ResolveLock::of_txns([(10.into(), Some(20.into())), (12.into(), None)]);
    wait(builder.kv.resolve_lock(&Context::default(), resolve)).unwrap();
    builder.check(&[
        write(b"a", 20, Put, 10),
        lock(b"b", b"p", Put, 11, 0),
        write(b"c", 12, Rollback, 12),
    ]);
    assert_eq!((builder.lens(), builder.storage.writes()), ((0, 1, 2), 1));
}

#[test]
fn changes_are_returned_in_pages() {
    // Most keys have not changed, so a page is empty or ends after its bytes.
    let large = vec![7; 3 << 20];
    let mut rows = Vec::new();
    for n in 0..CHANGES_PAGE_KEYS + 5 {
        let start = if n >= CHANGES_PAGE_KEYS { 20 } else { 10 };
        let content: &[u8] = if start == 20 { &large } else { b"v" };
        rows.push(value(&numbered(n), start, content));
        rows.push(write(&numbered(n), start + 1, Put, start));
    }
    let builder = Builder::with(&rows);
    let mut start = Bytes::new();
    let mut sizes = Vec::new();
    loop {
        let scan = ScanChanges { start, since: 15.into(), until: 30.into(), ..Default::default() };
        let found = wait(builder.kv.read(&Context::default(), scan)).unwrap();
        sizes.push(found.changes.len());
        let Some(next) = found.next else { break };
        start = next;
    }
    assert_eq!(sizes, [0, 2, 2, 1]);
}

#[test]
fn changes_since_a_timestamp_before_the_safe_point_are_rejected() {
    let builder = Builder::with(&[write(b"a", 12, Delete, 11)]);
    wait(builder.kv.raise_safe_point(20.into())).unwrap();
    let changes = |since, until| {
        let scan = ScanChanges { start: Bytes::new(), since, until, ..Default::default() };
        wait(builder.kv.read(&Context::default(), scan)).map(|found| found.changes.len())
    };
    let rejected = KeyError::Abort(Abort::BelowSafePoint { ts: 19.into(), safe_point: 20.into() });
    assert_eq!(changes(19.into(), 30.into()).unwrap_err().as_key_error(), Some(&rejected));
    assert_eq!(changes(20.into(), 30.into()).unwrap(), 0);
    assert!(is_invalid(changes(31.into(), 30.into())));
}

#[test]
fn a_key_with_more_garbage_than_a_page_is_collected_in_several() {
    // Many versions of a short key, and few of a key so long that their deletes do not fit into a log entry.
    let long = [b'a'; 8000];
    for (key, versions) in [(&b"a"[..], 3 * GC_PAGE_DELETES as u64 / 2), (&long, 300)] {
        let mut rows: Vec<Row> = Vec::new();
        for n in 0..versions {
            rows.extend([value(key, 2 * n + 1, b"v"), write(key, 2 * n + 2, Put, 2 * n + 1)]);
        }
        let end = 2 * versions + 1;
        rows.push(write(key, end, Delete, end - 1));
        rows.extend([value(b"b", 1, b"v"), write(b"b", 2, Put, 1)]);
        let builder = Builder::with(&rows);
        wait(builder.kv.raise_safe_point(end.into())).unwrap();
        mark::reset();
        let removed = wait(builder.kv.collect_garbage(&Context::default(), end.into())).unwrap();
        assert!(mark::hits("a page of garbage was full") > 1);
        assert_eq!(removed, versions + 1);
        builder.check_untouched(&[value(b"b", 1, b"v"), write(b"b", 2, Put, 1)]);
        assert_eq!(builder.lens(), (1, 0, 1), "the delete record is removed last");
    }
}

#[test]
fn a_lock_that_was_resolved_after_the_search_is_ignored() {
    use crate::pipeline::{Command as _, View};
    let builder = Builder::with(&[lock(b"a", b"a", Put, 10, 0), value(b"a", 10, b"v")]);
    let region = Context::default();
    let mut resolve = ResolveLock::new(10.into(), Some(20.into()));
    let limits = Limits::default();
    let reader = wait(builder.storage.snapshot(&region)).unwrap();
    let table = crate::txn::LockTable::default();
    let locks = &crate::txn::StagedLocks::new(&table);
    let view =
        View { reader: &*reader, locks, safe_point: 0.into(), limits, budget: &crate::Unlimited };
    let page = resolve.find(&view).unwrap();
    let keys = page.latches().into_lock_keys();
    assert_eq!(keys, [Bytes::from_static(b"a")]);
    builder.run(Commit { keys, start_ts: 10.into(), commit_ts: 20.into() }).unwrap();

    mark::reset();
    builder.run(page).unwrap();
    assert_eq!(mark::hits("a lock was resolved after the search"), 1);
    assert_eq!(builder.lens(), (1, 0, 1));
}

#[test]
fn late_prewrite_is_rejected_or_ignored() {
    mark::reset();
    let rows = [write(b"a", 100, Rollback, 100)];
    let mut builder = Builder::with(&rows);
    let late = builder.prewrite(&[put(b"a", b"v")]);
    let rejected = builder.conflicts(late).unwrap();
    assert!(matches!(&rejected[..], [KeyError::Conflict(_)]), "{rejected:?}");
    assert_eq!(mark::hits("a prewrite came after its rollback"), 1);

    let rows = [value(b"a", 100, b"v"), write(b"a", 110, Put, 100)];
    let mut builder = Builder::with(&rows);
    let repeated = builder.prewrite(&[put(b"a", b"v")]);
    assert_eq!(builder.conflicts(repeated).unwrap(), []);
    assert_eq!(mark::hits("a prewrite came after its commit"), 1);
    assert_eq!(builder.lens(), (1, 0, 1));
    builder.check_untouched(&rows);
}

#[test]
fn status_check_requires_the_primary_key() {
    mark::reset();
    let rows = [lock(b"b", b"a", Put, 10, 0)];
    let builder = Builder::with(&rows);
    let check = CheckStatus {
        primary: Bytes::from_static(b"b"),
        lock_ts: 10.into(),
        current_ts: Timestamp::MAX,
        ..Default::default()
    };
    let error = builder.run(check).unwrap_err();
    assert!(matches!(error.as_key_error(), Some(KeyError::PrimaryMismatch(_))), "{error}");
    assert_eq!(mark::hits("the status was asked at a key that is not the primary"), 1);
    builder.check_untouched(&rows);
}
