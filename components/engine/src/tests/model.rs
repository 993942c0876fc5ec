//! A model of an engine, which consists of ordered maps, and random operations to compare both.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::subject::Subject;
use crate::{Cf, Cursor, DiskSpace, Durability, Engine, KeyRange, Layout, Snapshot, WriteBatch};

type Key = Vec<u8>;
type Value = Vec<u8>;

/// The column families as maps.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Model([BTreeMap<Key, Value>; Cf::ALL.len()]);

impl Model {
    pub(super) fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            match change {
                Change::Put(cf, key, value) => {
                    self.0[cf.index()].insert(key.clone(), value.clone());
                }
                Change::Delete(cf, key) => {
                    self.0[cf.index()].remove(key);
                }
                Change::DeleteRange(cf, start, end) => {
                    let range = KeyRange::new(start, end);
                    self.0[cf.index()].retain(|key, _| !range.contains(key));
                }
            }
        }
    }

    fn entries(&self, cf: Cf, range: KeyRange<'_>) -> Vec<(Key, Value)> {
        let inside = self.0[cf.index()].iter().filter(|(key, _)| range.contains(key));
        inside.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Checks that a snapshot contains the same entries as the model, with cursors in both
    /// directions and with point reads.
    pub(super) fn check(&self, layout: Layout, snapshot: &dyn Snapshot) {
        for &cf in layout.cfs() {
            let expected = self.entries(cf, KeyRange::ALL);
            let mut cursor = snapshot.cursor(cf, KeyRange::ALL).unwrap();
            assert_eq!(forward(&mut *cursor), expected, "{cf} forward");
            let mut backward = backward(&mut *cursor);
            backward.reverse();
            assert_eq!(backward, expected, "{cf} backward");
            for (key, value) in &expected {
                let found = snapshot.get(cf, key).unwrap();
                assert_eq!(found.as_deref(), Some(value.as_slice()), "{cf} {key:?}");
            }
            let keys: Vec<_> = expected.iter().map(|(key, _)| key.as_slice()).collect();
            let found = snapshot.get_many(cf, &keys).unwrap();
            let found: Vec<_> = found.iter().map(|value| value.as_deref().unwrap()).collect();
            let values: Vec<_> = expected.iter().map(|(_, value)| value.as_slice()).collect();
            assert_eq!(found, values, "{cf} together");
        }
    }
}

pub(super) fn forward(cursor: &mut dyn Cursor) -> Vec<(Key, Value)> {
    let mut entries = Vec::new();
    let mut on_key = cursor.seek_to_first().unwrap();
    while on_key {
        let (key, value) = cursor.entry();
        entries.push((key.to_vec(), value.to_vec()));
        on_key = cursor.next().unwrap();
    }
    entries
}

pub(super) fn backward(cursor: &mut dyn Cursor) -> Vec<(Key, Value)> {
    let mut entries = Vec::new();
    let mut on_key = cursor.seek_to_last().unwrap();
    while on_key {
        entries.push((cursor.key().to_vec(), cursor.value().to_vec()));
        on_key = cursor.prev().unwrap();
    }
    entries
}

/// One operation of a batch.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Put(Cf, Key, Value),
    Delete(Cf, Key),
    DeleteRange(Cf, Key, Key),
}

pub(super) fn batch_of(changes: &[Change]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for change in changes.iter().cloned() {
        match change {
            Change::Put(cf, key, value) => batch.put(cf, key, value),
            Change::Delete(cf, key) => batch.delete(cf, key),
            Change::DeleteRange(cf, start, end) => batch.delete_range(cf, start, end),
        }
    }
    batch
}

/// One step of a random test.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Write(Vec<Change>, Durability),
    Sync,
    Flush,
    Reclaim,
    TakeSnapshot,
    DropSnapshot(prop::sample::Index),
    /// Moves a cursor on a snapshot.
    Walk(prop::sample::Index, Cf, Key, Key, Vec<Move>),
    Ingest(Cf, BTreeMap<Key, Value>),
    IngestSorted(Cf, BTreeMap<Key, Value>),
    /// Closes the engine and opens it again, if it keeps its content.
    Reopen,
}

#[derive(Clone, Debug)]
pub(super) enum Move {
    First,
    Last,
    Seek(Key),
    SeekForPrev(Key),
    Next,
    Prev,
}

/// Generates short keys of few letters, so that many steps use the same keys.
pub(super) fn key() -> impl Strategy<Value = Key> {
    vec(prop_oneof![Just(0x00), Just(b'a'), Just(b'b'), Just(0xff)], 0..4)
}

fn value() -> impl Strategy<Value = Value> {
    prop_oneof![
        1 => Just(Vec::new()),
        8 => vec(any::<u8>(), 1..6),
        1 => vec(any::<u8>(), 300..301),
        // RocksDB keeps these in blob files.
        2 => vec(any::<u8>(), 2..3).prop_map(|pattern| pattern.repeat(4096)),
    ]
}

fn cf(layout: Layout) -> impl Strategy<Value = Cf> {
    prop::sample::select(layout.cfs())
}

pub(super) fn change(layout: Layout) -> impl Strategy<Value = Change> {
    prop_oneof![
        6 => (cf(layout), key(), value()).prop_map(|(cf, key, value)| Change::Put(cf, key, value)),
        3 => (cf(layout), key()).prop_map(|(cf, key)| Change::Delete(cf, key)),
        1 => (cf(layout), key(), key()).prop_map(|(cf, from, to)| Change::DeleteRange(cf, from, to)),
    ]
}

pub(super) fn durability() -> impl Strategy<Value = Durability> {
    prop_oneof![3 => Just(Durability::Unsynced), 1 => Just(Durability::Synced)]
}

fn step(layout: Layout) -> impl Strategy<Value = Step> {
    let moves = prop_oneof![
        1 => Just(Move::First),
        1 => Just(Move::Last),
        2 => key().prop_map(Move::Seek),
        2 => key().prop_map(Move::SeekForPrev),
        4 => Just(Move::Next),
        4 => Just(Move::Prev),
    ];
    prop_oneof![
        12 => (vec(change(layout), 0..6), durability()).prop_map(|(c, d)| Step::Write(c, d)),
        1 => Just(Step::Sync),
        1 => Just(Step::Flush),
        1 => Just(Step::Reclaim),
        3 => Just(Step::TakeSnapshot),
        2 => any::<prop::sample::Index>().prop_map(Step::DropSnapshot),
        6 => (any::<prop::sample::Index>(), cf(layout), key(), key(), vec(moves, 1..12))
            .prop_map(|(index, cf, start, end, moves)| Step::Walk(index, cf, start, end, moves)),
        1 => (cf(layout), btree_map(key(), value(), 1..8)).prop_map(|(cf, e)| Step::Ingest(cf, e)),
        1 => (cf(layout), btree_map(key(), value(), 1..8))
            .prop_map(|(cf, entries)| Step::IngestSorted(cf, entries)),
        1 => Just(Step::Reopen),
    ]
}

pub(super) fn steps(layout: Layout) -> impl Strategy<Value = Vec<Step>> {
    vec(step(layout), 1..40)
}

/// An engine with its model, and snapshots with theirs.
struct Run<'a> {
    subject: &'a dyn Subject,
    dir: &'a Path,
    layout: Layout,
    engine: Arc<dyn Engine>,
    model: Model,
    snapshots: Vec<(Arc<dyn Snapshot>, Model)>,
    files: usize,
}

/// Executes the steps on the engine and on the model, and fails at the first difference.
pub(super) fn compare(subject: &dyn Subject, layout: Layout, steps: &[Step]) {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("engine");
    let engine = subject.open(&home, layout);
    let model = Model::default();
    let snapshots = Vec::new();
    let files = 0;
    let mut run = Run { subject, dir: dir.path(), layout, engine, model, snapshots, files };
    // A compaction of RocksDB ignores a snapshot at sequence number 0, which only files ingested into an engine that was
    // never written can fill. A store writes the applying state before it ingests.
    let mut first = WriteBatch::new();
    first.delete(Cf::Local, "first");
    run.engine.write(&first, Durability::Unsynced).unwrap();
    for step in steps {
        run.step(step);
    }
    run.take_snapshot();
    for (snapshot, model) in &run.snapshots {
        model.check(layout, &**snapshot);
    }
}

impl Run<'_> {
    fn take_snapshot(&mut self) {
        self.snapshots.push((self.engine.snapshot().unwrap(), self.model.clone()));
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Write(changes, durability) => {
                self.engine.write(&batch_of(changes), *durability).unwrap();
                self.model.apply(changes);
            }
            Step::Sync => self.engine.sync().unwrap(),
            Step::Flush => self.engine.flush().unwrap(),
            Step::Reclaim => self.engine.reclaim(DiskSpace::Low).unwrap(),
            Step::TakeSnapshot => self.take_snapshot(),
            Step::DropSnapshot(index) => {
                if !self.snapshots.is_empty() {
                    self.snapshots.remove(index.index(self.snapshots.len()));
                }
            }
            Step::Walk(index, cf, start, end, moves) => {
                if self.snapshots.is_empty() {
                    self.take_snapshot();
                }
                let (snapshot, model) = &self.snapshots[index.index(self.snapshots.len())];
                walk(&**snapshot, model, *cf, KeyRange::new(start, end), moves);
            }
            Step::Ingest(cf, entries) => self.ingest(*cf, entries),
            Step::IngestSorted(cf, entries) => {
                let pairs = entries.clone().into_iter();
                let pairs: Vec<_> = pairs.map(|(key, value)| (key.into(), value.into())).collect();
                self.engine.ingest_sorted(*cf, &pairs).unwrap();
                self.model.0[cf.index()].extend(entries.clone());
            }
            Step::Reopen => self.reopen(),
        }
    }

    fn ingest(&mut self, cf: Cf, entries: &BTreeMap<Key, Value>) {
        self.files += 1;
        let path = self.dir.join(format!("file-{}", self.files));
        let mut writer = self.engine.sst_writer(cf, &path).unwrap();
        for (key, value) in entries {
            writer.put(key, value).unwrap();
        }
        assert_eq!(writer.finish().unwrap().keys, entries.len() as u64);
        self.engine.ingest(cf, std::slice::from_ref(&path)).unwrap();
        assert!(!path.exists(), "the file belongs to the engine now");
        self.model.0[cf.index()].extend(entries.clone());
    }

    fn reopen(&mut self) {
        if !self.subject.is_persistent() {
            return;
        }
        self.snapshots.clear();
        // The old engine must be closed first, because it locks the directory.
        self.engine = Arc::new(crate::MemoryEngine::new(self.layout));
        self.engine = self.subject.open(&self.dir.join("engine"), self.layout);
        self.model.check(self.layout, &*self.engine.snapshot().unwrap());
    }
}

/// Moves a cursor and an index into a list in the same way.
fn walk(snapshot: &dyn Snapshot, model: &Model, cf: Cf, range: KeyRange<'_>, moves: &[Move]) {
    let entries = model.entries(cf, range);
    let mut cursor = snapshot.cursor(cf, range).unwrap();
    let mut place: Option<usize> = None;
    assert!(!cursor.is_valid(), "a cursor has no position before its first seek");
    for one in moves {
        let first_from = |key: &Key| entries.partition_point(|(other, _)| other < key);
        let (found, expected) = match one {
            Move::First => (cursor.seek_to_first(), Some(0)),
            Move::Last => (cursor.seek_to_last(), entries.len().checked_sub(1)),
            Move::Seek(key) => (cursor.seek(key), Some(first_from(key))),
            Move::SeekForPrev(key) => {
                let after = entries.partition_point(|(other, _)| other <= key);
                (cursor.seek_for_prev(key), after.checked_sub(1))
            }
            Move::Next => (cursor.next(), place.map(|place| place + 1)),
            Move::Prev => (cursor.prev(), place.and_then(|place| place.checked_sub(1))),
        };
        place = expected.filter(|&place| place < entries.len());
        assert_eq!(found.unwrap(), place.is_some(), "{one:?} in {range:?} of {entries:?}");
        assert_eq!(cursor.is_valid(), place.is_some());
        if let Some(place) = place {
            let (key, value) = &entries[place];
            assert_eq!((cursor.key(), cursor.value()), (&key[..], &value[..]), "{one:?}");
        }
    }
}
