//! Reads of RocksDB that must not wait for the disk.

use std::path::Path;

use crate::{
    Cf, Config, Engine, KeyRange, Layout, OpenMode, Recovery, Result, Rocks, Snapshot, cache_only,
};

/// Returns an engine with a file for each version of the even keys below 100. Each value fills a block.
fn ingested(dir: &Path) -> Rocks {
    let config = Config::default();
    let mode = OpenMode::CreateIfMissing;
    let engine = Rocks::open(&dir.join("kv"), Layout::Kv, &config, mode, Recovery::Strict).unwrap();
    for version in [1, 2] {
        let path = dir.join("new.sst");
        let mut writer = engine.sst_writer(Cf::Raw, &path).unwrap();
        for key in (0..100).step_by(2) {
            writer.put(&[key], &vec![version; 20_000]).unwrap();
        }
        writer.finish().unwrap();
        engine.ingest(Cf::Raw, &[path]).unwrap();
        if version == 1 {
            // A read that skips a missing block would find these old values in the cache.
            scan(&*engine.snapshot().unwrap(), 0, 100, false).unwrap();
        }
    }
    engine
}

fn scan(snapshot: &dyn Snapshot, start: u8, end: u8, reverse: bool) -> Result<Vec<u8>> {
    let start = [start];
    let end = [end];
    let mut found = Vec::new();
    let mut cursor = snapshot.cursor(Cf::Raw, KeyRange::new(&start, &end))?;
    let mut is_valid = if reverse { cursor.seek_to_last()? } else { cursor.seek_to_first()? };
    while is_valid {
        found.push(cursor.value()[0]);
        is_valid = if reverse { cursor.prev()? } else { cursor.next()? };
    }
    Ok(found)
}

#[test]
fn every_kind_of_read_reports_a_miss_until_its_blocks_are_cached() {
    let dir = tempfile::tempdir().unwrap();
    let snapshot = ingested(dir.path()).snapshot().unwrap();
    let check = |read: &dyn Fn() -> Result<Vec<u8>>, count: usize| {
        assert!(cache_only(|| read().unwrap_err()).is_none());
        assert_eq!(read().unwrap(), vec![2; count]);
        assert_eq!(cache_only(read).unwrap().unwrap(), vec![2; count]);
    };
    check(&|| Ok(vec![snapshot.get(Cf::Raw, &[50])?.unwrap()[0]]), 1);
    let many = || snapshot.get_many(Cf::Raw, &[&[50], &[90]]);
    check(&|| Ok(many()?.iter().flatten().map(|value| value[0]).collect()), 2);
    check(&|| scan(&*snapshot, 50, 70, false), 10);
    check(&|| scan(&*snapshot, 20, 60, true), 20);
}

#[test]
fn bloom_filter_of_ingested_file_avoids_disk_reads() {
    let dir = tempfile::tempdir().unwrap();
    let snapshot = ingested(dir.path()).snapshot().unwrap();
    let is_cached =
        (1..100).step_by(2).filter_map(|key| cache_only(|| snapshot.get(Cf::Raw, &[key])));
    assert!(is_cached.count() >= 45);
}
