//! Compares MVCC with a simple model: a list of all versions.
//!
//! The test writes the records of random transactions without any commands. Then it compares all
//! reads at every timestamp: gets, and scans in both directions from several keys. It repeats this
//! after garbage collection.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use engine::Cf;
use proptest::prelude::*;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use util::mark;

use super::fixture::{Builder, Row as Record, lock, short_put, value, wait, write};
use crate::backend::{Reader, Storage};
use crate::mvcc::{
    Direction, Lock, MvccReader, Row, Scanner, Write, WriteKind, decode_user_key, encode_key,
    split_key,
};
use crate::txn::{BatchGet, Change, Get, Mutation, Prewrite, ReadOptions, Scan, ScanChanges};

/// Keys with common prefixes, with zero bytes, and with lengths around the groups of eight bytes.
const KEYS: [&[u8]; 7] =
    [b"\0", b"a", b"a\0", b"aaaaaaa\xff", b"aaaaaaaa", b"aaaaaaaab", b"\xff\xff"];

/// A change of a key. Each step takes two timestamps, for start and commit.
#[derive(Clone, Debug)]
struct Step {
    key: usize,
    kind: WriteKind,
}

/// A lock that remains at the end.
#[derive(Clone, Debug)]
struct RemainingLock {
    key: usize,
    kind: WriteKind,
    /// The number of steps between its start and the end.
    age: u64,
}

fn kind(rollback: bool) -> impl Strategy<Value = WriteKind> {
    prop_oneof![
        6 => Just(WriteKind::Put),
        2 => Just(WriteKind::Delete),
        2 => Just(WriteKind::Lock),
        2 => Just(if rollback { WriteKind::Rollback } else { WriteKind::Put }),
    ]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    // Most steps change a few keys, so that these have more versions than a cursor steps over.
    let key = prop_oneof![0..KEYS.len(), 0..KEYS.len(), Just(1), Just(4)];
    let step = (key, kind(true)).prop_map(|(key, kind)| Step { key, kind });
    proptest::collection::vec(step, 0..60)
}

fn remaining_locks() -> impl Strategy<Value = Vec<RemainingLock>> {
    let remaining_locks = (0..KEYS.len(), kind(false), 0_u64..30);
    proptest::collection::vec(
        remaining_locks.prop_map(|(key, kind, age)| RemainingLock { key, kind, age }),
        0..3,
    )
}

/// The model.
#[derive(Default)]
struct Model {
    /// By key and commit timestamp: the value, or `None` for a delete.
    versions: BTreeMap<&'static [u8], BTreeMap<u64, Option<Bytes>>>,
    locks: BTreeMap<&'static [u8], Lock>,
    records: Vec<Record>,
    end: u64,
}

impl Model {
    fn new(steps: &[Step], remaining_locks: &[RemainingLock]) -> Self {
        let mut model = Model::default();
        let mut ts = 1;
        for step in steps {
            let start_ts = ts;
            let commit_ts = ts + 1;
            ts += 2;
            model.happen(KEYS[step.key], step.kind, start_ts, commit_ts);
        }
        model.end = ts + 1;
        for remaining_locks in remaining_locks {
            let lock_ts = model.end.saturating_sub(remaining_locks.age).max(1);
            model.lock(KEYS[remaining_locks.key], remaining_locks.kind, lock_ts);
        }
        model
    }

    fn happen(&mut self, key: &'static [u8], kind: WriteKind, start_ts: u64, commit_ts: u64) {
        let put = format!("{start_ts}");
        let versions = self.versions.entry(key).or_default();
        let ts = match kind {
            WriteKind::Put => {
                versions.insert(commit_ts, Some(put.clone().into()));
                if start_ts.is_multiple_of(3) {
                    self.records.push(short_put(key, commit_ts, start_ts, put.as_bytes()));
                    return;
                }
                self.records.push(value(key, start_ts, put.as_bytes()));
                commit_ts
            }
            WriteKind::Delete => {
                versions.insert(commit_ts, None);
                commit_ts
            }
            WriteKind::Lock => commit_ts,
            WriteKind::Rollback => start_ts,
        };
        self.records.push(write(key, ts, kind, start_ts));
    }

    fn lock(&mut self, key: &'static [u8], kind: WriteKind, ts: u64) {
        let primary = Bytes::from_static(b"primary");
        self.records.push(lock(key, &primary, kind, ts, 0));
        self.locks.insert(key, Lock { primary, ts: ts.into(), ttl: 0, kind, ..Lock::default() });
    }

    fn value(&self, key: &[u8], version: u64) -> Option<Bytes> {
        self.versions.get(key)?.range(..=version).next_back()?.1.clone()
    }

    fn row(&self, key: &'static [u8], version: u64) -> Option<Row> {
        let key_bytes = Bytes::from_static(key);
        if let Some(lock) = self.locks.get(key)
            && lock.ts <= version.into()
            && lock.kind != WriteKind::Lock
        {
            return Some(Row::Locked(crate::Locked { key: key_bytes, lock: lock.clone() }));
        }
        self.value(key, version).map(|value| Row::Value { key: key_bytes, value })
    }

    fn rows(&self, start: &[u8], end: &[u8], version: u64) -> Vec<Row> {
        let mut keys = KEYS;
        keys.sort_unstable();
        let inside = |key: &&'static [u8]| *key >= start && (end.is_empty() || *key < end);
        keys.into_iter().filter(inside).filter_map(|key| self.row(key, version)).collect()
    }

    /// Compares all reads at `oldest` and later.
    fn check(&self, reader: &dyn Reader, oldest: u64) {
        for version in oldest..=self.end + 1 {
            let mut points = MvccReader::new(reader);
            for key in KEYS {
                assert_eq!(
                    points.value(key, version.into()).unwrap(),
                    self.value(key, version),
                    "{key:?}"
                );
                let mut single = MvccReader::new(reader);
                assert_eq!(single.value(key, version.into()).unwrap(), self.value(key, version));
                assert_eq!(single.lock(key).unwrap().as_ref(), self.locks.get(key));
            }
            for (start, end) in ranges() {
                let mut expected = self.rows(start, end, version);
                let found = rows(reader, start, end, version, Direction::Forward);
                assert_eq!(found, expected, "forward at {version} {start:?}..{end:?}");
                expected.reverse();
                let found = rows(reader, start, end, version, Direction::Reverse);
                assert_eq!(found, expected, "reverse at {version} {start:?}..{end:?}");
                let scanner = Scanner::new(reader, start, end, version.into(), Direction::Reverse);
                let mut keys = scanner.unwrap().keys_only(true);
                let keys = std::iter::from_fn(|| keys.next_row().unwrap());
                assert!(
                    keys.map(|row| row.key().clone()).eq(expected.iter().map(Row::key).cloned())
                );
            }
        }
    }
}

impl Model {
    /// Compares the changes between `since` and each later timestamp with those of the model.
    fn check_changes(&self, builder: &Builder, since: u64) {
        for version in since..=self.end + 1 {
            let is_blocked =
                |lock: &&Lock| lock.ts <= version.into() && lock.kind != WriteKind::Lock;
            let mut keys = KEYS;
            keys.sort_unstable();
            let newest = |key: &&'static [u8]| {
                let (ts, value) = self.versions.get(*key)?.range(..=version).next_back()?;
                (*ts > since).then(|| change(key, *ts, value.clone()))
            };
            let query = ScanChanges {
                start: Bytes::new(),
                since: since.into(),
                until: version.into(),
                ..Default::default()
            };
            let found = wait(builder.kv.read(&Context::default(), query)).unwrap();
            let locks = self.locks.values().filter(is_blocked).count();
            assert_eq!(found.locks.len(), locks);
            let expected: Vec<_> = keys.iter().filter_map(newest).collect();
            assert_eq!(found.changes, if locks == 0 { expected } else { Vec::new() });
            assert_eq!(found.next, None);

            let all_of = |key: &&'static [u8]| {
                let key = *key;
                let versions = self.versions.get(key).into_iter().flatten();
                let inside = versions.filter(move |(ts, _)| (since + 1..=version).contains(*ts));
                inside.map(move |(ts, value)| change(key, *ts, value.clone()))
            };
            let query = ScanChanges {
                since: since.into(),
                until: version.into(),
                all_versions: Some(crate::txn::AllVersions {
                    until: version.into(),
                    value_bytes: usize::MAX,
                }),
                ..Default::default()
            };
            let found = wait(builder.kv.read(&Context::default(), query)).unwrap();
            let expected: Vec<_> = keys.iter().flat_map(all_of).collect();
            assert_eq!(found.changes, if locks == 0 { expected } else { Vec::new() });
        }
    }
}

fn change(key: &'static [u8], commit_ts: u64, value: Option<Bytes>) -> Change {
    Change { is_deferred: false, key: Bytes::from_static(key), commit_ts: commit_ts.into(), value }
}

/// Prewrites a transaction for each key, and returns what a reader knows about them, and the rows that it must find.
fn prewrite_known(model: &Model, builder: &Builder, cases: &[(u8, u8)]) -> (ReadOptions, Vec<Row>) {
    let mut known = ReadOptions::default();
    let mut rows = Vec::new();
    for ((start_ts, key), &(change, outcome)) in (model.end..).zip(KEYS).zip(cases) {
        let old = model.value(key, start_ts);
        let key = Bytes::from_static(key);
        // A delete, a short value or a long value.
        let new = (change > 0).then(|| Bytes::from(vec![7; 200 * usize::from(change)]));
        let mutation = match new.clone() {
            Some(value) => Mutation::Put(key.clone(), value),
            None => Mutation::Delete(key.clone()),
        };
        if outcome > 0 {
            let mutations = vec![mutation];
            let primary = Bytes::from("p");
            assert_eq!(
                builder
                    .conflicts(Prewrite {
                        mutations,
                        primary,
                        start_ts: start_ts.into(),
                        ttl: 0,
                        ..Default::default()
                    })
                    .unwrap(),
                []
            );
        }
        known.resolved.extend((outcome == 1).then_some(Timestamp::new(start_ts)));
        known.committed.extend((outcome == 2).then_some(Timestamp::new(start_ts)));
        if outcome == 3 {
            let lock = MvccReader::new(&*reader(builder)).lock(&key).unwrap().unwrap();
            rows.push(Row::Locked(crate::Locked { key, lock }));
        } else {
            let visible = if outcome == 2 { new } else { old };
            rows.extend(visible.map(|value| Row::Value { key, value }));
        }
    }
    (known, rows)
}

/// Compares the reads of TiKV's protocol with `all` rows, which are in the order of [`KEYS`].
fn check_tikv_reads(builder: &Builder, known: &ReadOptions, mut all: Vec<Row>, limit: u32) {
    let context = Context::default();
    let version = 1000;
    let batch = BatchGet {
        keys: KEYS.map(Bytes::from_static).into(),
        version: version.into(),
        options: known.clone(),
        ..BatchGet::default()
    };
    assert_eq!(wait(builder.kv.read(&context, batch.clone())).unwrap(), all);
    let without_value = |row: &Row| match row {
        Row::Value { key, .. } => Row::Value { key: key.clone(), value: Bytes::new() },
        Row::Locked(_) => row.clone(),
    };
    let keys = wait(builder.kv.read(&context, BatchGet { keys_only: true, ..batch })).unwrap();
    assert_eq!(keys, all.iter().map(without_value).collect::<Vec<_>>());
    for row in &all {
        let get = Get { key: row.key().clone(), version: version.into(), options: known.clone() };
        let found = wait(builder.kv.read(&context, get));
        match row {
            Row::Value { value, .. } => assert_eq!(found.unwrap().unwrap(), *value),
            Row::Locked(_) => assert!(found.is_err()),
        }
    }
    all.sort_by_key(|row| row.key().clone());
    for keys_only in [false, true] {
        for row in &mut all {
            if keys_only && let Row::Value { value, .. } = row {
                value.clear();
            }
        }
        for (lower, upper) in ranges() {
            let mut expected = all.clone();
            expected.retain(|row| *row.key() >= lower && (upper.is_empty() || *row.key() < upper));
            for (start, end, direction) in
                [(lower, upper, Direction::Forward), (upper, lower, Direction::Reverse)]
            {
                let scan = Scan {
                    start: start.into(),
                    limit,
                    version: version.into(),
                    direction,
                    ..Default::default()
                };
                let scan = Scan { end: end.into(), keys_only, options: known.clone(), ..scan };
                let found = wait(builder.kv.read(&context, scan)).unwrap();
                assert_eq!(found, expected[..expected.len().min(limit as usize)]);
                expected.reverse();
            }
        }
    }
}

fn ranges() -> [(&'static [u8], &'static [u8]); 6] {
    [(b"", b""), (b"a", b""), (b"", b"aaaaaaaa"), (b"a", b"a\0"), (b"a\0", b"b"), (b"b", b"a")]
}

fn rows(reader: &dyn Reader, start: &[u8], end: &[u8], at: u64, way: Direction) -> Vec<Row> {
    // Small chunks, so that the scan fetches several.
    let scanner = Scanner::new(reader, start, end, at.into(), way).unwrap();
    let mut scanner = scanner.expect_rows(1 + usize::try_from(at % 3).unwrap());
    std::iter::from_fn(|| scanner.next_row().unwrap()).collect()
}

fn reader(builder: &Builder) -> Arc<dyn Reader> {
    wait(builder.storage.snapshot(&Context::default())).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..Default::default() })]

    #[test]
    fn reads_match_the_model(steps in steps(), remaining_locks in remaining_locks()) {
        let model = Model::new(&steps, &remaining_locks);
        let builder = Builder::with(&model.records);
        model.check(&*reader(&builder), 0);
        for since in [0, model.end / 2, model.end] {
            model.check_changes(&builder, since);
        }
    }

    #[test]
    fn reads_through_known_locks_match_the_model(
        steps in steps(),
        cases in proptest::collection::vec((0_u8..3, 0_u8..4), KEYS.len()),
        limit in 0_u32..8,
    ) {
        let model = Model::new(&steps, &[]);
        let mut builder = Builder::with(&model.records);
        builder.kv = crate::Kv::new(Arc::clone(&builder.storage) as _, crate::Limits::default());
        let (known, rows) = prewrite_known(&model, &builder, &cases);
        check_tikv_reads(&builder, &known, rows, limit);
    }

    #[test]
    fn fuzzed_records_parse_or_are_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
        if let Ok(lock) = Lock::parse(&bytes) {
            prop_assert_eq!(lock.to_bytes(), &bytes[..]);
        }
        if let Ok((write, short_value)) = Write::parse_with_value(&bytes) {
            prop_assert_eq!(write.to_bytes_with_value(short_value), &bytes[..]);
        }
        if let Ok((user, ts)) = split_key(&bytes) && let Ok(key) = decode_user_key(user) {
            let again = encode_key(&key, ts);
            prop_assert!(again == bytes || user.len() > again.len() - 8, "a key has one encoding");
        }
    }

    #[test]
    fn gc_preserves_reads_at_or_after_safe_point(
        steps in steps(),
        at in 0_u64..130,
    ) {
        let model = Model::new(&steps, &[]);
        let builder = Builder::with(&model.records);
        let safe_point = at.min(model.end);
        wait(builder.kv.raise_safe_point(safe_point.into())).unwrap();
        let region = Context::default();
        wait(builder.kv.collect_garbage(&region, safe_point.into())).unwrap();
        model.check(&*reader(&builder), safe_point);
        model.check_changes(&builder, safe_point);

        // At or before the safe point, each key has at most one version, and every remaining value
        // belongs to a put.
        let mut puts = 0;
        let mut old = BTreeMap::new();
        for (key, record) in builder.storage.rows(Cf::Write) {
            let (user, ts) = split_key(&key).unwrap();
            let (Write { kind, .. }, short_value) = Write::parse_with_value(&record).unwrap();
            puts += usize::from(kind == WriteKind::Put && short_value.is_none());
            if ts <= safe_point.into() {
                prop_assert_eq!(kind, WriteKind::Put);
                prop_assert!(old.insert(user.to_vec(), ts).is_none());
            }
        }
        prop_assert_eq!(builder.storage.rows(Cf::Default).len(), puts);
    }
}

#[test]
fn scan_seeks_past_long_version_chains() {
    let mut steps = vec![Step { key: 0, kind: WriteKind::Put }];
    steps.extend((0..40).map(|_| Step { key: 1, kind: WriteKind::Put }));
    steps.extend((0..40).map(|_| Step { key: 1, kind: WriteKind::Rollback }));
    steps.push(Step { key: 2, kind: WriteKind::Put });
    let model = Model::new(&steps, &[]);
    let builder = Builder::with(&model.records);
    mark::reset();
    model.check(&*reader(&builder), 0);
    model.check_changes(&builder, 1);
    assert!(mark::hits("a scan fetches another chunk") > 0);
    assert!(mark::hits("a scan looks values up together") > 0);
    assert!(mark::hits("a scan seeks past the rest of a key") > 0);
    assert!(mark::hits("a scan seeks past versions that are too new") > 0);
    assert!(mark::hits("a reverse scan seeks to the version") > 0);
}
