//! Reads of RocksDB that must not wait for the disk.

use std::path::Path;

use util::Rng;
use util::units::ByteSize;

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

/// A cursor or a get that took a missing partition of an index for an empty one would return an older value, or none.
#[test]
fn an_evicted_index_or_filter_is_a_miss_and_never_a_wrong_value() {
    const KEYS: u32 = 60_000;
    let dir = tempfile::tempdir().unwrap();
    let config = Config { block_cache: ByteSize::mib(1), ..Config::default() };
    let mode = OpenMode::CreateIfMissing;
    let engine =
        Rocks::open(&dir.path().join("kv"), Layout::Kv, &config, mode, Recovery::Strict).unwrap();
    // Each file overwrites some keys of the earlier ones. Long keys make indexes of many partitions.
    let key = |number: u32| [&[b'k'; 100][..], &number.to_be_bytes()].concat();
    for step in 1..=3_u8 {
        let numbers = (0..KEYS).step_by(step.into());
        let pairs: Vec<_> = numbers.map(|it| (key(it).into(), vec![step; 100].into())).collect();
        engine.ingest_sorted(Cf::Write, &pairs).unwrap();
    }
    let newest = |number: u32| (1..=3_u8).rfind(|step| number.is_multiple_of((*step).into()));

    let snapshot = engine.snapshot().unwrap();
    let get = |number| Ok(vec![snapshot.get(Cf::Write, &key(number))?.map(|value| value[0])]);
    let walk = |number, is_forward: bool| {
        let mut cursor = snapshot.cursor(Cf::Write, KeyRange::ALL)?;
        let mut is_valid = cursor.seek(&key(number))?;
        let mut found = Vec::new();
        for _ in 0..100 {
            found.push(is_valid.then(|| cursor.value()[0]));
            is_valid = is_valid && if is_forward { cursor.next()? } else { cursor.prev()? };
        }
        Ok(found)
    };
    let mut rng = Rng::new(1);
    let mut hits = 0;
    let mut misses = 0;
    let mut number = 0;
    for _ in 0..2000 {
        // A read near the last one finds some of its blocks in the cache.
        let distance = if rng.below(4) == 0 { u64::from(KEYS) } else { 200 };
        number = 100 + (number + u32::try_from(rng.below(distance)).unwrap()) % (KEYS - 200);
        let (read, numbers): (&dyn Fn() -> Result<Vec<_>>, Vec<u32>) = match rng.below(3) {
            0 => (&|| get(number), vec![number]),
            1 => (&|| walk(number, true), (number..).take(100).collect()),
            _ => (&|| walk(number, false), (0..=number).rev().take(100).collect()),
        };
        let expected: Vec<_> = numbers.into_iter().map(newest).collect();
        if let Some(cached) = cache_only(read) {
            hits += 1;
            assert_eq!(cached.unwrap(), expected, "from key {number}");
        } else {
            misses += 1;
            assert_eq!(read().unwrap(), expected, "from key {number}");
        }
    }
    assert!(hits > 100 && misses > 100, "{hits} hits and {misses} misses");
}
