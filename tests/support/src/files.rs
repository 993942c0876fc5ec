//! The matrix of files: every kind of file that a server keeps, and every kind of damage to it.
//!
//! [`list`] fails on a file that is not in its table, so a new kind of file cannot stay untested.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use util_core::Rng;

/// How a file is divided into records.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Format {
    /// RocksDB's WAL and MANIFEST.
    RocksLog,
    /// etcd's WAL, in which each record follows its length.
    EtcdLog,
    /// The file is taken as a sequence of pages.
    Pages,
}

/// The names of files, with `*` for the part that varies.
const KINDS: &[(&str, Format)] = &[
    // An engine.
    ("*.log", Format::RocksLog),
    ("MANIFEST-*", Format::RocksLog),
    ("*.sst", Format::Pages),
    ("*.blob", Format::Pages),
    ("CURRENT", Format::Pages),
    ("ENGINE", Format::Pages),
    ("IDENTITY", Format::Pages),
    ("LOCK", Format::Pages),
    ("LOG*", Format::Pages),
    ("OPTIONS-*", Format::Pages),
    ("PROBE", Format::Pages),
    ("SYNCED", Format::Pages),
    ("SYNCED-MANIFEST", Format::Pages),
    // A store or a scheduler.
    ("starts", Format::Pages),
    ("RESERVE", Format::Pages),
    ("*.meta", Format::Pages),
    ("*.tmp", Format::Pages),
    // etcd.
    ("*.wal", Format::EtcdLog),
    ("*.snap", Format::Pages),
    ("db", Format::Pages),
    ("peers", Format::Pages),
    ("identity", Format::Pages),
    ("creation", Format::Pages),
];

const PAGE_BYTES: usize = 4096;
const ROCKS_BLOCK_BYTES: usize = 32 << 10;

/// All formats keep the length of a record within its first bytes.
const HEADER_BYTES: usize = 7;

/// What happens to a file.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Harm {
    /// The file is gone.
    Deleted,
    /// The file has no content.
    Emptied,
    /// The file ends after a whole record.
    TruncatedAtRecord,
    /// The file ends in the middle of a record.
    TruncatedInRecord,
    /// A bit flips in the header of a record, mostly in its length.
    FlippedHeader,
    /// A bit flips after the header of a record.
    FlippedPayload,
    /// The file has the content that it had earlier.
    Outdated,
}

impl Harm {
    /// All kinds.
    pub const ALL: [Harm; 7] = [
        Harm::Deleted,
        Harm::Emptied,
        Harm::TruncatedAtRecord,
        Harm::TruncatedInRecord,
        Harm::FlippedHeader,
        Harm::FlippedPayload,
        Harm::Outdated,
    ];

    /// Damages a file, of which `older` may be an earlier copy. Returns whether that has changed anything.
    pub fn apply(self, file: &Path, older: &Path, rng: &mut Rng) -> bool {
        let whole = fs::read(file).expect("the file exists");
        let format = kind_of(file).1;
        let bounds = record_bounds(&whole, format);
        // The last record is the hardest case, because a crash may also leave it incomplete.
        let last = bounds.len() - 2;
        let index = if rng.chance(1, 2) { last } else { below(rng, last + 1) };
        let start = bounds[index];
        let length = bounds[index + 1] - start;
        let header = HEADER_BYTES.min(length / 2);
        let bit = 1 << rng.below(8);
        let mut content = whole.clone();
        match self {
            Harm::Deleted => return fs::remove_file(file).is_ok(),
            Harm::Outdated => content = fs::read(older).unwrap_or(content),
            _ if whole.is_empty() => {}
            Harm::Emptied => content.clear(),
            Harm::TruncatedAtRecord => content.truncate(start),
            Harm::TruncatedInRecord => content.truncate(start + 1 + below(rng, length - 1)),
            Harm::FlippedHeader if format == Format::RocksLog && length > HEADER_BYTES => {
                // The length and the type follow the checksum.
                content[start + 4 + below(rng, 3)] ^= bit;
            }
            Harm::FlippedHeader => content[start + below(rng, header)] ^= bit,
            Harm::FlippedPayload => content[start + header + below(rng, length - header)] ^= bit,
        }
        fs::write(file, &content).expect("the file can be written");
        content != whole
    }
}

fn below(rng: &mut Rng, limit: usize) -> usize {
    usize::try_from(rng.below(limit.max(1) as u64)).expect("it is below a usize")
}

/// Returns the offsets at which the records begin, and the end of the last one. Preallocated space is left out.
fn record_bounds(content: &[u8], format: Format) -> Vec<usize> {
    let zeros = content.rchunks(PAGE_BYTES).take_while(|page| **page == [0; PAGE_BYTES]).count();
    let used = &content[..content.len() - zeros * PAGE_BYTES];
    let end = used.iter().rposition(|byte| *byte != 0).map_or(1, |last| last + 1);
    let mut bounds = vec![0];
    let mut at = 0;
    while at < end {
        let byte = |index: usize| usize::from(content.get(at + index).copied().unwrap_or(0));
        let left_in_block = ROCKS_BLOCK_BYTES - at % ROCKS_BLOCK_BYTES;
        at += match format {
            Format::RocksLog if left_in_block < HEADER_BYTES || byte(6) == 0 => left_in_block,
            // The header in a recycled file also has the number of the file.
            Format::RocksLog if (5..=8).contains(&byte(6)) => {
                HEADER_BYTES + 4 + byte(4) + (byte(5) << 8)
            }
            Format::RocksLog => HEADER_BYTES + byte(4) + (byte(5) << 8),
            Format::EtcdLog => 8 + (byte(0) + (byte(1) << 8)).next_multiple_of(8),
            Format::Pages => PAGE_BYTES,
        };
        bounds.push(at.min(content.len()));
    }
    bounds
}

fn kind_of(file: &Path) -> (&'static str, Format) {
    let name = file.file_name().expect("a file has a name").to_string_lossy();
    let kind = KINDS.iter().find(|(pattern, _)| matches(&name, pattern));
    *kind.unwrap_or_else(|| panic!("the matrix of files has no row for {}", file.display()))
}

fn matches(name: &str, pattern: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    }
}

/// Returns the files of one kind. Unlike [`list`], this also works for a running server, which has temporary files.
pub fn of_kind(directory: &Path, kind: &str) -> Vec<PathBuf> {
    let pattern = directory.join(kind);
    let mut files = files_below(directory);
    files.retain(|file| matches(&file.to_string_lossy(), &pattern.to_string_lossy()));
    files
}

/// Returns the relative paths of the files below a directory, by their kinds, such as `kv/*.log`.
pub fn list(directory: &Path) -> BTreeMap<String, Vec<PathBuf>> {
    let mut kinds: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
    for file in files_below(directory) {
        let file = file.strip_prefix(directory).expect("it is below").to_owned();
        let kind = file.with_file_name(kind_of(&file).0);
        kinds.entry(kind.display().to_string()).or_default().push(file);
    }
    kinds
}

/// Returns all regular files below a directory, in the order of their paths.
pub fn files_below(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else {
        return Vec::from_iter(path.is_file().then(|| path.to_owned()));
    };
    let mut files: Vec<_> =
        entries.flatten().flat_map(|entry| files_below(&entry.path())).collect();
    files.sort();
    files
}

/// Replaces a directory by a copy of another one, to which nobody writes meanwhile.
pub fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    for file in files_below(from) {
        let target = to.join(file.strip_prefix(from).expect("it is below"));
        let parent = target.parent().expect("it is in a directory");
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(parent)
            .expect("it can be created");
        fs::copy(file, target).expect("the file can be copied");
    }
}
