//! The manifest: what a backup contains.
//!
//! ```text
//!   tinykv-backup 3 5d3ab2c9                       version of the format, CRC-32 of the version and of the rest
//!   { "cluster": ..., "timestamp": ... }           JSON
//! ```
//!
//! The first line has this form in all versions. So an older binary can tell a newer manifest from a corrupt one.

use std::ops::Not;

use bytes::Bytes;
use crc32fast::Hasher;
use proto::region::is_before_end;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tinykv_client::KeyRange;

/// The version of the format.
pub const VERSION: u32 = 3;

/// The version in the first line of a checkpoint, so that it is never mistaken for a manifest.
const VERSION_BEGUN: u32 = 0;

/// What a backup contains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The generation of the last `recover` before the backup, or zero.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<u64>,
    /// The cluster's count of range deletes before the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range_deletes: Option<u64>,
    /// The id of the cluster that the data comes from.
    pub cluster: u64,
    /// The timestamp at which the transactional keys were read.
    pub timestamp: u64,
    /// The base of an incremental backup, or `None` for a full one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Base>,
    /// The data files, in key order.
    pub files: Vec<DataFile>,
}

/// The state of a backup that is not complete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// The manifest, with the files so far.
    pub(crate) manifest: Manifest,
    /// The pairs of region boundaries whose keys are in these files, in any order. An empty end is the end of the key
    /// space.
    pub(crate) done: Vec<(Key, Key)>,
    /// The run that writes the backup: a timestamp that no other run has.
    pub(crate) owner: u64,
    /// Whether the backup reads at a past timestamp that the user has chosen.
    pub(crate) is_past: bool,
}

impl Checkpoint {
    /// Returns the text, which has the form of a manifest.
    pub(crate) fn to_text(&self) -> String {
        to_text(VERSION_BEGUN, self)
    }

    /// Reads the text, if it is complete.
    pub(crate) fn from_text(text: impl AsRef<[u8]>) -> Option<Self> {
        let (line, rest) = str::from_utf8(text.as_ref()).ok()?.split_once('\n')?;
        let is_intact = line == first_line(VERSION_BEGUN, rest);
        if is_intact { serde_json::from_str(rest).ok() } else { None }
    }

    /// Returns the parts of the ranges that are not backed up yet.
    pub(crate) fn left(&self, ranges: Vec<(Bytes, Bytes)>) -> Vec<(Bytes, Bytes)> {
        let mut left = ranges;
        for (Key(start), Key(end)) in &self.done {
            let without = |range: (Bytes, Bytes)| without(range, (start, end));
            left = left.into_iter().flat_map(without).collect();
        }
        left
    }
}

/// Subtracts a range from another one. Empty ends are the end of the key space.
fn without((start, end): (Bytes, Bytes), (from, to): (&Bytes, &Bytes)) -> Vec<(Bytes, Bytes)> {
    if !is_before_end(from, &end) || !is_before_end(&start, to) {
        return vec![(start, end)];
    }
    let mut left = Vec::new();
    if start < *from {
        left.push((start, from.clone()));
    }
    if !to.is_empty() && is_before_end(to, &end) {
        left.push((to.clone(), end));
    }
    left
}

/// The base of an incremental backup: the backup before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// The name of its directory at that time. The directory may have another name now.
    #[serde(rename = "folder")]
    pub directory: String,
    /// Its timestamp. The incremental backup contains the later changes.
    pub timestamp: u64,
    /// Its id, see [`Manifest::id`].
    pub id: String,
}

/// A data file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFile {
    /// The number in the name of the file.
    pub number: u32,
    /// The first key.
    pub first: Key,
    /// The last key.
    pub last: Key,
    /// The number of keys.
    pub pairs: u64,
    /// The size of the file.
    pub bytes: u64,
    /// The CRC-32 of the file.
    pub checksum: u32,
    /// Whether the keys of this file are deleted. Their values are empty.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_deleted: bool,
    /// Whether the keys of this file are raw.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_raw: bool,
}

impl DataFile {
    /// Returns the name of the file.
    pub fn name(&self) -> String {
        Self::name_of(self.number)
    }

    /// Returns whether the file may have keys of a range.
    pub(crate) fn overlaps(&self, range: &KeyRange) -> bool {
        self.last.0 >= range.start && is_before_end(&self.first.0, &range.end)
    }

    pub(crate) fn name_of(number: u32) -> String {
        format!("{number:06}.data")
    }

    /// Returns whether a data file has this name.
    pub(crate) fn is_name(name: &str) -> bool {
        let number = name.strip_suffix(".data").and_then(|number| number.parse().ok());
        number.is_some_and(|number| Self::name_of(number) == name)
    }
}

/// A key, which JSON contains as hexadecimal digits.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub Bytes);

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let digits = self.0.iter().map(|byte| format!("{byte:02x}"));
        serializer.serialize_str(&digits.collect::<String>())
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let byte = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let bytes: Option<Vec<u8>> = text.as_bytes().chunks(2).map(byte).collect();
        let bytes = bytes.ok_or_else(|| de::Error::custom("a key is not hexadecimal"))?;
        Ok(Key(bytes.into()))
    }
}

/// Why a manifest cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// It is corrupt.
    Corrupt,
    /// It has this format version, which is older or newer.
    OtherFormat(u32),
}

impl Manifest {
    /// Returns the number of keys with a value.
    pub fn pairs(&self) -> u64 {
        self.files.iter().filter(|file| !file.is_deleted).map(|file| file.pairs).sum()
    }

    /// Returns how many of the keys are raw.
    pub fn raw_pairs(&self) -> u64 {
        self.files.iter().filter(|file| file.is_raw).map(|file| file.pairs).sum()
    }

    /// Returns the number of keys that were deleted since the backup before.
    pub fn deleted(&self) -> u64 {
        self.files.iter().filter(|file| file.is_deleted).map(|file| file.pairs).sum()
    }

    /// Returns the size of all data files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Returns a unique id, even among backups with the same timestamp. It contains a checksum of
    /// the manifest, and so of all files.
    pub fn id(&self) -> String {
        let checksum = crc32fast::hash(self.to_text().as_bytes());
        format!("{}-{}-{checksum:08x}", self.cluster, self.timestamp)
    }

    /// Returns the text of the manifest.
    pub fn to_text(&self) -> String {
        to_text(VERSION, self)
    }

    /// Reads the text of a manifest.
    pub fn from_text(text: &str) -> Result<Self, Unreadable> {
        let (line, rest) = text.split_once('\n').ok_or(Unreadable::Corrupt)?;
        let version = line.split(' ').nth(1).and_then(|version| version.parse().ok());
        let version: u32 = version.ok_or(Unreadable::Corrupt)?;
        // Comparing the text instead of the numbers also finds a corrupt digit that has the same value.
        if line != first_line(version, rest) || version == VERSION_BEGUN {
            return Err(Unreadable::Corrupt);
        }
        if version != VERSION {
            return Err(Unreadable::OtherFormat(version));
        }
        serde_json::from_str(rest).map_err(|_| Unreadable::Corrupt)
    }
}

fn to_text(version: u32, content: &impl Serialize) -> String {
    let json = serde_json::to_string_pretty(content).expect("numbers and strings always serialize");
    format!("{}\n{json}\n", first_line(version, &format!("{json}\n")))
}

fn first_line(version: u32, rest: &str) -> String {
    let mut checksum = Hasher::new();
    checksum.update(&version.to_le_bytes());
    checksum.update(rest.as_bytes());
    format!("tinykv-backup {version} {:08x}", checksum.finalize())
}

/// Returns the text of a manifest in a later version of the format.
#[cfg(test)]
pub(crate) fn with_newer_version(rest: &str) -> String {
    format!("{}\n{rest}", first_line(VERSION + 1, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_subtracts_finished_ranges() {
        let range = |text: &'static str| {
            let (start, end) = text.split_once('-').unwrap();
            (Bytes::from(start), Bytes::from(end))
        };
        let cases: [(&[&str], &[&str], &[&str]); 6] = [
            (&["-"], &[], &["-"]),
            (&["-"], &["-"], &[]),
            (&["-f", "f-"], &["f-"], &["-f"]),
            // The regions were split since.
            (&["-c", "c-f", "f-m", "m-"], &["-f", "m-p"], &["f-m", "p-"]),
            // The finished ranges and the regions have different boundaries.
            (&["-k", "k-"], &["d-f", "h-m"], &["-d", "f-h", "m-"]),
            (&["a-b"], &["b-c", "-a"], &["a-b"]),
        ];
        let manifest = Manifest::default();
        for (ranges, done, left) in cases {
            let ranges: Vec<_> = ranges.iter().copied().map(range).collect();
            let done = done.iter().copied().map(range);
            let done = done.map(|(start, end)| (Key(start), Key(end))).collect();
            let checkpoint =
                Checkpoint { manifest: manifest.clone(), done, ..Checkpoint::default() };
            let text = checkpoint.to_text();
            assert_eq!(Checkpoint::from_text(&text).as_ref(), Some(&checkpoint));
            assert_eq!(Checkpoint::from_text(&text[..text.len() - 1]), None);
            assert_eq!(
                Manifest::from_text(&text),
                Err(Unreadable::Corrupt),
                "a checkpoint must not parse as a manifest"
            );
            let left: Vec<_> = left.iter().copied().map(range).collect();
            assert_eq!(checkpoint.left(ranges), left);
        }
    }
}
