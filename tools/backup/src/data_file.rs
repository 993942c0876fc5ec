//! A data file: pairs in key order, in blocks with a checksum each.
//!
//! ```text
//!   file     block, block, ...
//!   block    length of the pairs (4)   CRC-32 of the pairs (4)   pairs
//!   pair     length of the key (4)     length of the value (4)   key   value
//! ```
//!
//! Numbers are little-endian. The length of the file, the number of its pairs and the checksum of the whole file are in
//! the manifest. So a reader detects a truncated file, even if it ends between two blocks.
//!
//! A reader verifies one block after the other, and returns keys and values that point into the block, without copies.

use std::io;
use std::ops::Range;

use bytes::{Buf as _, Bytes};
use crc32fast::Hasher;

use crate::location::{Location, NewFile};
use crate::manifest::{DataFile, Key};

/// Soft limit on the size of a file. The last page of a store's response may exceed it.
pub const FILE_BYTES: u64 = 64 << 20;

/// Soft limit on the size of a block. The last pair may exceed it.
const BLOCK_BYTES: usize = 1 << 20;

/// The size of a block header: the length and the checksum.
const HEAD_BYTES: usize = 8;

/// A key and its value.
pub type Pair = (Bytes, Bytes);

/// Writes a data file.
pub(crate) struct Writer {
    file: Box<dyn NewFile>,
    number: u32,
    /// The header and the pairs of the next block.
    block: Vec<u8>,
    first: Option<Bytes>,
    last: Bytes,
    pairs: u64,
    bytes: u64,
    checksum: Hasher,
}

impl Writer {
    /// Creates the file with this number in a directory.
    pub(crate) fn create(directory: &Location, number: u32) -> io::Result<Self> {
        let file = directory.create(&DataFile::name_of(number))?;
        let mut block = Vec::with_capacity(BLOCK_BYTES + BLOCK_BYTES / 4);
        block.resize(HEAD_BYTES, 0);
        let first = None;
        let last = Bytes::new();
        Ok(Writer { file, number, block, first, last, pairs: 0, bytes: 0, checksum: Hasher::new() })
    }

    /// Returns the size of the blocks that are written.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds pairs. They follow the previous ones in key order.
    pub(crate) fn add(&mut self, pairs: &[Pair]) -> io::Result<()> {
        for (key, value) in pairs {
            self.block.extend_from_slice(&length(key)?);
            self.block.extend_from_slice(&length(value)?);
            self.block.extend_from_slice(key);
            self.block.extend_from_slice(value);
            if self.block.len() >= BLOCK_BYTES {
                self.write_block()?;
            }
        }
        if let (Some((first, _)), Some((last, _))) = (pairs.first(), pairs.last()) {
            // A copy, because the key is a slice of the response buffer, and would keep it in memory.
            self.first.get_or_insert_with(|| Bytes::copy_from_slice(first));
            self.last = Bytes::copy_from_slice(last);
            self.pairs += pairs.len() as u64;
        }
        Ok(())
    }

    fn write_block(&mut self) -> io::Result<()> {
        let (head, pairs) = self.block.split_at_mut(HEAD_BYTES);
        let mut checksum = Hasher::new();
        checksum.update(pairs);
        head[..4].copy_from_slice(&length(pairs)?);
        head[4..].copy_from_slice(&checksum.clone().finalize().to_le_bytes());
        self.checksum.update(head);
        self.checksum.combine(&checksum);
        self.file.write_all(&self.block)?;
        self.bytes += self.block.len() as u64;
        self.block.truncate(HEAD_BYTES);
        Ok(())
    }

    /// Writes the rest, and ends the file. Returns its description for the manifest.
    pub(crate) fn finish(mut self) -> io::Result<DataFile> {
        if self.block.len() > HEAD_BYTES {
            self.write_block()?;
        }
        self.file.finish()?;
        Ok(DataFile {
            number: self.number,
            first: Key(self.first.unwrap_or_default()),
            last: Key(self.last),
            pairs: self.pairs,
            bytes: self.bytes,
            checksum: self.checksum.finalize(),
            is_deleted: false,
            is_raw: false,
        })
    }
}

/// Returns the encoded length of a key, a value or a block. Stores accept only values of a few MiB.
fn length(bytes: &[u8]) -> io::Result<[u8; 4]> {
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    Ok(length.to_le_bytes())
}

/// How a data file is corrupt, or why it cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Corruption {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it has {found} bytes, not {expected}")]
    Length { found: u64, expected: u64 },
    #[error("the block at byte {at} fails its checksum")]
    Block { at: u64 },
    #[error("its checksum differs from the one in the manifest")]
    Checksum,
}

/// Verifies a data file block by block.
pub(crate) struct Parser {
    /// Where the next block begins.
    at: u64,
    total: Hasher,
    pairs: u64,
}

impl Parser {
    /// Begins with a file of this length.
    pub(crate) fn new(length: u64, expected: &DataFile) -> Result<Self, Corruption> {
        if length != expected.bytes {
            return Err(Corruption::Length { found: length, expected: expected.bytes });
        }
        Ok(Parser { at: 0, total: Hasher::new(), pairs: 0 })
    }

    /// Returns the pairs of the next block, or `None` after the last one. Only then is the file known to be the expected one.
    pub(crate) fn next(
        &mut self,
        expected: &DataFile,
        read: impl Fn(Range<u64>) -> io::Result<Bytes>,
    ) -> Result<Option<Vec<Pair>>, Corruption> {
        let at = self.at;
        if at == expected.bytes {
            let is_expected =
                self.total.clone().finalize() == expected.checksum && self.pairs == expected.pairs;
            return if is_expected { Ok(None) } else { Err(Corruption::Checksum) };
        }
        let mut take = |length: u64| {
            let part = self.at..self.at + length;
            // A corrupt length must not lead beyond the file.
            if length == 0 || part.end > expected.bytes {
                return Err(Corruption::Block { at });
            }
            self.at = part.end;
            Ok(read(part)?)
        };
        let head = take(HEAD_BYTES as u64)?;
        let mut fields = &head[..];
        let block = take(fields.get_u32_le().into())?;
        let mut checksum = Hasher::new();
        checksum.update(&block);
        self.total.update(&head);
        self.total.combine(&checksum);
        if checksum.finalize() != fields.get_u32_le() {
            return Err(Corruption::Block { at });
        }
        let pairs = pairs(block).ok_or(Corruption::Block { at })?;
        self.pairs += pairs.len() as u64;
        Ok(Some(pairs))
    }
}

/// Returns the pairs of a block, or `None` if their lengths are inconsistent.
fn pairs(mut block: Bytes) -> Option<Vec<Pair>> {
    let mut pairs = Vec::new();
    while !block.is_empty() {
        let key = block.try_get_u32_le().ok()? as usize;
        let value = block.try_get_u32_le().ok()? as usize;
        if key.checked_add(value)? > block.len() {
            return None;
        }
        pairs.push((block.split_to(key), block.split_to(value)));
    }
    Some(pairs)
}
