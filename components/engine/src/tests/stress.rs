//! All operations of RocksDB at the same time, with the options of a store. Each thread must finish.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use rocksdb::FlushOptions;
use util::worker::{Alarm, Thread};

use crate::{
    Cf, Config, DiskSpace, Durability, Engine, KeyRange, Layout, OpenMode, Recovery, Rocks,
    WriteBatch,
};

/// A thread ends after this number of ingestions.
const INGESTIONS: u32 = 200;

/// An operation that takes this long hangs.
const TIMEOUT: Duration = Duration::from_mins(1);

/// One operation. Its arguments are the engine, a directory for files, and the iteration.
type Operation = fn(&Rocks, &Path, u32);

/// The body of one thread.
type Work = Box<dyn FnOnce(&Rocks, &Path) + Send>;

const BACKGROUND: [(&str, Operation); 5] = [
    ("write", write),
    ("read", read),
    ("flush", |engine, _, _| engine.flush().unwrap()),
    ("reclaim", |engine, _, _| engine.reclaim(DiskSpace::Low).unwrap()),
    ("checkpoint", checkpoint),
];

fn cf_of(number: u32) -> Cf {
    Cf::DATA[number as usize % Cf::DATA.len()]
}

/// Writes the same value to all column families, next to the ingested keys.
fn write(engine: &Rocks, _dir: &Path, number: u32) {
    let mut batch = WriteBatch::new();
    for cf in Cf::DATA {
        batch.put(cf, "b", number.to_string());
        batch.delete(cf, "d");
    }
    let durability =
        if number.is_multiple_of(64) { Durability::Synced } else { Durability::Unsynced };
    engine.write(&batch, durability).unwrap();
}

fn read(engine: &Rocks, _dir: &Path, number: u32) {
    let snapshot = engine.snapshot().unwrap();
    let values = Cf::DATA.map(|cf| snapshot.get(cf, b"b").unwrap());
    assert!(values.iter().all(|value| *value == values[0]), "a batch is atomic: {values:?}");
    snapshot.cursor(cf_of(number), KeyRange::ALL).unwrap().seek_to_last().unwrap();
    engine.approximate_size(cf_of(number), KeyRange::ALL).unwrap();
    engine.statistics().unwrap();
}

fn checkpoint(engine: &Rocks, dir: &Path, _number: u32) {
    let copy = dir.join("checkpoint");
    engine.checkpoint(&copy).unwrap();
    std::fs::remove_dir_all(copy).unwrap();
}

/// Replaces a range as the installation of a snapshot does. The file overlaps the memtable, so RocksDB must flush.
fn replace_range(engine: &Rocks, dir: &Path, cf: Cf, number: u32, before_ingestion: impl Fn()) {
    let path = dir.join(format!("{}.sst", cf.name()));
    let value = number.to_be_bytes();
    let mut writer = engine.sst_writer(cf, &path).unwrap();
    writer.put(b"c", &value).unwrap();
    writer.finish().unwrap();
    let mut batch = WriteBatch::new();
    batch.delete_range(cf, "c", "d");
    engine.write(&batch, Durability::Unsynced).unwrap();
    before_ingestion();
    engine.ingest(cf, &[path]).unwrap();
    assert_eq!(engine.get(cf, b"c").unwrap().as_deref(), Some(&value[..]));
}

fn open(home: &Path, config: &Config) -> Rocks {
    let mode = OpenMode::CreateIfMissing;
    Rocks::open(&home.join("kv"), Layout::Kv, config, mode, Recovery::PointInTime).unwrap()
}

/// RocksDB answers "try again" if a flush ends just as the ingestion begins. That needs flushes that share a write to the
/// MANIFEST, and thus several threads. `make chaos` found it with the seed 1798863362000000.
#[test]
fn an_ingestion_succeeds_while_a_flush_ends() {
    let home = tempfile::tempdir().unwrap();
    let config = Config::default().for_cores(16);
    let engine = open(home.path(), &config);
    let race_with_flushes = |cf: Cf| {
        let handle = engine.db().cf_handle(cf.name()).unwrap();
        let mut options = FlushOptions::default();
        options.set_wait(false);
        // RocksDB declines this flush during a write stall.
        let start_flush = || drop(engine.db().flush_cf_opt(handle, &options));
        for number in 1..=INGESTIONS {
            replace_range(&engine, home.path(), cf, number, start_flush);
        }
    };
    std::thread::scope(|scope| {
        for cf in Cf::DATA {
            scope.spawn(move || race_with_flushes(cf));
        }
    });

    drop(engine);
    let engine = open(home.path(), &config);
    for cf in Cf::DATA {
        assert_eq!(engine.get(cf, b"c").unwrap().unwrap(), INGESTIONS.to_be_bytes()[..]);
    }
}

#[test]
fn concurrent_operations_do_not_deadlock() {
    let home = tempfile::tempdir().unwrap();
    let engine = Arc::new(open(home.path(), &Config::default()));
    let is_over = Arc::new(AtomicBool::new(false));
    // The threads are not scoped, because a thread that hangs could not be joined.
    let spawn = |name: &str, work: Work| {
        let engine = Arc::clone(&engine);
        let dir = home.path().to_owned();
        Thread::spawn(name, &Alarm::ignored(), move || work(&engine, &dir)).unwrap()
    };

    let (running, all_ended) = sync_channel::<()>(0);
    let background = BACKGROUND.map(|(name, operation)| {
        let is_over = Arc::clone(&is_over);
        let running = running.clone();
        let repeat = move |engine: &Rocks, dir: &Path| {
            for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                operation(engine, dir, number);
            }
            drop(running);
        };
        spawn(name, Box::new(repeat))
    });
    drop(running);
    let (report, ingested) = sync_channel(1);
    let ingest_all = move |engine: &Rocks, dir: &Path| {
        for number in 0..INGESTIONS {
            replace_range(engine, dir, cf_of(number), number, || ());
            report.send(()).unwrap();
        }
    };
    let ingesting = spawn("ingest", Box::new(ingest_all));

    let finished = (0..INGESTIONS).take_while(|_| ingested.recv_timeout(TIMEOUT).is_ok()).count();
    is_over.store(true, Ordering::Relaxed);
    assert_eq!(finished, INGESTIONS as usize, "an ingestion hangs, or has failed");
    assert_eq!(
        all_ended.recv_timeout(TIMEOUT),
        Err(RecvTimeoutError::Disconnected),
        "an operation hangs"
    );
    for thread in background.into_iter().chain([ingesting]) {
        thread.join().unwrap();
    }
}
