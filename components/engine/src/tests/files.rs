//! The [matrix of files](test_support::files) on one engine: it has every synced write, or it reports an error.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rocksdb::WaitForCompactOptions;
use tempfile::TempDir;
use test_support::files::{self, Harm};
use util::Rng;
use util::clock::{Clock as _, SystemClock};

use crate::Durability::{Synced, Unsynced};
use crate::{
    Cf, Config, Durability, Engine, Engines, Layout, OpenMode, Recovery, Result, Rocks, WriteBatch,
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
/// After a flush or a restart, that end is all of the older file.
#[test]
fn unsynced_writes_are_lost_only_from_the_end() {
    for last_synced in [Step::Write, Step::Flush, Step::FlushLocks, Step::Ingest, Step::Restart] {
        let mut history = History::new(Layout::Kv, Recovery::PointInTime);
        history.run(Step::Write);
        history.run(last_synced);
        history.copy_to("damaged");
        let synced = history.expected.clone();
        history.put(Cf::Default, Unsynced);
        history.compact(Cf::Default.name());
        let later = history.put(Cf::Local, Unsynced);
        let newer = files::list(&history.path("live")).remove("*.log").unwrap().pop().unwrap();
        fs::copy(history.path("live").join(&newer), history.path("damaged").join(&newer)).unwrap();

        history.expected = synced;
        assert!(history.check("a power cut"), "{last_synced:?}: the engine recovers by itself");
        assert_eq!(history.open("damaged").unwrap().get(Cf::Local, &later).unwrap(), None);
    }
}

#[test]
fn an_interrupted_start_is_no_damage() {
    for recovery in [Recovery::PointInTime, Recovery::Strict] {
        let mut history = History::new(Layout::Kv, recovery);
        for step in [Step::Write, Step::FlushLocks, Step::Ingest, Step::Write] {
            history.run(step);
        }
        history.copy_to("damaged");
        let damaged = history.path("damaged");
        let note = fs::read(damaged.join("SYNCED-MANIFEST")).unwrap();
        for _ in 0..3 {
            // RocksDB has begun a new MANIFEST, but the note is the old one, and an interrupted flush has left a file.
            fs::write(damaged.join("SYNCED-MANIFEST"), &note).unwrap();
            fs::write(damaged.join("000900.sst"), "unfinished").unwrap();
            assert!(history.check("an interrupted start"));
        }
    }
}

#[test]
fn unfinished_work_of_the_last_release_is_rejected_and_left_untouched() {
    let content = |home: &Path| -> BTreeMap<_, _> {
        files::files_below(home).into_iter().map(|it| (it.clone(), fs::read(it).unwrap())).collect()
    };
    for name in ["kv/DAMAGED/leaving", "kv/DAMAGED/verified", "forgotten"] {
        let home = TempDir::new().unwrap();
        let open = || Engines::open(home.path(), &Config::default(), OpenMode::CreateIfMissing);
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, "key", "value");
        open().unwrap().kv.write(&batch, Synced).unwrap();
        let file = home.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "").unwrap();

        let before = content(home.path());
        let error = open().err().unwrap();
        assert!(!error.is_corrupt() && error.to_string().contains("run 0.6.0"), "{name}: {error}");
        assert!(content(home.path()) == before, "{name}");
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
