//! Removes an SST file from the MANIFEST of a closed database, as `ldb unsafe_remove_sst_file` does.
//!
//! The API of an open database cannot drop a file of level 0 without reading it. RocksDB keeps reading the format of
//! this record, because old databases contain it.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

/// The tags in a version edit.
const DELETED_FILE: u64 = 6;
const COLUMN_FAMILY: u64 = 200;

/// The MANIFEST consists of blocks. A record has a header: checksum, length and type.
const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

/// The types of a record: a whole edit, or one of its two parts at the boundary of a block.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const LAST: u8 = 4;

/// Removes a file. The database must have been closed normally, so that the MANIFEST ends with a whole record.
pub(super) fn remove_file(directory: &Path, cf_id: u64, level: u64, number: u64) -> io::Result<()> {
    let path = directory.join(fs::read_to_string(directory.join("CURRENT"))?.trim_end());
    let mut content = fs::read(&path)?;
    let mut edit = Vec::new();
    for number in [DELETED_FILE, level, number, COLUMN_FAMILY, cf_id] {
        codec::varint::encode_uvarint(&mut edit, number);
    }
    append(&mut content, &edit);
    // A crash must not leave a part of the record.
    let new = directory.join("manifest.tmp");
    let mut file = File::create(&new)?;
    file.write_all(&content)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    File::open(directory)?.sync_all()
}

fn append(content: &mut Vec<u8>, edit: &[u8]) {
    let left = BLOCK_BYTES - content.len() % BLOCK_BYTES;
    match left.checked_sub(HEADER_BYTES) {
        None => {
            content.resize(content.len() + left, 0);
            append_record(content, FULL, edit);
        }
        Some(room) if room < edit.len() => {
            append_record(content, FIRST, &edit[..room]);
            append_record(content, LAST, &edit[room..]);
        }
        Some(_) => append_record(content, FULL, edit),
    }
}

fn append_record(content: &mut Vec<u8>, kind: u8, payload: &[u8]) {
    let checksum = crc32c::crc32c(&[&[kind], payload].concat());
    let masked = checksum.rotate_right(15).wrapping_add(0xa282_ead8);
    content.extend(masked.to_le_bytes());
    content.extend(u16::try_from(payload.len()).expect("an edit is short").to_le_bytes());
    content.push(kind);
    content.extend(payload);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_record_crosses_a_block() {
        for (left, in_next_block, kind) in [(6, 5, FULL), (7, 5, LAST), (11, 1, LAST)] {
            let mut content = vec![1; BLOCK_BYTES - left];
            append(&mut content, b"12345");
            assert_eq!(content.len(), BLOCK_BYTES + HEADER_BYTES + in_next_block);
            assert_eq!(content[BLOCK_BYTES + HEADER_BYTES - 1], kind);
        }
    }
}
