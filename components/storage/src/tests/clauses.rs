//! Direct tests of what the doc comments of the exercises demand, where neither the tests from the Go course nor the
//! models check it.

use engine::{Cf, WriteBatch};
use proto::Timestamp;
use proto::kvrpcpb::Context;

use super::fixture::{Builder, Row, keys, lock, wait, write};
use super::region::regions;
use crate::backend::{Changes, Storage as _};
use crate::mvcc::{Lock, MvccReader, WriteKind, encode_key};
use crate::txn::{CheckStatus, Get, ResolveLock, Rollback, TxnStatus};
use crate::{Abort, Error, KeyError, Kv, Result, Retryable};

/// Checks that a request works in the region that begins at the encoded key "m", and fails in the region before it.
#[track_caller]
fn check_region<T: std::fmt::Debug>(request: impl Fn(&Kv, &Context) -> Result<T>) {
    let (other, own) = regions();
    let result = request(&other, &Context::default());
    assert!(matches!(result, Err(Error::Region(_))), "another region responds {result:?}");
    request(&own, &Context::default()).unwrap();
}

/// Returns the lock of a put with the start timestamp 100 and the primary key "a".
fn put_lock() -> Lock {
    Lock { primary: "a".into(), ts: 100.into(), kind: WriteKind::Put, ..Lock::default() }
}

mod project1 {
    use super::*;

    /// A read of a key outside the region fails, because "not found" would be wrong.
    #[test]
    fn raw_reads_check_the_region() {
        check_region(|kv, context| wait(kv.raw().get(context, "", "z".into())));
        check_region(|kv, context| wait(kv.raw().scan(context, "", "z".into(), 1)));
    }
}

mod project4a {
    use super::*;

    /// A corrupt record, or a put without its value, is an error, because `None` would hide the loss of data.
    #[test]
    fn corruption_is_an_error() {
        let storage = Builder::with(&[write(b"b", 5, WriteKind::Put, 4)]).storage;
        let mut batch = WriteBatch::new();
        batch.put(Cf::Lock, "a", "?");
        batch.put(Cf::Write, encode_key(b"a", 5.into()), "?");
        wait(storage.write(&Context::default(), Changes::blind(batch))).unwrap();
        let snapshot = wait(storage.snapshot(&Context::default())).unwrap();
        let mut reader = MvccReader::new(&*snapshot);
        assert!(reader.lock(b"a").is_err());
        assert!(reader.write_at(b"a", 5.into()).is_err());
        assert!(reader.newest_write(b"a").is_err());
        assert!(reader.write_of(b"a", 4.into()).is_err());
        assert!(reader.value(b"b", 5.into()).is_err());
    }
}

mod project4b {
    use super::*;

    /// A get checks that its encoded key is in the region, because regions are bounded by encoded keys.
    #[test]
    fn get_checks_the_region() {
        check_region(|kv, context| wait(kv.read(context, Get::new("m".into(), 5.into()))));
    }

    /// A lock does not stop a get before its `min_commit_ts`, or if `may_bypass_lock` or `on_lock` lets the get pass.
    #[test]
    fn get_passes_harmless_locks() {
        let lock = Lock { min_commit_ts: 120.into(), ..put_lock() };
        let kv = Builder::with(&[Row::of_lock(b"a", &lock)]).kv;
        for (version, is_resolved, passes) in
            [(119, false, true), (120, false, false), (120, true, true), (u64::MAX, false, true)]
        {
            let mut get = Get::new("a".into(), version.into());
            get.options.resolved.extend(is_resolved.then_some(lock.ts));
            assert_eq!(wait(kv.read(&Context::default(), get.clone())).is_ok(), passes, "{get:?}");
        }
    }

    /// A commit fails with what the records say, whoever has the lock now, and never overwrites another commit.
    #[test]
    fn commit_names_its_obstacle() {
        let start_ts = 100.into();
        let committed = KeyError::Abort(Abort::Committed { start_ts, commit_ts: 105.into() });
        let rolled_back = KeyError::Retryable(Retryable::RolledBack { start_ts });
        let taken = KeyError::Abort(Abort::TimestampTaken { ts: 110.into(), start_ts: 90.into() });
        for (record, lock_ts, want) in [
            (write(b"a", 105, WriteKind::Delete, 100), 200, committed),
            (write(b"a", 100, WriteKind::Rollback, 100), 200, rolled_back),
            (write(b"a", 110, WriteKind::Lock, 90), 100, taken),
        ] {
            let mut builder =
                Builder::with(&[record, lock(b"a", b"a", WriteKind::Put, lock_ts, 0)]);
            let commit = builder.commit(&[b"a"]);
            assert_eq!(builder.rejected(commit), want);
        }
    }

    /// A commit replaces a rollback record at its timestamp, because the commit stops the same late prewrite.
    #[test]
    fn commit_replaces_a_rollback() {
        let rollback = write(b"a", 110, WriteKind::Rollback, 110);
        let mut builder = Builder::with(&[rollback, Row::of_lock(b"a", &put_lock())]);
        let commit = builder.commit(&[b"a"]);
        builder.run(commit).unwrap();
        builder.check_all(&[write(b"a", 110, WriteKind::Put, 100)]);
    }
}

mod project4c {
    use super::*;

    fn rollback(of: &[&[u8]]) -> Rollback {
        Rollback { keys: keys(of), start_ts: 100.into() }
    }

    fn status(primary: &'static str) -> CheckStatus {
        let current_ts = Timestamp::PER_MS.into();
        CheckStatus {
            primary: primary.into(),
            lock_ts: 100.into(),
            current_ts,
            ..Default::default()
        }
    }

    /// A rollback and a status check need their encoded keys in the region, because no other region sees their records.
    #[test]
    fn recovery_checks_the_region() {
        check_region(|kv, context| wait(kv.run(context, rollback(&[b"m"]))));
        check_region(|kv, context| wait(kv.run(context, status("m"))));
    }

    /// `check_async` and `may_roll_back` protect the locks of an async commit, which may already be committed.
    #[test]
    fn async_locks_stay() {
        let lock = Lock { is_async: true, min_commit_ts: 101.into(), ..put_lock() };
        let builder = Builder::with(&[Row::of_lock(b"a", &lock), Row::of_lock(b"b", &lock)]);
        assert!(matches!(builder.rejected(rollback(&[b"b"])), KeyError::Locked(_)));
        assert!(matches!(builder.run(status("a")), Ok(TxnStatus::Alive(_))));
        builder.run(Rollback { start_ts: 90.into(), ..rollback(&[b"b"]) }).unwrap();
        builder.check_lens((0, 2, 1));
    }

    /// A status check writes no rollback if `status_without_record` leaves the outcome open.
    #[test]
    fn an_open_outcome_leaves_no_record() {
        let builder = Builder::new();
        let mut check = status("a");
        check.options.resolving_pessimistic_lock = true;
        assert_eq!(builder.run(check).unwrap(), TxnStatus::Abandoned { was_locked: false });
        builder.check_all(&[]);
    }

    /// Each lock gets the outcome of its own transaction, and stays without one, because that transaction may be alive.
    #[test]
    fn resolve_needs_an_outcome() {
        let locks = [(b"a", 10), (b"b", 20), (b"c", 30)];
        let locks = locks.map(|(key, ts)| lock(key, key, WriteKind::Delete, ts, 0));
        let builder = Builder::with(&locks);
        let resolve = ResolveLock::of_txns([(10.into(), Some(15.into())), (20.into(), None)]);
        let resolve = resolve.of_keys(keys(&[b"a", b"b", b"c", b"unlocked"]));
        wait(builder.kv.resolve_lock(&Context::default(), resolve)).unwrap();
        let commit = write(b"a", 15, WriteKind::Delete, 10);
        builder.check_all(&[commit, write(b"b", 20, WriteKind::Rollback, 20), locks[2].clone()]);
    }
}
