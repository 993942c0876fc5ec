//! Reads through the log.
//!
//! Go TinyKV writes every read to the log: when the entry is applied, all earlier writes are in the kv engine. Clients
//! of a store read without an entry ([`crate::peer::read`]). The tests of the course and the simulation still read
//! through the log, because such a read finds bugs that lease reads and `ReadIndex` miss.
//!
//! An entry contains the keys that the client is going to read, so that they are checked like those of a write.
//! The response is a snapshot of the region as it is at the entry.

use codec::varint;

use super::entry;
use super::{Applier, Executed, check_key, malformed};
use crate::error::RegionError;

/// Encodes a read as the data of an entry.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn encode_read(version: u64, keys: &[bytes::Bytes]) -> bytes::Bytes {
    let mut data = entry::begin(entry::READ, version, 0);
    for key in keys {
        varint::encode_compact(&mut data, key);
    }
    data.into()
}

impl Applier {
    /// Checks a read, and rejects it for the same reasons as a write. The worker serves it from a snapshot, once all
    /// earlier entries are in the kv engine.
    pub(super) fn read(&self, data: &[u8]) -> Result<Executed, RegionError> {
        let (version, mut keys) = entry::split_version(data).ok_or_else(malformed)?;
        self.check_version(version)?;
        while !keys.is_empty() {
            let key = varint::decode_compact(&mut keys).map_err(|_| malformed())?;
            check_key(&self.region, key)?;
        }
        Ok(Executed::Read)
    }
}
