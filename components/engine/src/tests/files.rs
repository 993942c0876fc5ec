//! The [matrix of files](test_support::files) on one engine: it has every synced write, or it reports an error.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rocksdb::{DB, Options, WaitForCompactOptions};
use tempfile::TempDir;
use test_support::files::{self, Harm};
use util::Rng;
use util::clock::{Clock as _, SystemClock};

use crate::Durability::{Synced, Unsynced};
use crate::{
    Cf, Config, Durability, Engine, Engines, Layout, OpenMode, Recovery, Result, Rocks,
    Unconfirmed, WriteBatch,
};

/// The last thing that an engine does. Each leaves the newest data in another place.
#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    Flush,
    /// One column family is flushed and becomes empty, as `lock` often does. The older WAL files stay.
    FlushLocks,
    Compact,
    Ingest,
    Restart,
}

/// An engine, and the values that it must have.
struct History {
    engine: Option<Rocks>,
    home: TempDir,
    layout: Layout,
    recovery: Recovery,
    expected: BTreeMap<Bytes, (Cf, Bytes)>,
}

impl History {
    fn new(layout: Layout, recovery: Recovery) -> Self {
        // Thousands of starts would take minutes with real syncs.
        let home = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
        let mut history =
            History { engine: None, home, layout, recovery, expected: BTreeMap::new() };
        history.run(Step::Restart);
        history
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn open(&self, name: &str) -> Result<Rocks> {
        Rocks::open(
            &self.path(name),
            self.layout,
            &Config::default(),
            OpenMode::CreateIfMissing,
            self.recovery,
        )
    }

    fn engine(&self) -> &Rocks {
        self.engine.as_ref().unwrap()
    }

    fn put(&mut self, cf: Cf, durability: Durability) -> Bytes {
        let key = Bytes::from(format!("key{:04}", self.expected.len()));
        let value = Bytes::from(key.repeat(100));
        let mut batch = WriteBatch::new();
        batch.put(cf, key.clone(), value.clone());
        self.engine().write(&batch, durability).unwrap();
        self.expected.insert(key.clone(), (cf, value));
        key
    }

    fn compact(&self, name: &str) {
        let db = self.engine().db();
        db.compact_range_cf(db.cf_handle(name).unwrap(), None::<&[u8]>, None::<&[u8]>);
    }

    fn run(&mut self, step: Step) {
        let first_cf = self.layout.cfs()[0];
        match step {
            Step::Write => {
                for cf in [first_cf, Cf::Local].repeat(3) {
                    self.put(cf, Synced);
                }
            }
            Step::Flush => self.engine().flush().unwrap(),
            Step::FlushLocks => {
                let mut batch = WriteBatch::new();
                batch.delete(Cf::Lock, "lock");
                // A single file would move to the last level with its tombstone.
                for _ in 0..2 {
                    self.engine().write(&batch, Synced).unwrap();
                    self.compact(Cf::Lock.name());
                }
            }
            Step::Compact => self.compact(Cf::Default.name()),
            Step::Ingest => {
                // The file overlaps an older one, so that it gets a sequence number.
                let pair = (Bytes::from("key0000"), Bytes::from("ingested"));
                self.expected.insert(pair.0.clone(), (first_cf, pair.1.clone()));
                self.engine().ingest_sorted(first_cf, &[pair]).unwrap();
            }
            Step::Restart => {
                self.engine = None;
                self.engine = Some(self.open("live").unwrap());
            }
        }
    }

    /// Saves what a kill would leave behind.
    fn copy_to(&self, name: &str) {
        let db = self.engine().db();
        db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
        files::copy(&self.path("live"), &self.path(name));
    }

    /// Makes a damaged copy that has the MANIFEST of another copy, and no note about it, as after version 0.4.0.
    fn copy_unproved(&self, source: &str) {
        self.copy_to("damaged");
        let damaged = self.path("damaged");
        let manifest = &files::list(&damaged)["MANIFEST-*"][0];
        fs::copy(self.path(source).join(manifest), damaged.join(manifest)).unwrap();
        fs::remove_file(damaged.join("SYNCED-MANIFEST")).unwrap();
    }

    /// Opens the damaged copy, and returns whether it serves all values.
    fn check(&self, case: &str) -> bool {
        let before = data_files(&self.path("damaged"));
        let Ok(engine) = self.open("damaged") else {
            assert!(
                data_files(&self.path("damaged")).is_superset(&before),
                "{case}: files are gone"
            );
            return false;
        };
        let mut serves = true;
        for (key, (cf, value)) in &self.expected {
            match engine.get(*cf, key) {
                Ok(found) => assert!(found.as_ref() == Some(value), "{case}: {key:?} is lost"),
                Err(_) => serves = false,
            }
        }
        serves
    }
}

fn data_files(dir: &Path) -> BTreeSet<PathBuf> {
    let is_data = |file: &PathBuf| {
        file.extension().is_some_and(|it| it == "sst" || it == "blob" || it == "log")
    };
    files::files_below(dir).into_iter().filter(is_data).collect()
}

fn run_matrix(layout: Layout, recovery: Recovery, before: &[Step], endings: &[Step]) {
    let seed = std::env::var("SEED").map_or_else(|_| SystemClock.seed(), |it| it.parse().unwrap());
    let mut rng = Rng::new(seed);
    for &ending in endings {
        let mut history = History::new(layout, recovery);
        for &step in [Step::Restart].iter().chain(before) {
            history.run(Step::Write);
            history.copy_to("older");
            history.run(step);
        }
        history.run(Step::Write);
        history.run(ending);
        history.copy_to("killed");
        history.engine = None;
        for image in ["killed", "live"].map(|name| history.path(name)) {
            let damaged = history.path("damaged");
            files::copy(&image, &damaged);
            assert!(history.check("no damage"), "{ending:?}: an intact engine serves");
            assert!(!Unconfirmed::of(&damaged).is_set());
            for (kind, mut files) in files::list(&image) {
                // The WAL files have different roles, but one file of each other kind stands for the rest.
                if kind != "*.log" {
                    files = vec![rng.pick(&files).unwrap().clone()];
                }
                for (file, harm) in files.iter().flat_map(|file| Harm::ALL.map(|harm| (file, harm)))
                {
                    files::copy(&image, &damaged);
                    if harm.apply(&damaged.join(file), &history.path("older").join(file), &mut rng)
                    {
                        history.check(&format!(
                            "SEED={seed}: {harm:?} {} after {ending:?}",
                            file.display()
                        ));
                    }
                }
            }
        }
    }
}

#[test]
fn no_damage_to_the_kv_engine_hides_a_synced_write() {
    use Step::{Compact, Flush, FlushLocks, Ingest, Restart, Write};
    let endings = [Write, Flush, FlushLocks, Compact, Ingest, Restart];
    run_matrix(Layout::Kv, Recovery::PointInTime, &[Flush, FlushLocks], &endings);
}

#[test]
fn no_damage_to_the_raft_engine_hides_a_synced_write() {
    use Step::{Compact, Flush, Restart, Write};
    run_matrix(Layout::Raft, Recovery::Strict, &[Flush, Flush], &[Write, Flush, Compact, Restart]);
}

#[test]
fn no_damage_to_a_standalone_engine_hides_a_synced_write() {
    use Step::{Flush, FlushLocks, Ingest, Write};
    run_matrix(Layout::Kv, Recovery::Strict, &[Flush, FlushLocks], &[Write, Flush, Ingest]);
}

/// The system writes files back in any order, so a power cut may keep the newer WAL file and lose the end of the older.
#[test]
fn unsynced_writes_are_lost_only_from_the_end() {
    let mut history = History::new(Layout::Kv, Recovery::PointInTime);
    history.run(Step::Write);
    history.copy_to("damaged");
    let synced = history.expected.clone();
    history.put(Cf::Default, Unsynced);
    history.compact(Cf::Default.name());
    let later = history.put(Cf::Local, Unsynced);
    let newer = files::list(&history.path("live")).remove("*.log").unwrap().pop().unwrap();
    fs::copy(history.path("live").join(&newer), history.path("damaged").join(&newer)).unwrap();

    history.expected = synced;
    assert!(history.check("a power cut"), "the engine recovers by itself");
    assert_eq!(history.open("damaged").unwrap().get(Cf::Local, &later).unwrap(), None);
}

#[test]
fn the_kv_engine_opens_with_the_options_of_the_previous_version() {
    let mut history = History::new(Layout::Kv, Recovery::PointInTime);
    for step in [Step::Write, Step::FlushLocks, Step::Write] {
        history.run(step);
    }
    history.copy_to("damaged");
    let path = history.path("damaged");
    assert!(files::list(&path)["*.log"].len() > 1);
    let names = Cf::ALL.map(Cf::name);
    drop(DB::open_cf_for_read_only(&Options::default(), &path, names, false).unwrap());
    drop(DB::open_cf(&Options::default(), &path, names).unwrap());
    assert!(history.check("an upgrade after a downgrade"));
    assert!(history.check("one more start"));
    assert!(Unconfirmed::of(&path).is_set());
}

#[test]
fn a_missing_beginning_is_noticed_in_the_files_of_the_previous_version() {
    let mut history = History::new(Layout::Kv, Recovery::PointInTime);
    history.run(Step::Write);
    history.engine = None;
    let [live, older, damaged] = ["live", "older", "damaged"].map(|name| history.path(name));
    let db = DB::open_cf(&Options::default(), &live, Cf::ALL.map(Cf::name)).unwrap();
    files::copy(&live, &older);
    // The first flush makes a WAL file obsolete, and the second one does not.
    for written in [&[Cf::Default][..], &[Cf::Default, Cf::Local]] {
        for cf in written {
            db.put_cf(db.cf_handle(cf.name()).unwrap(), "key", "value").unwrap();
        }
        db.flush().unwrap();
    }
    db.put("last", "value").unwrap();
    drop(db);

    files::copy(&live, &damaged);
    assert!(history.check("no damage"));
    for (kind, harm) in [("*.log", Harm::Deleted), ("MANIFEST-*", Harm::Outdated)] {
        files::copy(&live, &damaged);
        let file = &files::list(&damaged)[kind][0];
        assert!(harm.apply(&damaged.join(file), &older.join(file), &mut Rng::new(1)));
        assert!(!history.check(kind), "{harm:?} {kind}");
    }
}

#[test]
fn a_gap_in_the_wal_of_the_previous_version_is_told_from_ingestions() {
    let mut history = History::new(Layout::Kv, Recovery::PointInTime);
    history.engine = None;
    let [live, sst, damaged] = ["live", "sst", "damaged"].map(|name| history.path(name));
    let options = Options::default();
    let db = DB::open_cf(&options, &live, Cf::ALL.map(Cf::name)).unwrap();
    let mut writer = rocksdb::SstFileWriter::create(&options);
    writer.open(&sst).unwrap();
    writer.put("key", "ingested").unwrap();
    writer.finish().unwrap();
    for ingestions in [2, 1, 0] {
        let mut batch = rocksdb::WriteBatch::default();
        batch.put_cf(db.cf_handle(Cf::Local.name()).unwrap(), "key", "value");
        batch.put("key", "value");
        db.write(batch).unwrap();
        (0..ingestions).for_each(|_| db.ingest_external_file(vec![&sst]).unwrap());
    }
    // RocksDB has synced the closed files for its flushes, although the synced position does not say so.
    let synced = 1_u64.to_le_bytes();
    drop(db);
    fs::write(live.join("SYNCED"), [&synced[..], &crc32fast::hash(&synced).to_le_bytes()].concat())
        .unwrap();

    files::copy(&live, &damaged);
    assert!(history.check("no damage"));
    let logs = &files::list(&live)["*.log"];
    assert_eq!(logs.len(), 3);
    for log in &logs[..2] {
        files::copy(&live, &damaged);
        fs::write(damaged.join(log), "").unwrap();
        assert!(!history.check("an emptied file"), "{log:?}");
    }
}

#[test]
fn a_power_cut_under_the_previous_version_loses_only_the_end_of_the_wal() {
    let mut history = History::new(Layout::Kv, Recovery::PointInTime);
    history.run(Step::Write);
    history.engine = None;
    let [live, damaged] = ["live", "damaged"].map(|name| history.path(name));
    let db = DB::open_cf(&Options::default(), &live, Cf::ALL.map(Cf::name)).unwrap();
    db.put("before", "value").unwrap();
    files::copy(&live, &damaged);
    db.put("lost", "value").unwrap();
    db.flush().unwrap();
    db.put("after", "value").unwrap();
    let newer = files::list(&live).remove("*.log").unwrap().pop().unwrap();
    fs::copy(live.join(&newer), damaged.join(&newer)).unwrap();

    assert!(history.check("a power cut"), "the engine recovers by itself");
    let engine = history.open("damaged").unwrap();
    let exists = |key: &str| engine.get(Cf::Default, key.as_bytes()).unwrap().is_some();
    assert_eq!(["before", "lost", "after"].map(exists), [true, false, false]);
}

#[test]
fn an_ingestion_that_an_unproved_manifest_has_lost_is_noticed() {
    let mut history = History::new(Layout::Kv, Recovery::PointInTime);
    history.run(Step::Write);
    history.run(Step::Flush);
    history.copy_to("older");
    history.run(Step::Ingest);
    let damaged = history.path("damaged");
    for (source, is_noticed) in [("live", false), ("older", true)] {
        history.copy_unproved(source);
        for _start in 0..2 {
            drop(history.open("damaged").unwrap());
            assert_eq!(Unconfirmed::of(&damaged).has_unknown_tables(), is_noticed);
        }
    }
}

#[test]
fn a_gap_between_recycled_files_is_noticed_without_a_proof() {
    use Step::{Flush, FlushLocks, Write};
    let mut history = History::new(Layout::Kv, Recovery::Strict);
    history.run(Write);
    history.copy_to("older");
    for step in [FlushLocks, Write, Flush, Write] {
        history.run(step);
    }
    for (source, serves) in [("live", true), ("older", false)] {
        history.copy_unproved(source);
        assert_eq!(history.check(source), serves);
    }
}

#[test]
fn a_tool_does_not_read_an_engine_that_has_lost_synced_writes() {
    let home = TempDir::new().unwrap();
    let config = Config::default();
    let engines = Engines::open(home.path(), &config, OpenMode::CreateIfMissing).unwrap();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Default, "key", "value");
    engines.kv.write(&batch, Synced).unwrap();
    drop(engines);

    fs::write(home.path().join(&files::list(home.path())["kv/*.log"][0]), "").unwrap();
    assert!(Engines::open_read_only(home.path(), &config).is_err_and(|error| error.is_corrupt()));
}
