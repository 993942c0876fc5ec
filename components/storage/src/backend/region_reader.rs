//! Reads the data of a region for commands.
//!
//! Regions are split at encoded user keys, so all data of a user key must be ordered by its encoded
//! form. This is the case for values and writes. But commands use the user key itself for locks.
//! Therefore a region stores each lock under the encoded key, and this reader encodes and decodes
//! the key. So the lock is in the region of its key, in the snapshots of this region, and counts
//! for its size.

use std::path::PathBuf;

use bytes::Bytes;
use engine::{Cf, Cursor, KeyRange};
use raftstore::RegionSnapshot;
use raftstore::range_deletes::{self, RangeDeletes};

use crate::backend::sampler::Probe;
use crate::backend::{Reader, TermEpoch};
use crate::error::{Error, RegionError, Result};
use crate::mvcc::{decode_user_key, encode_user_key};

/// Returns the key under which a region stores the lock of a user key.
pub(crate) fn lock_key(user_key: &[u8]) -> Bytes {
    encode_user_key(user_key).into()
}

/// A snapshot of a region. Reads outside the region fail.
pub(crate) struct RegionReader(RegionSnapshot, Option<Probe>);

impl RegionReader {
    pub(crate) fn new(snapshot: RegionSnapshot) -> Self {
        RegionReader(snapshot, None)
    }

    /// Reports the first key that is read to `probe`.
    pub(crate) fn with_probe(self, probe: Option<Probe>) -> Self {
        RegionReader(self.0, probe)
    }

    /// Returns the part of a range that is in the region.
    fn clip<'a>(&'a self, range: KeyRange<'a>) -> KeyRange<'a> {
        let region = &self.0.region;
        let start = range.start.max(&region.start_key);
        let within = proto::region::ends_within(range.end, &region.end_key);
        KeyRange::new(start, if within { range.end } else { &region.end_key })
    }
}

impl Reader for RegionReader {
    fn term_epoch(&self) -> TermEpoch {
        TermEpoch { term: self.0.term, epoch: self.0.region.epoch() }
    }

    fn range_deletes(&self) -> Result<RangeDeletes> {
        let deletes = range_deletes::of_region(&self.0)?;
        deletes.ok_or_else(|| Error::corrupt("apply state", "it is missing or does not parse"))
    }

    fn end(&self) -> Bytes {
        self.0.region.end_key.clone()
    }

    fn check(&self, region_key: &[u8]) -> Result<()> {
        if self.0.region.contains(region_key) {
            if let Some(probe) = &self.1 {
                probe.record(region_key);
            }
            return Ok(());
        }
        Err(RegionError::key_not_in_region(region_key, &self.0.region).into())
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        if cf == Cf::Lock {
            let key = lock_key(key);
            self.check(&key)?;
            return Ok(self.0.snapshot.get(cf, &key)?);
        }
        self.check(key)?;
        Ok(self.0.snapshot.get(cf, key)?)
    }

    fn get_many(&self, cf: Cf, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        if cf == Cf::Lock {
            return keys.iter().map(|key| self.get(cf, key)).collect();
        }
        for key in keys {
            self.check(key)?;
        }
        Ok(self.0.snapshot.get_many(cf, keys)?)
    }

    fn cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>> {
        if cf != Cf::Lock {
            return Ok(self.0.snapshot.cursor(cf, self.clip(range))?);
        }
        let encode = |key: &[u8]| if key.is_empty() { Bytes::new() } else { lock_key(key) };
        let start = encode(range.start);
        let end = encode(range.end);
        let inner = self.0.snapshot.cursor(cf, self.clip(KeyRange::new(&start, &end)))?;
        Ok(Box::new(LockCursor { inner, key: Vec::new() }))
    }

    fn uncached_cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>> {
        if cf == Cf::Lock {
            return self.cursor(cf, range);
        }
        Ok(self.0.snapshot.uncached_cursor(cf, self.clip(range))?)
    }
}

/// A cursor over locks that returns user keys.
struct LockCursor<'a> {
    inner: Box<dyn Cursor + 'a>,
    /// The current user key.
    key: Vec<u8>,
}

impl LockCursor<'_> {
    fn update_key(&mut self, is_valid: bool) -> engine::Result<bool> {
        self.key.clear();
        if is_valid {
            self.key = decode_user_key(self.inner.key()).map_err(|error| {
                let path = PathBuf::from("lock");
                let reason = format!("a key of a lock: {error}");
                engine::Error::Corrupt { path, reason }
            })?;
        }
        Ok(is_valid)
    }
}

impl Cursor for LockCursor<'_> {
    fn seek_to_first(&mut self) -> engine::Result<bool> {
        let is_valid = self.inner.seek_to_first()?;
        self.update_key(is_valid)
    }

    fn seek_to_last(&mut self) -> engine::Result<bool> {
        let is_valid = self.inner.seek_to_last()?;
        self.update_key(is_valid)
    }

    fn seek(&mut self, key: &[u8]) -> engine::Result<bool> {
        let is_valid = self.inner.seek(&lock_key(key))?;
        self.update_key(is_valid)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> engine::Result<bool> {
        let is_valid = self.inner.seek_for_prev(&lock_key(key))?;
        self.update_key(is_valid)
    }

    fn next(&mut self) -> engine::Result<bool> {
        let is_valid = self.inner.next()?;
        self.update_key(is_valid)
    }

    fn prev(&mut self) -> engine::Result<bool> {
        let is_valid = self.inner.prev()?;
        self.update_key(is_valid)
    }

    fn is_valid(&self) -> bool {
        self.inner.is_valid()
    }

    fn key(&self) -> &[u8] {
        &self.key
    }

    fn value(&self) -> &[u8] {
        self.inner.value()
    }

    fn entry(&self) -> (&[u8], &[u8]) {
        (&self.key, self.inner.value())
    }
}
