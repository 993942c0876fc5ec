//! The list of a snapshot's files, with their sizes and checksums. The sender announces the list before the
//! files, and the receiver checks the files against it.
//!
//! On disk, the list is an encoded [`SnapshotMeta`] with its CRC-32, little-endian, at the end. A snapshot is
//! complete when its list and all listed files exist.

use std::path::Path;

use engine::Cf;
use prost::Message as _;
use proto::metapb::Region;
use proto::raft_serverpb::{RaftSnapshotData, SnapshotCfFile, SnapshotMeta};

use super::error::{Error, Result};
use super::key::SnapKey;

/// The file of a column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileMeta {
    /// The column family.
    pub cf: Cf,
    /// The size in bytes. An empty column family has the size zero, and no file.
    pub size: u64,
    /// The CRC-32 of the content.
    pub checksum: u32,
}

impl FileMeta {
    /// The entry of a column family without keys.
    pub(super) const fn empty(cf: Cf) -> Self {
        FileMeta { cf, size: 0, checksum: 0 }
    }

    /// Compares a file with the list.
    pub(super) fn check(&self, path: &Path, size: u64, checksum: u32) -> Result<()> {
        if size != self.size {
            let why = format!("it has {size} bytes instead of {}", self.size);
            return Err(Error::corrupt(path, why));
        }
        if checksum != self.checksum {
            let why = format!("its checksum is {checksum:08x} instead of {:08x}", self.checksum);
            return Err(Error::corrupt(path, why));
        }
        Ok(())
    }
}

/// The files of a snapshot, in the order in which they are sent.
///
/// - Each column family is listed at most once, and only those with clients' data.
/// - The total size fits into a `u64`.
/// - An empty column family has the checksum of an empty file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    files: Vec<FileMeta>,
    bytes: u64,
}

impl Manifest {
    /// Creates a list, if the files satisfy these rules.
    pub(super) fn new(files: Vec<FileMeta>) -> Result<Self> {
        let mut bytes = 0_u64;
        for (index, file) in files.iter().enumerate() {
            let listed = |other: &FileMeta| other.cf == file.cf;
            if !Cf::DATA.contains(&file.cf) || files[..index].iter().any(listed) {
                return Err(invalid(format!("the column family {} is out of place", file.cf)));
            }
            if file.size == 0 && file.checksum != 0 {
                return Err(invalid(format!("the empty column family {} has a checksum", file.cf)));
            }
            bytes = bytes.checked_add(file.size).ok_or_else(|| invalid("sizes that overflow"))?;
        }
        Ok(Manifest { files, bytes })
    }

    /// Checks the announcement of another store. Every allocation, file name and write for the snapshot
    /// depends only on the returned list.
    pub fn announced(key: SnapKey, data: &RaftSnapshotData) -> Result<Self> {
        match &data.region {
            None => return Err(invalid("no region")),
            Some(region) if region.region_id() != key.region => {
                return Err(invalid(format!("region {} instead of {}", region.id, key.region)));
            }
            Some(_) => {}
        }
        if !data.data.is_empty() {
            return Err(invalid("inline key-value pairs in addition to files"));
        }
        let manifest = Self::parse(data.meta.as_ref().ok_or_else(|| invalid("no list of files"))?)?;
        if manifest.bytes != data.file_size {
            let bytes = manifest.bytes;
            return Err(invalid(format!("{bytes} bytes in files, {} in all", data.file_size)));
        }
        Ok(manifest)
    }

    /// Returns the data of Raft's snapshot message.
    pub fn announce(&self, region: &Region) -> RaftSnapshotData {
        RaftSnapshotData {
            region: Some(region.clone()),
            file_size: self.bytes,
            meta: Some(self.to_message()),
            ..RaftSnapshotData::default()
        }
    }

    /// Returns all files, including the empty ones.
    pub fn files(&self) -> &[FileMeta] {
        &self.files
    }

    /// Returns the total size of all files.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the content of the list's file.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut content = self.to_message().encode_to_vec();
        content.extend(crc32fast::hash(&content).to_le_bytes());
        content
    }

    /// Reads the content of the list's file.
    pub(super) fn decode(path: &Path, content: &[u8]) -> Result<Self> {
        let Some((message, &checksum)) = content.split_last_chunk() else {
            return Err(Error::corrupt(path, "it is cut short"));
        };
        if crc32fast::hash(message) != u32::from_le_bytes(checksum) {
            return Err(Error::corrupt(path, "its checksum does not match"));
        }
        let message = SnapshotMeta::decode(message).map_err(|error| {
            Error::corrupt(path, format!("it is not a valid manifest: {error}"))
        })?;
        Self::parse(&message).map_err(|error| Error::corrupt(path, error.to_string()))
    }

    /// Returns the list as a protobuf message.
    pub(super) fn to_message(&self) -> SnapshotMeta {
        let file = |file: &FileMeta| SnapshotCfFile {
            cf: file.cf.name().to_owned(),
            size: file.size,
            checksum: file.checksum,
        };
        SnapshotMeta { cf_files: self.files.iter().map(file).collect() }
    }

    fn parse(message: &SnapshotMeta) -> Result<Self> {
        // The number of files is checked first, because the message may be as long as the wire allows.
        if message.cf_files.len() > Cf::DATA.len() {
            return Err(invalid(format!("{} families", message.cf_files.len())));
        }
        let file = |file: &SnapshotCfFile| {
            let cf = Cf::from_name(&file.cf).ok_or_else(|| invalid("an unknown column family"))?;
            Ok(FileMeta { cf, size: file.size, checksum: file.checksum })
        };
        Self::new(message.cf_files.iter().map(file).collect::<Result<_>>()?)
    }
}

fn invalid(what: impl Into<String>) -> Error {
    Error::Invalid(what.into())
}
