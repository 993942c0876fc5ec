//! The disk space of deleted keys is reclaimed without further writes.

use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rocksdb::WaitForCompactOptions;
use rocksdb::properties::NUM_ENTRIES_ACTIVE_MEM_TABLE;

use crate::{
    Cf, Compression, Config, DiskSpace, Durability, Engine as _, Layout, OpenMode, Recovery, Rocks,
    WriteBatch,
};

const CF: Cf = Cf::Local;

fn open(dir: &Path, recovery: Recovery) -> Rocks {
    let mut config = Config::default();
    config.raft.compression = Compression::None;
    Rocks::open(dir, Layout::Raft, &config, OpenMode::CreateIfMissing, recovery).unwrap()
}

fn key(number: u32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn put(engine: &Rocks, numbers: Range<u32>, bytes: usize) {
    let mut batch = WriteBatch::new();
    numbers.for_each(|number| batch.put(CF, key(number), vec![7; bytes]));
    engine.write(&batch, Durability::Synced).unwrap();
}

fn delete(engine: &Rocks, numbers: Range<u32>, is_range: bool) {
    let mut batch = WriteBatch::new();
    if is_range {
        batch.delete_range(CF, key(numbers.start), key(numbers.end));
    } else {
        numbers.for_each(|number| batch.delete(CF, key(number)));
    }
    engine.write(&batch, Durability::Unsynced).unwrap();
}

/// Returns the number of keys and tombstones that remain in files.
fn reclaim(engine: &Rocks) -> u64 {
    engine.reclaim(DiskSpace::Low).unwrap();
    engine.db().wait_for_compact(&WaitForCompactOptions::default()).unwrap();
    engine.db().live_files().unwrap().iter().map(|file| file.num_entries).sum()
}

#[test]
fn reclaim_compacts_only_large_deletions() {
    for (what, keys, bytes, deleted, is_range, left) in [
        ("most keys", 100, 10, 90, false, 10),
        ("most keys in a small range", 100, 10_000, 90, true, 10),
        ("a long run of keys", 40_000, 1, 8000, false, 32_000),
        ("a large range", 150, 100_000, 50, true, 100),
        ("a few keys", 100, 10, 5, false, 105),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path(), Recovery::PointInTime);
        put(&engine, 0..keys, bytes);
        engine.flush().unwrap();
        delete(&engine, 0..deleted, is_range);
        assert_eq!(reclaim(&engine), left, "{what}");
    }
}

#[test]
fn ranges_that_follow_each_other_are_compacted_together_unless_space_is_low() {
    // Each step deletes the next so many keys as a range, and then reclaims. Only the last step compacts.
    for (steps, space) in [
        (&[1; 16][..], DiskSpace::Enough),
        (&[8, 8, 0], DiskSpace::Enough),
        (&[16], DiskSpace::Low),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mode = OpenMode::CreateIfMissing;
        let engine =
            Rocks::open(dir.path(), Layout::Kv, &Config::default(), mode, Recovery::PointInTime)
                .unwrap();
        let entries = || -> u64 {
            engine.db().live_files().unwrap().iter().map(|file| file.num_entries).sum()
        };
        put(&engine, 0..20, 10_000);
        engine.flush().unwrap();
        let mut deleted = 0;
        for &keys in steps {
            assert_eq!(entries(), 20, "{steps:?}");
            if keys > 0 {
                delete(&engine, deleted..deleted + keys, true);
                deleted += keys;
            }
            engine.reclaim(space).unwrap();
        }
        assert_eq!(entries(), 4, "{steps:?}");
    }
}

#[test]
fn small_ranges_add_up() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), Recovery::PointInTime);
    put(&engine, 0..100, 10_000);
    engine.flush().unwrap();
    delete(&engine, 0..40, true);
    assert_eq!(reclaim(&engine), 101);
    delete(&engine, 40..80, true);
    assert_eq!(reclaim(&engine), 20);
}

#[test]
fn space_is_reclaimed_after_snapshot_is_dropped() {
    for is_range in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path(), Recovery::PointInTime);
        put(&engine, 0..100, 30_000);
        let snapshot = engine.snapshot().unwrap();
        delete(&engine, 0..100, is_range);
        reclaim(&engine);
        assert!(snapshot.get(CF, &key(50)).unwrap().is_some());
        put(&engine, 100..101, 1);
        drop(snapshot);
        assert!(reclaim(&engine) <= 1);
        // RocksDB deletes old SST files in the background.
        let files = std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
        let others = files.filter(|path| path.extension().is_none_or(|ending| ending != "sst"));
        let bytes: u64 = others.map(|path| path.metadata().map_or(0, |it| it.blocks() * 512)).sum();
        assert!(bytes < 1 << 20, "{bytes}");
    }
}

#[test]
fn strict_engine_opens_with_recycled_wal() {
    let dir = tempfile::tempdir().unwrap();
    for last in [0, 1] {
        let engine = open(dir.path(), Recovery::Strict);
        for _ in 0..4 {
            put(&engine, 0..100, 1000);
            delete(&engine, 0..99, true);
            assert_eq!(reclaim(&engine), 1);
        }
        put(&engine, 0..last, 10);
        drop(engine);
        let engine = open(dir.path(), Recovery::Strict);
        let found = [0, 1, 99].map(|number| engine.get(CF, &key(number)).unwrap().is_some());
        assert_eq!(found, [last == 1, false, true]);
    }
}

#[test]
fn a_memtable_has_few_range_tombstones_however_they_are_batched() {
    for per_batch in [1, 1000] {
        let kv = tombstones_after_trimming(Layout::Kv, Cf::Default, per_batch);
        let raft = tombstones_after_trimming(Layout::Raft, Cf::Local, per_batch);
        assert!(kv <= 128 && raft <= 1024, "{kv} and {raft} with batches of {per_batch}");
    }
}

/// Trims a queue key by key, and counts the entries of the memtable. `cf` is RocksDB's default column family.
fn tombstones_after_trimming(layout: Layout, cf: Cf, per_batch: usize) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let (config, mode) = (Config::default(), OpenMode::CreateIfMissing);
    let engine = Rocks::open(dir.path(), layout, &config, mode, Recovery::PointInTime).unwrap();
    let mut batch = WriteBatch::new();
    (0..=5000).for_each(|number| batch.put(cf, key(number), vec![7]));
    engine.write(&std::mem::take(&mut batch), Durability::Synced).unwrap();
    engine.flush().unwrap();
    for end in 1..=5000 {
        batch.delete_range(cf, key(0), key(end));
        if batch.len() == per_batch {
            engine.write(&std::mem::take(&mut batch), Durability::Unsynced).unwrap();
        }
    }
    let found = [4999, 5000].map(|number| engine.get(cf, &key(number)).unwrap().is_some());
    assert_eq!(found, [false, true]);
    engine.db().property_int_value(NUM_ENTRIES_ACTIVE_MEM_TABLE).unwrap().unwrap()
}
