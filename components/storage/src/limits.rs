//! Maximum sizes of requests and responses.

use std::num::NonZeroU32;

use crate::budget::{Budget, Reservation};
use crate::error::{Error, Result};
use crate::mvcc::Row;

/// The overhead of a row in a response, beyond its key and value, in bytes. Without this, a response of
/// empty rows would have no limit.
pub(crate) const ROW_OVERHEAD_BYTES: usize = 64;

/// The limits of one node. A request is checked before anything of its size is allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum length of a key in a request, before the key is encoded.
    pub key_bytes: usize,
    /// Maximum length of a value in a request.
    pub value_bytes: usize,
    /// Values shorter than this are stored inline, in the lock and in the commit record. At most 256; with 0, all
    /// records have the format of Go TinyKV.
    pub short_value_bytes: usize,
    /// Maximum number of keys in a request that writes. All of them are in one write.
    pub request_keys: usize,
    /// Maximum size of what a prewrite writes: keys, values, and one lock for each key. Each lock repeats
    /// the primary key, so a small request with a long primary key can become a large write.
    pub prewrite_bytes: usize,
    /// Maximum size of one response: its keys and values, and 64 bytes for each row. A scan that exceeds
    /// it fails. A scan never returns fewer rows instead, because a short response means to the client
    /// that there are no more rows.
    pub response_bytes: usize,
    /// Maximum number of requests that wait for locks; half of them may wait for one key. Further
    /// requests are rejected as busy. Waiters must not fill a connection, which also carries commits.
    pub lock_waiters: usize,
    /// Maximum number of commands that wait for latches. Further commands are rejected as busy.
    pub waiting_commands: usize,
    /// Maximum time for which one request keeps a lock alive, in milliseconds.
    pub lock_ttl_ms: u64,
    /// After this many seeks of blind writes in a region, the next one takes a step of the scan that makes them unnecessary.
    pub seeks_per_scan_step: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            key_bytes: 8 << 10,
            value_bytes: 6 << 20,
            short_value_bytes: 256,
            request_keys: 65_536,
            prewrite_bytes: 16 << 20,
            response_bytes: 64 << 20,
            lock_waiters: 768,
            waiting_commands: 10_000,
            lock_ttl_ms: 10 * 60 * 1000,
            seeks_per_scan_step: 64,
        }
    }
}

impl Limits {
    /// Checks a key that has or gets a value.
    pub(crate) fn check_key(&self, key: &[u8]) -> Result<()> {
        if key.is_empty() {
            return Err(Error::invalid("the key is empty"));
        }
        check_length(key, self.key_bytes)
    }

    /// Checks the start key of a scan. It may be empty: the empty key is before all others. It may have one byte more
    /// than other keys, because a scan continues after the longest key at this key with a zero byte.
    pub(crate) fn check_start(&self, key: &[u8]) -> Result<()> {
        check_length(key, self.key_bytes + 1)
    }

    /// Checks a key that may be the boundary of a region, and so may be encoded.
    pub(crate) fn check_boundary(&self, key: &[u8]) -> Result<()> {
        self.check_start(codec::boundary::user_key(key).as_deref().unwrap_or(key))
    }

    /// Checks a value that a request writes.
    pub(crate) fn check_value(&self, value: &[u8]) -> Result<()> {
        if value.len() > self.value_bytes {
            let len = value.len();
            let limit = self.value_bytes;
            return Err(Error::invalid(format!("the value has {len} bytes, the limit is {limit}")));
        }
        Ok(())
    }

    /// Checks the number of keys in a request that writes.
    pub(crate) fn check_count(&self, keys: usize) -> Result<()> {
        if keys > self.request_keys {
            let limit = self.request_keys;
            return Err(Error::invalid(format!(
                "the request has {keys} keys, the limit is {limit}"
            )));
        }
        Ok(())
    }

    /// Checks the size of what a prewrite writes.
    pub(crate) fn check_prewrite(&self, bytes: usize) -> Result<()> {
        if bytes > self.prewrite_bytes {
            let limit = self.prewrite_bytes;
            return Err(Error::invalid(format!(
                "{bytes} bytes would be written, counting the primary key for each key; the limit \
                 is {limit}: prewrite fewer keys at a time, or choose a shorter primary key"
            )));
        }
        Ok(())
    }
}

/// A scan yields to other tasks after this many bytes.
const BYTES_PER_YIELD: usize = 64 << 10;

/// The size of a response that is being collected.
pub(crate) struct ResponseSize<'a> {
    bytes: usize,
    /// The size at which the scan yields next.
    yield_at: usize,
    limit: usize,
    reservation: Reservation<'a>,
}

impl<'a> ResponseSize<'a> {
    pub(crate) fn new(limits: &Limits, budget: &'a dyn Budget) -> Self {
        ResponseSize {
            bytes: 0,
            yield_at: BYTES_PER_YIELD,
            limit: limits.response_bytes,
            reservation: Reservation::new(budget),
        }
    }

    /// Returns the size so far.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the scan should yield to other tasks. If so, the count starts again.
    pub(crate) fn should_yield(&mut self) -> bool {
        let is_over = self.bytes >= self.yield_at;
        if is_over {
            self.yield_at = self.bytes + BYTES_PER_YIELD;
        }
        is_over
    }

    /// Counts one more row. Fails if the response would be too large, or if the process has no memory
    /// for it.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.bytes += key.len() + value.len() + ROW_OVERHEAD_BYTES;
        if self.bytes > self.limit {
            util::mark!("a response would exceed its limit");
            return Err(Error::TooLarge { limit: self.limit });
        }
        self.reservation.grow_to(self.bytes)
    }

    /// Counts a value or a lock.
    pub(crate) fn add_row(&mut self, row: &Row) -> Result<()> {
        match row {
            Row::Value { key, value } => self.add(key, value),
            Row::Locked(locked) => {
                self.add(&locked.key, &locked.lock.primary)?;
                locked.lock.short_value.as_ref().map_or(Ok(()), |value| self.add(b"", value))
            }
        }
    }
}

/// The room that is left in a response whose client has asked for pages of a certain size.
///
/// The response does not say that it is full. The client adds up the keys and values itself, and takes a smaller sum for the
/// end of the data. So a page must count nothing that the client does not receive.
pub(crate) struct Page {
    bytes_left: usize,
}

impl Page {
    /// Returns an empty page. Without a size, the page never fills.
    pub(crate) fn new(bytes: Option<NonZeroU32>) -> Self {
        Page { bytes_left: bytes.map_or(usize::MAX, |bytes| bytes.get() as usize) }
    }

    /// Counts a pair.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.bytes_left = self.bytes_left.saturating_sub(key.len() + value.len());
    }

    /// Returns whether the response must end.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes_left == 0
    }
}

fn check_length(key: &[u8], limit: usize) -> Result<()> {
    if key.len() > limit {
        let len = key.len();
        return Err(Error::invalid(format!("the key has {len} bytes, the limit is {limit}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_yields_after_many_bytes() {
        let mut size = ResponseSize::new(&Limits::default(), &crate::Unlimited);
        let yields = (0..64).filter(|_| {
            size.add(b"key", &[0; 16 << 10]).expect("there is room");
            size.should_yield()
        });
        assert_eq!(yields.count(), 16);
    }

    #[test]
    fn sizes_are_accepted_up_to_the_limit_and_rejected_after_it() {
        let limits = Limits::default();
        let of = |len: usize| vec![0; len];
        assert!(limits.check_key(&of(1)).is_ok());
        assert!(limits.check_key(&of(8 << 10)).is_ok());
        assert!(limits.check_key(&of((8 << 10) + 1)).is_err());
        assert!(limits.check_key(b"").is_err());
        assert!(limits.check_start(b"").is_ok());
        assert!(limits.check_start(&of((8 << 10) + 1)).is_ok());
        assert!(limits.check_start(&of((8 << 10) + 2)).is_err());
        assert!(limits.check_value(b"").is_ok());
        assert!(limits.check_value(&of(6 << 20)).is_ok());
        assert!(limits.check_value(&of((6 << 20) + 1)).is_err());
    }
}
