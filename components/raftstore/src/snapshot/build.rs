//! Writing the data of a region to files.

use engine::{Cf, Engine, KeyRange, Snapshot};
use proto::RegionId;
use proto::metapb::Region;
use proto::raft_serverpb::RaftSnapshotData;

use super::error::Result;
use super::key::{Side, SnapId, SnapKey};
use super::manager::{SnapManager, Writing};
use super::meta::{FileMeta, Manifest};

/// Number of bytes that are written before space for them is reserved.
const UNRESERVED_BYTES_MAX: usize = 1 << 20;

/// Builds the snapshot `key` of `range`: a file for each column family with keys in the range. Returns the
/// data of Raft's snapshot message.
///
/// `key` must come from the apply state in the same `snapshot`. Two builds of a key have the same content, so
/// the second one only checks the files of the first.
pub fn build(
    snapshot: &dyn Snapshot,
    engine: &dyn Engine,
    range: &Region,
    key: SnapKey,
    manager: &SnapManager,
) -> Result<RaftSnapshotData> {
    assert_eq!(
        key.region,
        RegionId::new(range.id),
        "a snapshot is built of the region that it is named after"
    );
    let id = SnapId { key, side: Side::Built };
    if let Some(manifest) = built_already(manager, id)? {
        return Ok(manifest.announce(range));
    }
    // The size is known only after the scan, so the reserved space starts at zero and grows with the files.
    let writing = manager.write(id, 0)?;
    let keys = KeyRange::new(&range.start_key, &range.end_key);
    let mut files = Vec::new();
    let mut bytes = 0;
    for cf in Cf::DATA {
        let file = CfFile { cf, keys, bytes, writing: &writing }.write(snapshot, engine)?;
        bytes += file.size;
        files.push(file);
    }
    let manifest = Manifest::new(files)?;
    writing.resize(bytes)?;
    let data = manifest.announce(range);
    writing.complete(manifest)?;
    Ok(data)
}

/// Returns the files of an earlier build, if they are intact.
fn built_already(manager: &SnapManager, id: SnapId) -> Result<Option<Manifest>> {
    if !manager.exists(id.key, id.side) {
        return Ok(None);
    }
    let guard = manager.guard(id)?;
    match guard.check() {
        Ok(()) => Ok(Some(guard.manifest().clone())),
        // The corrupt files are deleted at the end of this use, and the snapshot is built again.
        Err(super::Error::Corrupt { .. } | super::Error::Unreadable { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// A column family that is being written to a file.
struct CfFile<'a> {
    cf: Cf,
    keys: KeyRange<'a>,
    /// The size of the files before this one.
    bytes: u64,
    writing: &'a Writing,
}

impl CfFile<'_> {
    fn write(&self, snapshot: &dyn Snapshot, engine: &dyn Engine) -> Result<FileMeta> {
        let mut cursor = snapshot.uncached_cursor(self.cf, self.keys)?;
        if !cursor.seek_to_first()? {
            return Ok(FileMeta::empty(self.cf));
        }
        let name = self.writing.name(self.cf);
        let mut writer = engine.sst_writer(self.cf, &self.writing.directory().path(name))?;
        let mut unreserved = 0;
        loop {
            let (key, value) = cursor.entry();
            writer.put(key, value)?;
            unreserved += key.len() + value.len();
            if unreserved >= UNRESERVED_BYTES_MAX {
                self.writing.resize(self.bytes + writer.size_bytes())?;
                unreserved = 0;
            }
            if !cursor.next()? {
                break;
            }
        }
        writer.finish()?;
        // The engine decides the content of the file, so the checksum is computed from the file.
        let (size, checksum) = self.writing.directory().measure(name)?;
        Ok(FileMeta { cf: self.cf, size, checksum })
    }
}
