//! Lists the files that the MANIFEST has now. Unlike `DB::live_files`, this includes the blob files.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::io;

use librocksdb_sys as ffi;
use rocksdb::AsRawPtr as _;

use super::Rocks;
use crate::{Error, Result};

impl Rocks {
    /// Returns the name and the CRC32C of each live file. Only SST and blob files have one, and only in the kv engine of a store.
    #[expect(unsafe_code, reason = "the bindings do not wrap this part of RocksDB's C API")]
    pub(super) fn manifest_files(&self) -> Result<BTreeMap<String, Option<u32>>> {
        let db = self.db();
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
                return Err(Error::io(self.path(), "listing the files", io::Error::other(message)));
            }
            let mut files = BTreeMap::new();
            for index in 0..ffi::rocksdb_livefiles_storage_info_count(info) {
                let name = ffi::rocksdb_livefiles_storage_info_relative_filename(info, index);
                let function =
                    ffi::rocksdb_livefiles_storage_info_file_checksum_func_name(info, index);
                let checksum = (CStr::from_ptr(function) == c"FileChecksumCrc32c").then(|| {
                    let bytes = ffi::rocksdb_livefiles_storage_info_file_checksum(info, index);
                    u32::from_be_bytes(*bytes.cast())
                });
                files.insert(CStr::from_ptr(name).to_string_lossy().into_owned(), checksum);
            }
            ffi::rocksdb_livefiles_storage_info_destroy(info);
            Ok(files)
        }
    }
}
