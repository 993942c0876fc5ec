//! Large values, and how often RocksDB writes a byte.

use std::fs;
use std::path::{Path, PathBuf};

use rocksdb::WaitForCompactOptions;

use super::model::forward;
use crate::{
    Cf, Compression, Config, DiskSpace, Durability, Engine as _, KeyRange, Layout, OpenMode,
    Recovery, Rocks, Statistics, WriteBatch, cache_only,
};

const KEYS: u8 = 200;
const VALUE_BYTES: usize = 100_000;
const ALL_BYTES: u64 = KEYS as u64 * VALUE_BYTES as u64;

fn open(dir: &Path, layout: Layout) -> Rocks {
    let mut config = Config::default();
    config.kv.compression = Compression::None;
    Rocks::open(dir, layout, &config, OpenMode::CreateIfMissing, Recovery::PointInTime).unwrap()
}

fn put(engine: &Rocks, cf: Cf, keys: impl Iterator<Item = u8>, version: u8) {
    let mut batch = WriteBatch::new();
    keys.for_each(|key| batch.put(cf, vec![key], vec![version; VALUE_BYTES]));
    engine.write(&batch, Durability::Unsynced).unwrap();
}

fn blob_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|it| it == "blob")).collect()
}

/// Lets the engine work until it has nothing to do, and returns its statistics.
fn settle(engine: &Rocks, space: DiskSpace) -> Statistics {
    engine.flush().unwrap();
    engine.reclaim(DiskSpace::Low).unwrap();
    let mut briefly = WaitForCompactOptions::default();
    briefly.set_timeout(10_000);
    for _ in 0..10_000 {
        engine.adjust_blob_gc(space).unwrap();
        if engine.db().wait_for_compact(&briefly).is_ok() {
            return engine.statistics().unwrap();
        }
    }
    panic!("GC does not end");
}

#[test]
fn compactions_do_not_rewrite_large_values() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), Layout::Kv);
    for first in 0..40 {
        put(&engine, Cf::Raw, (first..KEYS).step_by(40), 1);
        engine.flush().unwrap();
    }
    let found = settle(&engine, DiskSpace::Enough);
    assert!((1..ALL_BYTES / 100).contains(&found.compaction_written), "{found:?}");
    for bytes in [found.wal_written, found.flush_written, found.blob_bytes, found.files_bytes] {
        assert!((ALL_BYTES..ALL_BYTES / 10 * 11).contains(&bytes), "{found:?}");
    }
}

#[test]
fn the_space_of_large_values_is_reclaimed() {
    type Deletion = fn(&mut WriteBatch);
    let cases: [(&str, Deletion, u64); 3] = [
        (
            "scattered keys",
            |batch| {
                (0..KEYS)
                    .filter(|key| key % 4 != 0)
                    .for_each(|key| batch.delete(Cf::Raw, vec![key]));
            },
            50,
        ),
        ("a range", |batch| batch.delete_range(Cf::Raw, vec![20], vec![180]), 40),
        ("everything", |batch| batch.delete_range(Cf::Raw, vec![], vec![]), 0),
    ];
    for (what, delete, left) in cases {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path(), Layout::Kv);
        put(&engine, Cf::Raw, 0..KEYS, 1);
        engine.flush().unwrap();
        let mut batch = WriteBatch::new();
        delete(&mut batch);
        engine.write(&batch, Durability::Unsynced).unwrap();
        assert_eq!(
            settle(&engine, DiskSpace::Enough).blob_bytes / VALUE_BYTES as u64,
            left,
            "{what}"
        );
        let snapshot = engine.snapshot().unwrap();
        let pairs = forward(&mut *snapshot.cursor(Cf::Raw, KeyRange::ALL).unwrap());
        assert_eq!(pairs.len() as u64, left, "{what}");
        assert!(pairs.iter().all(|(_, value)| *value == vec![1; VALUE_BYTES]), "{what}");
    }
}

#[test]
fn a_full_disk_or_an_idle_engine_gets_back_less_garbage_too() {
    for later in [DiskSpace::Low, DiskSpace::Enough] {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path(), Layout::Kv);
        put(&engine, Cf::Raw, 0..KEYS, 1);
        engine.flush().unwrap();
        // These leave no tombstone.
        let mut batch = WriteBatch::new();
        (0..KEYS).step_by(4).for_each(|key| batch.put(Cf::Raw, vec![key], vec![]));
        engine.write(&batch, Durability::Unsynced).unwrap();
        let left = [DiskSpace::Enough, later].map(|space| {
            if space == DiskSpace::Low {
                // The engine is not idle.
                let mut load = WriteBatch::new();
                load.put(Cf::Local, "load", vec![0; 2 << 20]);
                engine.write(&load, Durability::Unsynced).unwrap();
            }
            settle(&engine, space).blob_bytes
        });
        assert_eq!(left.map(|bytes| bytes / VALUE_BYTES as u64), [200, 150]);
    }
}

#[test]
fn small_blob_files_are_merged() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), Layout::Kv);
    for key in 0..130 {
        put(&engine, Cf::Raw, key..=key, 1);
        engine.flush().unwrap();
    }
    assert_eq!(settle(&engine, DiskSpace::Enough).blob_bytes / VALUE_BYTES as u64, 130);
    let raw = engine.db().cf_handle("raw").unwrap();
    let files = engine.db().property_int_value_cf(raw, "rocksdb.num-blob-files").unwrap();
    assert!(files <= Some(64), "{files:?}");
}

#[test]
fn overwritten_values_take_bounded_space_and_stay_in_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), Layout::Kv);
    put(&engine, Cf::Raw, 0..1, 0);
    let snapshot = engine.snapshot().unwrap();
    for version in 1..=32 {
        // Each file keeps one live value, so none is deleted without GC.
        put(&engine, Cf::Raw, (0..20).chain([100 + version]), version);
        engine.flush().unwrap();
        engine.db().wait_for_compact(&WaitForCompactOptions::default()).unwrap();
    }
    let found = settle(&engine, DiskSpace::Enough);
    assert!(found.blob_bytes < ALL_BYTES / 2, "{found:?}");
    assert_eq!(snapshot.get(Cf::Raw, &[0]).unwrap().unwrap(), vec![0; VALUE_BYTES]);
}

#[test]
fn a_blob_that_is_not_cached_is_a_miss() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), Layout::Kv);
    put(&engine, Cf::Raw, 0..3, 1);
    engine.flush().unwrap();
    let snapshot = engine.snapshot().unwrap();
    // This caches the block with the references.
    snapshot.get(Cf::Raw, &[0]).unwrap();
    let get = || snapshot.get(Cf::Raw, &[1]).map(|value| value.unwrap().len());
    let seek = || {
        let mut cursor = snapshot.cursor(Cf::Raw, KeyRange::ALL)?;
        cursor.seek(&[2]).map(|_| cursor.value().len())
    };
    for read in [&get as &dyn Fn() -> crate::Result<usize>, &seek] {
        assert!(cache_only(|| read().unwrap_err()).is_none());
        assert_eq!(read().unwrap(), VALUE_BYTES);
        assert_eq!(cache_only(read).unwrap().unwrap(), VALUE_BYTES);
    }
}

#[test]
fn a_corrupt_blob_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), Layout::Kv);
    put(&engine, Cf::Raw, 0..1, 1);
    engine.flush().unwrap();
    let blob = blob_files(dir.path()).remove(0);
    let mut content = fs::read(&blob).unwrap();
    content[VALUE_BYTES / 2] ^= 1;
    fs::write(&blob, content).unwrap();
    assert!(matches!(engine.get(Cf::Raw, &[0]), Err(crate::Error::Corrupt { .. })));
}

#[test]
fn only_unfinished_files_are_removed_at_the_start() {
    // The files of a strict engine have no checksums.
    for recovery in [Recovery::PointInTime, Recovery::Strict] {
        let dir = tempfile::tempdir().unwrap();
        let mode = OpenMode::CreateIfMissing;
        let engine =
            Rocks::open(dir.path(), Layout::Kv, &Config::default(), mode, recovery).unwrap();
        put(&engine, Cf::Raw, 0..1, 1);
        put(&engine, Cf::Default, 0..1, 1);
        engine.flush().unwrap();
        // The recovery writes this one to a new file.
        put(&engine, Cf::Raw, 1..2, 1);
        drop(engine);
        let content = fs::read(blob_files(dir.path()).remove(0)).unwrap();
        let unfinished = ["000900.blob", "000001.blob", "OPTIONS-000002.dbtmp", "ingest.tmp"]
            .map(|name| dir.path().join(name));
        for (file, length) in unfinished.iter().zip([content.len() / 2, 0, 1, 1]) {
            fs::write(file, &content[..length]).unwrap();
        }

        let engine = open(dir.path(), Layout::Kv);
        assert_eq!(unfinished.map(|file| file.exists()), [false; 4]);
        assert_eq!(blob_files(dir.path()).len(), 3);
        for (cf, key) in [(Cf::Raw, 0), (Cf::Raw, 1), (Cf::Default, 0)] {
            assert_eq!(engine.get(cf, &[key]).unwrap().unwrap(), vec![1; VALUE_BYTES]);
        }
    }
}

#[test]
fn truncated_entries_are_not_flushed() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), Layout::Raft);
    for end in 1..=KEYS {
        put(&engine, Cf::Local, end - 1..end, 1);
        let mut batch = WriteBatch::new();
        batch.delete_range(Cf::Local, vec![0], vec![end - 1]);
        engine.write(&batch, Durability::Unsynced).unwrap();
    }
    let found = settle(&engine, DiskSpace::Enough);
    assert_eq!(found.flush_written / VALUE_BYTES as u64, 1, "{found:?}");
}

#[test]
fn ingested_pairs_are_written_once_even_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), Layout::Kv);
    engine.ingest_sorted(Cf::Raw, &[("a".into(), "1".into())]).unwrap();
    // A crash right after an ingestion leaves the second link to the file.
    let live = engine.db().live_files().unwrap().remove(0).name;
    let live = dir.path().join(live.trim_start_matches('/'));
    fs::hard_link(live, dir.path().join("ingest.tmp")).unwrap();
    engine.ingest_sorted(Cf::Raw, &[("b".into(), "2".into())]).unwrap();

    let found = settle(&engine, DiskSpace::Enough);
    // The WAL and the flush have only the write without effect that follows each ingestion.
    let mut files = engine.db().live_files().unwrap();
    files.retain(|file| file.column_family_name == Cf::Raw.name());
    assert_eq!(found.ingest_written, files.iter().map(|file| file.size as u64).sum::<u64>());
    assert_eq!((found.wal_written, found.compaction_written), (2 * 22, 0));
    assert_eq!(engine.get(Cf::Raw, b"a").unwrap().unwrap(), "1");
}
