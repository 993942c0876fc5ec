//! Tests with real files, in temporary directories.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use engine::{Cf, Durability, Engine, KeyRange, Layout, MemoryEngine, WriteBatch};
use proto::RegionId;
use proto::metapb::Region;
use proto::raft_serverpb::RaftSnapshotData;
use slog::{Discard, Logger, o};
use tempfile::TempDir;

use super::{Limits, SnapKey, SnapManager, build};

mod corruption;
mod course;
mod limits;
mod retry;
mod round_trip;

const KEY: SnapKey = SnapKey { region: RegionId::new(7), term: 6, index: 120 };

const ROOMY: Limits = Limits {
    space_bytes: 1 << 30,
    builds: 4,
    sends: 4,
    receives: 4,
    age: Duration::from_secs(100),
};

/// The keys and values of all column families for data.
type Pairs = BTreeMap<(Cf, Vec<u8>), Vec<u8>>;

fn log() -> Logger {
    Logger::root(Discard, o!())
}

fn manager(dir: &Path) -> SnapManager {
    SnapManager::open(dir, ROOMY, log()).unwrap()
}

fn region(start: &[u8], end: &[u8]) -> Region {
    let start_key = start.to_vec().into();
    let end_key = end.to_vec().into();
    Region { id: KEY.region.get(), start_key, end_key, ..Region::default() }
}

fn pairs(entries: &[(Cf, &str, &str)]) -> Pairs {
    let owned = |&(cf, key, value): &(Cf, &str, &str)| ((cf, key.into()), value.into());
    entries.iter().map(owned).collect()
}

fn fill(engine: &dyn Engine, pairs: &Pairs) {
    let mut batch = WriteBatch::new();
    for ((cf, key), value) in pairs {
        batch.put(*cf, key.clone(), value.clone());
    }
    engine.write(&batch, Durability::Synced).unwrap();
}

fn engine_with(pairs: &Pairs) -> MemoryEngine {
    let engine = MemoryEngine::new(Layout::Kv);
    fill(&engine, pairs);
    engine
}

/// Returns all data of an engine.
fn content(engine: &dyn Engine) -> Pairs {
    let snapshot = engine.snapshot().unwrap();
    let mut pairs = Pairs::new();
    for cf in Cf::DATA {
        let mut cursor = snapshot.cursor(cf, KeyRange::ALL).unwrap();
        let mut more = cursor.seek_to_first().unwrap();
        while more {
            pairs.insert((cf, cursor.key().to_vec()), cursor.value().to_vec());
            more = cursor.next().unwrap();
        }
    }
    pairs
}

/// Returns the content of a directory, by file name.
fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let entry = |entry: std::io::Result<std::fs::DirEntry>| {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        (name, std::fs::read(path).unwrap())
    };
    std::fs::read_dir(dir).unwrap().map(entry).collect()
}

fn names(dir: &Path) -> Vec<String> {
    files(dir).into_keys().collect()
}

/// Fills a directory with exactly these files.
fn lay_out(dir: &Path, files: &BTreeMap<String, Vec<u8>>) {
    for name in names(dir) {
        std::fs::remove_file(dir.join(name)).unwrap();
    }
    for (name, content) in files {
        std::fs::write(dir.join(name), content).unwrap();
    }
}

/// A store with a built snapshot, and the directory of another store.
struct Pair {
    pairs: Pairs,
    engine: MemoryEngine,
    sender: SnapManager,
    receiver: SnapManager,
    data: RaftSnapshotData,
    _dir: TempDir,
}

impl Pair {
    /// Two column families have keys, and one has none.
    fn new() -> Self {
        let few = [(Cf::Default, "a", "one"), (Cf::Default, "b", ""), (Cf::Write, "c", "three")];
        Self::with(pairs(&few))
    }

    fn with(pairs: Pairs) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let engine = engine_with(&pairs);
        let sender = manager(&dir.path().join("sender"));
        let receiver = manager(&dir.path().join("receiver"));
        let data = build_all(&engine, &sender);
        Pair { pairs, engine, sender, receiver, data, _dir: dir }
    }

    /// Returns all bytes that are sent to the other store.
    fn stream(&self) -> Vec<u8> {
        let chunks = super::Outgoing::open(&self.sender, KEY, &self.data, 5).unwrap();
        chunks.flat_map(|chunk| chunk.unwrap()).collect()
    }
}

fn build_all(engine: &dyn Engine, manager: &SnapManager) -> RaftSnapshotData {
    let snapshot = engine.snapshot().unwrap();
    build(&*snapshot, engine, &region(b"", b""), KEY, manager).unwrap()
}
