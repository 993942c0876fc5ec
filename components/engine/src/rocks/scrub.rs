//! Compares the SST and blob files with the checksums in the MANIFEST.
//!
//! A scan of the keys would not do: it is served from caches, and skips old versions that a compaction reads later.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr as _, DB};
use rustix::io::Errno;

use super::{Damage, Rocks};
use crate::{Error, Result};

/// The size of one read, and its alignment for direct I/O.
const CHUNK_BYTES: usize = 256 << 10;
const ALIGNMENT: usize = 4096;

pub(super) fn run(engine: &Rocks, pace: &mut dyn FnMut() -> bool) -> Result<()> {
    let damage = Damage::of(engine.path());
    let list = || {
        checksums(engine.db())
            .map_err(|source| Error::io(engine.path(), "listing the files", source))
    };
    let retired = damage.retired();
    for file in list()?.into_iter().filter(|(name, _)| !retired.contains(name)) {
        let (name, expected) = &file;
        let path = engine.path().join(name);
        let is_corrupt = match checksum(&path, pace) {
            Ok(None) => return Ok(()),
            Ok(Some(found)) => found != *expected,
            // A compaction may have removed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => list()?.contains(&file),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => true,
            Err(source) => return Err(Error::io(&path, "scrubbing", source)),
        };
        if is_corrupt {
            damage.add(&path);
        }
    }
    Ok(())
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

/// Returns the live files that have a checksum. Those of version 0.3.0 have none.
#[expect(unsafe_code, reason = "the bindings do not wrap this part of RocksDB's C API")]
fn checksums(db: &DB) -> io::Result<Vec<(String, u32)>> {
    // SAFETY: `db` is open during the borrow. Each object is destroyed once, after its last use, and its strings are
    // copied before that. A CRC32C is a string of exactly four bytes, which may be zeros.
    unsafe {
        let options = ffi::rocksdb_livefiles_storage_info_options_create();
        ffi::rocksdb_livefiles_storage_info_options_set_include_checksum_info(options, 1);
        ffi::rocksdb_livefiles_storage_info_options_set_wal_size_for_flush(options, u64::MAX);
        let mut error = std::ptr::null_mut();
        let info =
            ffi::rocksdb_get_livefiles_storage_info(db.as_raw_ptr(), options, &raw mut error);
        ffi::rocksdb_livefiles_storage_info_options_destroy(options);
        if !error.is_null() {
            let message = CStr::from_ptr(error).to_string_lossy().into_owned();
            ffi::rocksdb_free(error.cast());
            return Err(io::Error::other(message));
        }
        let mut files = Vec::new();
        for index in 0..ffi::rocksdb_livefiles_storage_info_count(info) {
            let function = ffi::rocksdb_livefiles_storage_info_file_checksum_func_name(info, index);
            if CStr::from_ptr(function) == c"FileChecksumCrc32c" {
                let name = CStr::from_ptr(ffi::rocksdb_livefiles_storage_info_relative_filename(
                    info, index,
                ));
                let checksum = ffi::rocksdb_livefiles_storage_info_file_checksum(info, index);
                files.push((
                    name.to_string_lossy().into_owned(),
                    u32::from_be_bytes(*checksum.cast()),
                ));
            }
        }
        ffi::rocksdb_livefiles_storage_info_destroy(info);
        Ok(files)
    }
}
