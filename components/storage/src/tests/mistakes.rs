//! Additional tests for the lessons. They catch common mistakes that the course's own tests miss.

mod project1 {
    use std::sync::Arc;

    use bytes::Bytes;
    use proto::kvrpcpb::Context;

    use crate::raw::RawPut;
    use crate::tests::fixture::wait;
    use crate::{Kv, Limits, Standalone};

    /// Returns a node with the keys `a` and `b`, which have empty values.
    fn node() -> Kv {
        let kv = Kv::new(Arc::new(Standalone::in_memory()), Limits::default());
        for key in ["a", "b"] {
            wait(kv.raw().put(
                &Context::default(),
                "default",
                RawPut::new(key.into(), Bytes::new()),
            ))
            .unwrap();
        }
        kv
    }

    /// An empty value is a value, and differs from a missing key.
    #[test]
    fn an_empty_value_is_found() {
        let found = wait(node().raw().get(&Context::default(), "default", "a".into()));
        assert_eq!(found.unwrap(), Some((Bytes::new(), 0)));
    }

    /// A scan begins at its start key, and returns at most `limit` keys, also if the limit is zero.
    #[test]
    fn a_scan_has_a_start_and_a_limit() {
        for (start, limit, want) in [("a", 0, &[][..]), ("a", 1, &["a"]), ("aa", 9, &["b"])] {
            let pairs =
                wait(node().raw().scan(&Context::default(), "default", start.into(), limit));
            let keys: Vec<Bytes> = pairs.unwrap().into_iter().map(|(key, _)| key).collect();
            assert_eq!(keys, want, "the keys from {start:?} on, with the limit {limit}");
        }
    }

    /// A key that is too long is rejected with an error, because the engine would stop the process for it.
    #[test]
    fn a_long_key_is_rejected() {
        let key = Bytes::from(vec![0; engine::MAX_KEY_BYTES + 1]);
        assert!(
            wait(node().raw().put(&Context::default(), "default", RawPut::new(key, "v".into())))
                .is_err()
        );
    }
}

mod project4a {
    use proto::kvrpcpb::Context;

    use crate::backend::Storage as _;
    use crate::mvcc::MvccReader;
    use crate::mvcc::WriteKind::{Lock, Put, Rollback};
    use crate::tests::fixture::{Builder, short_put, value, wait, write};

    /// A record that does not change the value, such as a rollback, does not hide the put below it.
    #[test]
    fn a_read_looks_below_a_rollback() {
        let rows = [
            value(b"k", 1, b"v"),
            write(b"k", 2, Put, 1),
            write(b"k", 3, Rollback, 3),
            write(b"k", 5, Lock, 4),
        ];
        let reader = wait(Builder::with(&rows).storage.snapshot(&Context::default())).unwrap();
        assert_eq!(
            MvccReader::new(&*reader).value(b"k", 9.into()).unwrap().unwrap_or_default(),
            "v"
        );
    }

    /// A short value is in its write record, and not in the column family `default`.
    #[test]
    fn a_short_value_is_found() {
        let builder = Builder::with(&[short_put(b"k", 2, 1, b"v")]);
        let reader = wait(builder.storage.snapshot(&Context::default())).unwrap();
        assert_eq!(
            MvccReader::new(&*reader).value(b"k", 9.into()).unwrap().unwrap_or_default(),
            "v"
        );
    }
}

mod project4b {
    use crate::KeyError;
    use crate::mvcc::Lock;
    use crate::mvcc::WriteKind::{self, Put, Rollback};
    use crate::tests::fixture::{Builder, Row, put, write};

    /// A lock blocks a reader only if its transaction may commit a change at or before the reader's version.
    #[test]
    fn a_reader_waits_for_older_locks_that_will_change_the_key() {
        let cases = [
            (Put, 9, false),
            (Put, 10, true),
            (WriteKind::Delete, 11, true),
            (WriteKind::Lock, 11, false),
        ];
        for (kind, version, blocks) in cases {
            let lock = Lock { kind, ts: 10.into(), ..Lock::default() };
            assert_eq!(lock.blocks_read_at(version.into()), blocks, "{kind:?} {version}");
        }
    }

    /// Returns whether a prewrite that starts at 100 has a conflict with these records.
    fn has_conflict(rows: &[Row]) -> bool {
        let mut builder = Builder::with(rows);
        let prewrite = builder.prewrite(&[put(&[3], &[42])]);
        matches!(builder.conflicts(prewrite).unwrap()[..], [KeyError::Conflict(_)])
    }

    /// A lock whose transaction must commit after a timestamp does not stop a read at that timestamp.
    #[test]
    fn a_read_passes_a_lock_that_commits_later() {
        let lock = Lock { ts: 10.into(), min_commit_ts: 20.into(), kind: Put, ..Lock::default() };
        assert_eq!([19, 20].map(|version| lock.blocks_read_at(version.into())), [false, true]);
    }

    /// A prewrite that finds its own lock succeeds, because its first response may be lost.
    #[test]
    fn a_repeated_prewrite_succeeds() {
        let mut builder = Builder::new();
        let prewrite = builder.prewrite(&[put(&[3], &[42])]);
        for _ in 0..2 {
            let rejected = builder.conflicts(prewrite.clone()).unwrap();
            assert_eq!(rejected, [], "a transaction's own lock is not a conflict");
        }
    }

    /// Another transaction's rollback is no conflict, but the record below it may be one.
    #[test]
    fn a_prewrite_looks_below_the_rollback_of_another_transaction() {
        let rollback = write(&[3], 110, Rollback, 110);
        assert!(!has_conflict(std::slice::from_ref(&rollback)), "the rollback is no conflict");
        assert!(
            has_conflict(&[rollback, write(&[3], 105, Put, 90)]),
            "the commit below the rollback is a conflict"
        );
    }

    /// A late prewrite fails at its own rollback record, because others already rely on the rollback.
    #[test]
    fn a_prewrite_after_its_rollback_is_rejected() {
        assert!(has_conflict(&[write(&[3], 100, Rollback, 100)]), "a rollback is final");
    }
}
