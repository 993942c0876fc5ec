//! Compares the SST and blob files with the checksums in the MANIFEST.
//!
//! A scan of the keys would not do: it is served from caches, and skips old versions that a compaction reads later.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use super::failure::on_own_read;
use super::{Damage, Rocks};
use crate::{Error, Result};

/// The size of one read, and its alignment for direct I/O.
const CHUNK_BYTES: usize = 256 << 10;
const ALIGNMENT: usize = 4096;

pub(super) fn run(engine: &Rocks, pace: &mut dyn FnMut() -> bool) -> Result<()> {
    let damage = Damage::of(engine.path());
    let mut result = Ok(());
    for (name, expected) in engine.manifest_files()? {
        let Some(expected) = expected else { continue };
        let path = engine.path().join(&name);
        let corrupt = |reason: String| Error::Corrupt { path: path.clone(), reason };
        let error = match checksum(&path, pace) {
            Ok(None) => break,
            Ok(Some(found)) if found == expected => continue,
            Ok(Some(_)) => corrupt("the file does not match its checksum".to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // A compaction may have removed it.
                if !engine.manifest_files()?.contains_key(&name) {
                    continue;
                }
                corrupt(error.to_string())
            }
            Err(source) => on_own_read(&path, "scrubbing", source),
        };
        // On a full disk the record may fail, so the caller also gets an error.
        damage.record(&error);
        result = Err(error);
    }
    result
}

/// Returns whether the disk delivers all of a file, if that still exists.
pub(super) fn is_readable(path: &Path) -> bool {
    match checksum(path, &mut || true) {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Returns the CRC32C of a file, or `None` if `pace` has ended the scrub.
fn checksum(path: &Path, pace: &mut dyn FnMut() -> bool) -> io::Result<Option<u32>> {
    let mut file = File::open(path)?;
    // The page cache would hide the disk. Not every file system can bypass it.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::DIRECT);
    let mut memory = vec![0; CHUNK_BYTES + ALIGNMENT];
    let start = memory.as_ptr().align_offset(ALIGNMENT);
    let buffer = &mut memory[start..start + CHUNK_BYTES];
    let mut left = file.metadata()?.len();
    let mut checksum = 0;
    while left > 0 {
        let length @ 1.. = file.read(buffer)? else { break };
        left = left.saturating_sub(length as u64);
        checksum = crc32c::crc32c_append(checksum, &buffer[..length]);
        if !pace() {
            return Ok(None);
        }
    }
    Ok(Some(checksum))
}
