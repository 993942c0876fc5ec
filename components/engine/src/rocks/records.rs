//! The record format that RocksDB's MANIFEST and WAL files share.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::{Error, Result};

/// A file consists of blocks. Each part of a record has a header: checksum, length and type.
const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

/// The types of a part: a whole record, or a part of one that spans several blocks.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// The type of the record that describes the previous WAL file.
pub(super) const PREDECESSOR: u8 = 130;

/// The types in a recycled file, whose headers are longer.
const RECYCLED: [u8; 6] = [5, 6, 7, 8, 11, 131];

/// Such a header ends with the number of its file, which tells new records from the remains of the file's earlier use.
const NUMBER_BYTES: usize = 4;

/// Why the reading of a file has ended.
#[derive(Debug, PartialEq)]
enum End {
    /// All records are readable.
    Whole,
    /// A record is incomplete or corrupt. RocksDB stops there, too.
    Broken,
    /// RocksDB would not report the corruption. It skips zeros if a record begins in a later block, and it loops
    /// for ever at a record with a type of recycled files.
    Misleading,
}

/// Appends a record that is smaller than a block.
pub(super) fn append(content: &mut Vec<u8>, edit: &[u8]) {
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
    content.extend(checksum(kind, payload));
    content.extend(u16::try_from(payload.len()).expect("an edit is short").to_le_bytes());
    content.push(kind);
    content.extend(payload);
}

fn checksum(kind: u8, payload: &[u8]) -> [u8; 4] {
    let plain = crc32c::crc32c_append(crc32c::crc32c(&[kind]), payload);
    plain.rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}

/// Calls `visit` with the type and content of each record up to the first unreadable one, and returns whether all were readable. Fails if RocksDB
/// must not read the file.
pub(super) fn read(path: &Path, visit: impl FnMut(u8, &[u8])) -> Result<bool> {
    let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
    let end = File::open(path).and_then(|file| parse(file, number.unwrap_or(0), visit));
    match end.map_err(|source| Error::io(path, "reading the records", source))? {
        End::Whole => Ok(true),
        End::Broken => Ok(false),
        End::Misleading => {
            let reason = "the header of a record is corrupt; nothing was deleted".to_owned();
            Err(Error::Corrupt { path: path.to_owned(), reason })
        }
    }
}

fn parse(mut file: impl Read, number: u64, mut visit: impl FnMut(u8, &[u8])) -> io::Result<End> {
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    let mut record = Vec::new();
    let mut first_kind = None;
    let mut has_zeros = false;
    while file.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)? > 0 {
        let mut rest = block.as_slice();
        while let Some((header, body)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let [expected @ .., low, high, kind] = *header;
            let is_recycled = RECYCLED.contains(first_kind.get_or_insert(kind));
            let own_number = &number.to_le_bytes()[..if is_recycled { NUMBER_BYTES } else { 0 }];
            let length = own_number.len() + usize::from(u16::from_le_bytes([low, high]));
            if body.len() < own_number.len() {
                break;
            }
            if kind == 0 && length == 0 && record.is_empty() {
                has_zeros = true;
                break;
            }
            if (has_zeros && matches!(kind, FULL | FIRST))
                || (!is_recycled && RECYCLED.contains(&kind))
            {
                return Ok(End::Misleading);
            }
            let checked =
                body.get(..length).filter(|it| !has_zeros && checksum(kind, it) == expected);
            let Some(payload) = checked.and_then(|it| it.strip_prefix(own_number)) else {
                return Ok(End::Broken);
            };
            record.extend(payload);
            let kind = if is_recycled { kind.wrapping_sub(LAST) } else { kind };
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
            assert_eq!(parse(content.as_slice(), 0, |_, _| count += 1).unwrap(), end);
            assert_eq!(count, readable);
        }
    }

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
