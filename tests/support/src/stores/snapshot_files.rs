//! The transfer of snapshot files between stores, and their corruption.

use std::fs;
use std::path::{Path, PathBuf};

use prost::Message as _;
use proto::RegionId;
use proto::raft_serverpb::{RaftMessage, RaftSnapshotData};
use raftstore::snapshot::{Error, Incoming, Outgoing, Result, SnapKey, SnapManager};
use util::Rng;

use super::cluster::SimulatedCluster;

/// The size of a chunk. It is so small that even a small snapshot has several chunks.
const CHUNK_BYTES: usize = 64;

/// The corruption of the files of one snapshot during the transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Corruption {
    /// No corruption.
    None,
    /// One bit of one chunk changes.
    Flipped(u64),
    /// Only this number of chunks arrive.
    CutOff(u64),
    /// All files arrive, but the sender does not receive the confirmation.
    Unreported,
}

impl Corruption {
    /// Returns a random corruption with this probability.
    pub(crate) fn draw(rng: &mut Rng, percent: u64) -> Self {
        let is_corrupted = rng.chance(percent, 100);
        let kind = rng.below(3);
        let number = rng.next_u64();
        match (is_corrupted, kind) {
            (false, _) => Corruption::None,
            (true, 0) => Corruption::Flipped(number),
            (true, 1) => Corruption::CutOff(number % 8),
            (true, _) => Corruption::Unreported,
        }
    }
}

/// Returns the snapshot in a message, if there is one.
pub fn of(message: &RaftMessage) -> Option<(SnapKey, RaftSnapshotData)> {
    let snapshot = message.message.as_ref()?.snapshot.as_ref()?;
    let data = RaftSnapshotData::decode(snapshot.data.clone()).ok()?;
    Some((SnapKey::of(snapshot, RegionId::new(message.region_id)), data))
}

/// Changes one bit of a file in `directory` that is waiting to be sent. Returns whether there was one.
pub(crate) fn corrupt_built_file(directory: &Path, which: u64, idx: u64) -> bool {
    let mut files = files(directory);
    files.retain(|path| {
        name(path).starts_with("gen_") && path.extension().is_some_and(|ending| ending == "sst")
    });
    files.get(index(which, files.len())).is_some_and(|path| flip_a_bit(path, idx))
}

/// Returns the complete data files in `directory` that came from other stores, each with its region.
pub(crate) fn received_files(directory: &Path) -> Vec<(u64, PathBuf)> {
    let of_region = |path: PathBuf| {
        let name = name(&path);
        let numbers = name.strip_suffix(".sst")?.strip_prefix("rev_")?;
        Some((numbers.split('_').next()?.parse().ok()?, path))
    };
    files(directory).into_iter().filter_map(of_region).collect()
}

/// Returns all files in `directory`, in the order of their names.
pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    let mut files: Vec<PathBuf> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    files.sort();
    files
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Changes one bit of a file. Returns whether the file exists and is not empty.
pub fn flip_a_bit(path: &Path, idx: u64) -> bool {
    let Ok(mut bytes) = fs::read(path) else { return false };
    let length = bytes.len();
    let Some(byte) = bytes.get_mut(index(idx >> 3, length)) else { return false };
    *byte ^= 1 << (idx % 8);
    fs::write(path, bytes).is_ok()
}

fn index(number: u64, length: usize) -> usize {
    usize::try_from(number % (length as u64).max(1)).expect("smaller than a length")
}

/// Transfers the files. An error means that they are incomplete, which the receiver must notice.
pub(crate) fn transfer_files(
    (from, to): (&SnapManager, &SnapManager),
    key: SnapKey,
    data: &RaftSnapshotData,
    corruption: Corruption,
) -> Result<()> {
    let Some(mut incoming) = Incoming::open(to, key, data)? else { return Ok(()) };
    let chunks: Vec<_> = Outgoing::open(from, key, data, CHUNK_BYTES)?.collect::<Result<_>>()?;
    for (number, chunk) in (0..).zip(&chunks) {
        match corruption {
            Corruption::CutOff(count) if count == number => {
                return Err(Error::Invalid("the connection was cut".to_owned()));
            }
            Corruption::Flipped(idx) if idx % chunks.len() as u64 == number => {
                let mut bytes = chunk.to_vec();
                let bit = (idx >> 16) % (bytes.len() as u64 * 8);
                bytes[usize::try_from(bit / 8).expect("a chunk is small")] ^= 1 << (bit % 8);
                incoming.push(&bytes)?;
            }
            Corruption::None
            | Corruption::Flipped(_)
            | Corruption::CutOff(_)
            | Corruption::Unreported => {
                incoming.push(chunk)?;
            }
        }
    }
    incoming.finish()
}

impl SimulatedCluster {
    /// Transfers a part of the files, and crashes the receiver. Returns whether the transfer could begin.
    pub(super) fn crash_receiver(
        &mut self,
        (from, to): (u64, u64),
        key: SnapKey,
        data: &RaftSnapshotData,
    ) -> bool {
        let count = index(self.rng.next_u64(), 8);
        let Some((source, target)) = self.running(from).zip(self.running(to)) else { return false };
        let Ok(chunks) = Outgoing::open(&source.snapshots, key, data, CHUNK_BYTES) else {
            return false;
        };
        let Ok(Some(mut incoming)) = Incoming::open(&target.snapshots, key, data) else {
            return false;
        };
        if chunks.take(count).try_for_each(|chunk| incoming.push(&chunk?)).is_err() {
            return false;
        }
        let directory = target.snapshots.dir().to_owned();
        self.counts.crashed_receivers += 1;
        self.crash(to);
        // The receiver deletes its files when it is dropped. After a crash they are still there.
        let read = |path: PathBuf| Some((fs::read(&path).ok()?, path));
        let left: Vec<_> = files(&directory).into_iter().filter_map(read).collect();
        drop(incoming);
        for (bytes, path) in left {
            fs::write(path, bytes).expect("the directory of a store is writable");
        }
        true
    }
}
