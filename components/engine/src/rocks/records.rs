//! Reads the record format that RocksDB's MANIFEST and WAL files share.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::failure::on_own_read;
use crate::{Error, Result};

/// A file consists of blocks. Each part of a record has a header: checksum, length and type.
const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

/// The types of a part: preallocated zeros, a whole record, or a part of one that continues in the next block.
const ZEROS: u8 = 0;
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;

/// The type of the record that describes the previous WAL file.
pub(super) const PREDECESSOR: u8 = 130;

/// The types that only recycled files have: the four kinds of parts, the sizes of timestamps, and the predecessor.
const RECYCLED: [u8; 6] = [5, 6, 7, 8, 11, 131];

/// RocksDB masks a stored checksum, by a rotation and an addition.
const MASK_ROTATION: u32 = 15;
const MASK_DELTA: u32 = 0xa282_ead8;

/// Why the reading of a file has ended.
#[derive(Debug, PartialEq)]
enum End {
    /// All records are readable.
    Whole,
    /// A record is incomplete, corrupt or in another format. RocksDB deals with that correctly.
    Broken,
    /// RocksDB would not report the corruption. It skips zeros if a record begins in a later block, and it loops
    /// for ever at a record with a type of recycled files.
    Misleading,
}

fn checksum(kind: u8, payload: &[u8]) -> [u8; 4] {
    let plain = crc32c::crc32c_append(crc32c::crc32c(&[kind]), payload);
    plain.rotate_right(MASK_ROTATION).wrapping_add(MASK_DELTA).to_le_bytes()
}

/// Calls `visit` with the type and content of each record up to the first unreadable one, and returns whether all were readable. Fails if RocksDB
/// must not read the file.
pub(super) fn read(path: &Path, visit: impl FnMut(u8, &[u8])) -> Result<bool> {
    let end = File::open(path).and_then(|file| parse(file, visit));
    match end.map_err(|source| on_own_read(path, "reading the records", source))? {
        End::Whole => Ok(true),
        End::Broken => Ok(false),
        End::Misleading => {
            let reason = "the header of a record is corrupt; nothing was deleted".to_owned();
            Err(Error::Corrupt { path: path.to_owned(), reason })
        }
    }
}

fn parse(mut file: impl Read, mut visit: impl FnMut(u8, &[u8])) -> io::Result<End> {
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    let mut record = Vec::new();
    let mut is_first = true;
    let mut has_zeros = false;
    while file.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)? > 0 {
        let mut rest = block.as_slice();
        while let Some((header, body)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let [expected @ .., low, high, kind] = *header;
            // The whole file has the recycled format if somebody has started the store with `--standalone` by mistake.
            if std::mem::take(&mut is_first) && RECYCLED.contains(&kind) {
                return Ok(End::Broken);
            }
            let length = usize::from(u16::from_le_bytes([low, high]));
            if kind == ZEROS && length == 0 && record.is_empty() {
                has_zeros = true;
                break;
            }
            if (has_zeros && matches!(kind, FULL | FIRST)) || RECYCLED.contains(&kind) {
                return Ok(End::Misleading);
            }
            let checked =
                body.get(..length).filter(|it| !has_zeros && checksum(kind, it) == expected);
            let Some(payload) = checked else {
                return Ok(End::Broken);
            };
            record.extend(payload);
            if !matches!(kind, FIRST | MIDDLE) {
                visit(kind, &record);
                record.clear();
            }
            rest = &body[length..];
        }
        block.clear();
    }
    Ok(if has_zeros || !record.is_empty() { End::Broken } else { End::Whole })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(content: &mut Vec<u8>, payload: &[u8]) {
        content.extend(checksum(FULL, payload));
        content.extend(u16::try_from(payload.len()).unwrap().to_le_bytes());
        content.push(FULL);
        content.extend(payload);
    }

    #[test]
    fn corruption_that_rocksdb_would_pass_is_told_from_a_torn_end() {
        const RECORD: usize = BLOCK_BYTES / 2;
        type Harm = fn(&mut Vec<u8>);
        let cases: [(Harm, usize, End); 5] = [
            (|_| (), 3, End::Whole),
            (|content| content.truncate(2 * RECORD + 99), 2, End::Broken),
            (|content| content[RECORD..].fill(0), 1, End::Broken),
            (|content| content[RECORD..2 * RECORD].fill(0), 1, End::Misleading),
            (|content| content[RECORD + HEADER_BYTES - 1] ^= 4, 1, End::Misleading),
        ];
        for (harm, readable, end) in cases {
            let mut content = Vec::new();
            (0..3).for_each(|_| append(&mut content, &[1; RECORD - HEADER_BYTES]));
            harm(&mut content);
            let mut count = 0;
            assert_eq!(parse(content.as_slice(), |_, _| count += 1).unwrap(), end);
            assert_eq!(count, readable);
        }
    }
}
