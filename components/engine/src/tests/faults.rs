//! Tests of the faulty engine: lost writes, failures and blocked writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proptest::collection::vec;
use proptest::prelude::*;

use super::model::{self, Model};
use crate::Durability::{Synced, Unsynced};
use crate::{Cf, Durability, Engine, Error, Faults, Faulty, Layout, Observer, WriteBatch};

fn put(key: &'static str) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Default, key.as_bytes(), &b"value"[..]);
    batch
}

fn has(engine: &Faulty, key: &str) -> bool {
    engine.get(Cf::Default, key.as_bytes()).unwrap().is_some()
}

proptest! {
    /// A crash keeps all synced writes, and a prefix of the others.
    #[test]
    fn a_crash_loses_only_the_newest_unsynced_batches(
        writes in vec((vec(model::change(Layout::Kv), 0..4), model::durability()), 0..20),
        keep in any::<prop::sample::Index>(),
    ) {
        let engine = Faulty::new(Layout::Kv, Faults::none());
        let mut states = vec![Model::default()];
        let mut synced = 0;
        for (changes, durability) in &writes {
            engine.write(&model::batch_of(changes), *durability).unwrap();
            let mut state = states[states.len() - 1].clone();
            state.apply(changes);
            states.push(state);
            if *durability == Durability::Synced {
                synced = states.len() - 1;
            }
        }
        prop_assert_eq!(engine.pending_batches(), states.len() - 1 - synced);
        let keep = keep.index(engine.pending_batches() + 1);
        let restarted = engine.crash(keep);
        states[synced + keep].check(Layout::Kv, &*restarted.snapshot().unwrap());
        prop_assert!(engine.get(Cf::Default, b"a").unwrap_err().is_poisoned());

        let again = restarted.crash(0);
        states[synced + keep].check(Layout::Kv, &*again.snapshot().unwrap());
    }
}

#[test]
fn ingested_files_survive_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Faulty::new(Layout::Kv, Faults::none());
    engine.write(&put("before"), Unsynced).unwrap();
    let path = dir.path().join("file");
    let mut writer = engine.sst_writer(Cf::Default, &path).unwrap();
    writer.put(b"file", b"value").unwrap();
    writer.finish().unwrap();
    engine.ingest(Cf::Default, &[path]).unwrap();
    engine.write(&put("after"), Unsynced).unwrap();

    let restarted = engine.crash(1);
    assert!(has(&restarted, "before") && has(&restarted, "file") && !has(&restarted, "after"));
    let engine = restarted.crash(0);
    assert!(has(&engine, "before") && has(&engine, "file"), "surviving writes must be durable");
}

#[test]
fn a_failed_sync_poisons_the_engine() {
    let faults = Faults::none();
    let engine = Faulty::new(Layout::Kv, Arc::clone(&faults));
    faults.fail_sync_after(1);
    engine.write(&put("first"), Synced).unwrap();
    let error = engine.write(&put("second"), Synced).unwrap_err();
    assert!(matches!(error, Error::Io { .. }), "{error}");
    let dir = tempfile::tempdir().unwrap();
    let later = [
        engine.write(&put("third"), Unsynced),
        engine.sync(),
        engine.flush(),
        engine.get(Cf::Default, b"first").map(drop),
        engine.snapshot().map(drop),
        engine.ingest(Cf::Default, &[]),
        engine.sst_writer(Cf::Default, &dir.path().join("file")).map(drop),
        engine.checkpoint(&dir.path().join("checkpoint")),
        engine.approximate_size(Cf::Default, crate::KeyRange::ALL).map(drop),
    ];
    for outcome in later {
        let error = outcome.unwrap_err();
        assert!(error.is_poisoned(), "{error}");
        assert!(error.to_string().contains("while syncing"), "the first reason: {error}");
    }
    assert!(has(&engine.crash(0), "first"), "synced writes must survive");
}

#[test]
fn a_failed_write_poisons_the_engine_and_writes_nothing() {
    let faults = Faults::none();
    let engine = Faulty::new(Layout::Kv, Arc::clone(&faults));
    faults.fail_write_after(1);
    engine.write(&put("first"), Unsynced).unwrap();
    assert!(engine.write(&put("second"), Unsynced).is_err());
    assert!(engine.write(&put("third"), Unsynced).unwrap_err().is_poisoned());
    let restarted = engine.crash(usize::MAX);
    assert!(has(&restarted, "first") && !has(&restarted, "second") && !has(&restarted, "third"));
    restarted.write(&put("fourth"), Synced).unwrap();
}

#[test]
fn reads_that_fail_do_not_poison() {
    let faults = Faults::none();
    let engine = Faulty::new(Layout::Kv, Arc::clone(&faults));
    engine.write(&put("key"), Synced).unwrap();
    faults.set_reads_fail(true);
    assert!(engine.get(Cf::Default, b"key").unwrap_err().is_corrupt());
    let snapshot = engine.snapshot().unwrap();
    assert!(snapshot.get(Cf::Default, b"key").unwrap_err().is_corrupt());
    assert!(snapshot.get_many(Cf::Default, &[b"key"]).unwrap_err().is_corrupt());
    let mut cursor = snapshot.cursor(Cf::Default, crate::KeyRange::ALL).unwrap();
    assert!(cursor.seek_to_first().unwrap_err().is_corrupt());
    let mut cursor = snapshot.uncached_cursor(Cf::Default, crate::KeyRange::ALL).unwrap();
    assert!(cursor.seek_to_first().unwrap_err().is_corrupt());
    faults.set_reads_fail(false);
    assert!(cursor.seek_to_first().unwrap());
    faults.set_reads_fail(true);
    assert!(cursor.next().is_err() && !cursor.is_valid(), "an error invalidates the cursor");
    faults.set_reads_fail(false);
    assert!(has(&engine, "key"));
}

/// Counts calls, and lets every third read fail.
#[derive(Debug, Default)]
struct Counting {
    writes: AtomicU64,
    reads: AtomicU64,
}

impl Observer for Counting {
    fn reads(&self) -> bool {
        self.reads.fetch_add(1, Ordering::Relaxed) % 3 == 2
    }

    fn writes(&self) {
        self.writes.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn observer_sees_each_call_and_can_fail_reads() {
    let faults = Faults::none();
    let observer = Arc::new(Counting::default());
    faults.set_observer(Arc::clone(&observer) as _);
    let engine = Faulty::new(Layout::Kv, Arc::clone(&faults));
    engine.write(&put("key"), Unsynced).unwrap();
    engine.sync().unwrap();
    assert_eq!(observer.writes.load(Ordering::Relaxed), 4, "called before and after each write");
    assert!(has(&engine, "key") && !has(&engine, "another key"));
    assert!(engine.get(Cf::Default, b"key").unwrap_err().is_corrupt());
    assert!(has(&engine.crash(0), "key"), "the observer survives a crash");
    assert_eq!(observer.reads.load(Ordering::Relaxed), 4);
}

#[test]
fn stalled_disk_blocks_only_writers() {
    let faults = Faults::none();
    let engine = Faulty::new(Layout::Kv, Arc::clone(&faults));
    engine.write(&put("before"), Synced).unwrap();
    faults.stall();
    std::thread::scope(|threads| {
        let writer = threads.spawn(|| engine.write(&put("held"), Synced));
        assert!(has(&engine, "before"), "reads are not blocked");
        assert!(!has(&engine, "held"), "nothing is written while the disk stalls");
        faults.resume();
        writer.join().unwrap().unwrap();
    });
    assert!(has(&engine, "held"));
}
