//! Tests transactions: locks, commits, conflicts and rollbacks.

use bytes::Bytes;
use proto::kvrpcpb::{
    Action, BatchRollbackRequest, CheckTxnStatusRequest, CheckTxnStatusResponse, CommitRequest,
    GetRequest, GetResponse, KeyError, KvPair, Mutation, Op, PrewriteRequest, ResolveLockRequest,
    ScanRequest,
};

use crate::tinysql::{TinySql, put};
use crate::{bytes, one_store};

/// Requests with the fields that these tests need.
impl TinySql {
    /// Locks keys for a transaction, and returns the errors.
    pub(crate) async fn prewrite(&mut self, start: u64, mutations: &[Mutation]) -> Vec<KeyError> {
        let primary_lock = mutations[0].key.clone();
        let request = PrewriteRequest {
            mutations: mutations.to_vec(),
            primary_lock: primary_lock.clone(),
            start_version: start,
            lock_ttl: 3000,
            ..PrewriteRequest::default()
        };
        self.ask(&primary_lock, request).await.0.errors
    }

    async fn commit_keys(&mut self, start: u64, keys: &[&str], at: u64) -> Option<KeyError> {
        let request = CommitRequest {
            start_version: start,
            keys: keys.iter().map(|key| bytes(key)).collect(),
            commit_version: at,
            ..CommitRequest::default()
        };
        self.ask(keys[0].as_bytes(), request).await.0.error.map(|error| *error)
    }

    async fn read(&mut self, key: &str, version: u64) -> GetResponse {
        let request = GetRequest { key: bytes(key), version, ..GetRequest::default() };
        self.ask(key.as_bytes(), request).await.0
    }

    async fn status(&mut self, primary: &str, lock_ts: u64, now: u64) -> CheckTxnStatusResponse {
        let request = CheckTxnStatusRequest {
            primary_key: bytes(primary),
            lock_ts,
            current_ts: now,
            ..CheckTxnStatusRequest::default()
        };
        self.ask(primary.as_bytes(), request).await.0
    }

    pub(crate) async fn page(&mut self, start: &str, version: u64) -> Vec<KvPair> {
        let request =
            ScanRequest { start_key: bytes(start), limit: 256, version, ..Default::default() };
        self.ask(start.as_bytes(), request).await.0.pairs
    }
}

/// Returns a timestamp that is this number of milliseconds later.
fn later(timestamp: u64, ms: u64) -> u64 {
    timestamp + (ms << 18)
}

/// A statement that writes one row. Every response may be lost, so TinySQL may send every request twice.
#[tokio::test]
async fn a_row_is_written_even_if_every_request_comes_twice() {
    let (_cluster, mut sql) = one_store().await;
    let before = sql.timestamp().await;
    assert_eq!(sql.read("t1", before).await.value, "", "empty means absent");
    let start = sql.timestamp().await;
    for _ in 0..2 {
        assert_eq!(sql.prewrite(start, &[put("t1", "v")]).await, []);
    }
    let at = sql.timestamp().await;
    for _ in 0..2 {
        assert_eq!(sql.commit_keys(start, &["t1"], at).await, None);
    }
    assert_eq!(sql.prewrite(start, &[put("t1", "v")]).await, [], "a late duplicate succeeds too");
    assert_eq!(sql.read("t1", at - 1).await.value, "");
    assert_eq!(sql.read("t1", at).await.value, "v");
    let deletion = [Mutation { op: Op::Del.into(), key: bytes("t1"), value: Bytes::new() }];
    let deleted = sql.commit(&deletion).await.unwrap();
    assert_eq!(sql.read("t1", deleted).await.value, "");
    assert_eq!(sql.read("t1", deleted - 1).await.value, "v");
}

/// Two sessions write one row. The later commit fails, and a reader gets the lock.
#[tokio::test]
async fn errors_describe_the_conflict_and_the_lock() {
    let (_cluster, mut sql) = one_store().await;
    let early = sql.timestamp().await;
    let at = sql.commit(&[put("t1", "old")]).await.unwrap();
    let conflict = sql.commit_since(early, &[put("t1", "x")]).await.unwrap_err().conflict.unwrap();
    assert_eq!((conflict.start_ts, conflict.conflict_ts), (early, at));
    assert_eq!((&conflict.key[..], &conflict.primary[..]), (&b"t1"[..], &b"t1"[..]));

    let start = sql.timestamp().await;
    let both = [put("t1", "new"), put("t2", "new")];
    assert_eq!(sql.prewrite(start, &both).await, []);
    let other = sql.timestamp().await;
    let errors = sql.prewrite(other, &[put("t2", "other")]).await;
    let found = sql.read("t2", other).await.error.unwrap();
    for lock in [errors[0].locked.as_ref().unwrap(), found.locked.as_ref().unwrap()] {
        assert_eq!((&lock.key[..], &lock.primary_lock[..]), (&b"t2"[..], &b"t1"[..]));
        assert_eq!((lock.lock_version, lock.lock_ttl), (start, 3000));
    }
    assert_eq!(sql.read("t1", start - 1).await.value, "old", "a read below the lock does not wait");
}

/// A client that finds a lock checks the primary key. The result must never change.
#[tokio::test]
async fn the_status_of_a_transaction_never_changes() {
    let (_cluster, mut sql) = one_store().await;
    let start = sql.timestamp().await;
    assert_eq!(sql.prewrite(start, &[put("t1", "v")]).await, []);
    let alive = sql.status("t1", start, later(start, 2999)).await;
    assert_eq!((alive.lock_ttl, alive.commit_version), (3000, 0));
    let expired = sql.status("t1", start, later(start, 3000)).await;
    assert_eq!((expired.lock_ttl, expired.commit_version), (0, 0));
    assert_eq!(expired.action(), Action::TtlExpireRollback);
    let at = sql.timestamp().await;
    let too_late = sql.commit_keys(start, &["t1"], at).await;
    assert!(too_late.is_some(), "TinySQL would report success to the user");

    let unknown = sql.timestamp().await;
    let status = sql.status("t2", unknown, unknown).await;
    assert_eq!((status.lock_ttl, status.commit_version), (0, 0));
    assert_eq!(status.action(), Action::LockNotExistRollback);
    let errors = sql.prewrite(unknown, &[put("t2", "v")]).await;
    assert!(!errors.is_empty(), "the transaction was reported as rolled back");

    let start = sql.timestamp().await;
    let at = sql.commit_since(start, &[put("t3", "v")]).await.unwrap();
    let done = sql.status("t3", start, later(at, 9000)).await;
    assert_eq!((done.lock_ttl, done.commit_version), (0, at));
}

/// One request resolves all locks that a dead transaction has in a region, and no others.
#[tokio::test]
async fn only_the_locks_of_one_transaction_are_resolved() {
    let (_cluster, mut sql) = one_store().await;
    let one = sql.timestamp().await;
    let other = sql.timestamp().await;
    assert_eq!(sql.prewrite(one, &[put("t1", "v"), put("t5", "v")]).await, []);
    assert_eq!(sql.prewrite(other, &[put("t3", "v")]).await, []);
    let at = sql.timestamp().await;
    for _ in 0..2 {
        let request =
            ResolveLockRequest { start_version: one, commit_version: at, ..Default::default() };
        assert_eq!(sql.ask(b"t1", request).await.0.error, None);
    }
    for key in ["t1", "t5"] {
        assert_eq!(sql.read(key, at).await.value, "v");
    }
    let untouched = sql.read("t3", at).await.error.unwrap();
    assert_eq!(untouched.locked.unwrap().lock_version, other);
    // This transaction never ends. A reader resolves its lock after the lock has expired.
    assert_eq!(sql.status("t3", other, later(other, 3000)).await.commit_version, 0);
    assert_eq!(sql.get(b"t3", at).await, "");
}

/// While an index is added, each row is locked without a change. Concurrent changes of these rows must fail.
#[tokio::test]
async fn a_lock_mutation_changes_no_value_and_conflicts_with_older_transactions() {
    let (_cluster, mut sql) = one_store().await;
    sql.commit(&[put("t1", "v")]).await.unwrap();
    let early = sql.timestamp().await;
    let lock = Mutation { op: Op::Lock.into(), key: bytes("t1"), value: Bytes::new() };
    let at = sql.commit(&[lock]).await.unwrap();
    assert_eq!(sql.read("t1", at).await.value, "v");
    assert_eq!(sql.page("t", at).await.len(), 1);
    let rejected = sql.commit_since(early, &[put("t1", "w")]).await.unwrap_err();
    assert_eq!(rejected.conflict.unwrap().conflict_ts, at);
}

/// After the rollback of a transaction, its late requests must fail, even for keys that it has never locked.
#[tokio::test]
async fn a_late_prewrite_fails_after_a_rollback() {
    let (_cluster, mut sql) = one_store().await;
    let start = sql.timestamp().await;
    assert_eq!(sql.prewrite(start, &[put("t1", "v")]).await, []);
    for _ in 0..2 {
        let keys = vec![bytes("t1"), bytes("t2")];
        let request =
            BatchRollbackRequest { keys, start_version: start, ..BatchRollbackRequest::default() };
        assert_eq!(sql.ask(b"t1", request).await.0.error, None);
    }
    for key in ["t1", "t2"] {
        assert!(!sql.prewrite(start, &[put(key, "v")]).await.is_empty(), "{key}");
    }
    let now = sql.timestamp().await;
    assert_eq!(sql.read("t1", now).await, GetResponse { not_found: true, ..Default::default() });
}

/// TinySQL reads a table in pages. A page with fewer rows than requested is the last one of its region.
#[tokio::test]
async fn a_page_is_full_or_the_last_and_contains_locks() {
    let (_cluster, mut sql) = one_store().await;
    let name = |number: u32| format!("t{number:03}");
    let rows: Vec<Mutation> = (0..600).map(|number| put(name(number), "v")).collect();
    let at = sql.commit(&rows).await.unwrap();
    let mut counts = Vec::new();
    let mut start = "t".to_owned();
    for _ in 0..3 {
        let page = sql.page(&start, at).await;
        counts.push(page.len());
        let last = page.last().expect("600 rows");
        start = format!("{}\0", String::from_utf8(last.key.to_vec()).unwrap());
    }
    assert_eq!(counts, [256, 256, 88]);

    let half: Vec<Mutation> = (0..600)
        .step_by(2)
        .map(|number| Mutation { op: Op::Del.into(), ..put(name(number), "") })
        .collect();
    let at = sql.commit(&half).await.unwrap();
    assert_eq!(sql.page("t", at).await.len(), 256, "the limit excludes deleted rows");
    // One lock is on an existing row, the other one on a row that is not committed yet.
    let start = sql.timestamp().await;
    assert_eq!(sql.prewrite(start, &[put("t101", "new"), put("t102", "new")]).await, []);
    let now = sql.timestamp().await;
    let page = sql.page("t", now).await;
    assert_eq!(page.len(), 256);
    let locked: Vec<(usize, &[u8])> = page
        .iter()
        .enumerate()
        .filter_map(|(place, pair)| Some((place, &pair.error.as_ref()?.locked.as_ref()?.key[..])))
        .collect();
    assert_eq!(locked, [(50, &b"t101"[..]), (51, &b"t102"[..])]);
    assert_eq!(
        sql.page("t", start - 1).await.iter().filter(|pair| pair.error.is_some()).count(),
        0
    );
}
