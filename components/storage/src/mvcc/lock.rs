//! The lock of an active transaction: a record in the column family `lock`, under the user key.
//!
//! ```text
//! primary key   kind  start timestamp           time to live, ms
//!  61 62 63      01   00 00 00 00 00 00 00 64   00 00 00 00 00 00 0b b8
//! ```
//!
//! A put with a short value has the kind `81`, and before the kind the value and its length (one byte).
//!
//! A lock of TiKV's protocol has the bit `40` in its kind, and an *extension* after the primary key:
//!
//! ```text
//! secondary keys          their size  min_commit_ts  txn_size  is_async
//! (length: 2, key) ...    4           8              8         1          bytes
//! ```
//!
//! Only the primary lock of an async commit has secondary keys. They can be large, so [`Lock`] does not contain them.

use bytes::Bytes;
use proto::Timestamp;

use super::write::WriteKind;
use crate::error::{Error, Result};
pub use crate::txn_types::Lock;

/// The length of the record after the primary key.
const TAIL: usize = 1 + 8 + 8;

/// The bit in the kind of a put whose value is in the lock.
const HAS_VALUE: u8 = 0x80;

/// The bit in the kind of a lock with an extension.
const HAS_EXTENSION: u8 = 0x40;

/// The length of the extension without its secondary keys.
const EXTENSION: usize = 4 + 8 + 8 + 1;

/// The end of a record that is not parsed yet. The fields are read from the last to the first.
struct Unparsed<'a>(&'a [u8]);

impl<'a> Unparsed<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        let start = self.0.len().checked_sub(len).ok_or_else(truncated)?;
        let (head, field) = self.0.split_at(start);
        self.0 = head;
        Ok(field)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        Ok(self.take(N)?.try_into().expect("the field has this length"))
    }

    fn number(&mut self) -> Result<u64> {
        self.array().map(u64::from_be_bytes)
    }
}

fn truncated() -> Error {
    Error::corrupt("lock", "it is truncated")
}

impl Lock {
    /// Encodes the record.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.to_bytes_with_secondaries(&[])
    }

    /// Encodes the record with the secondary keys of an async commit.
    pub fn to_bytes_with_secondaries(&self, secondaries: &[Bytes]) -> Vec<u8> {
        let value_bytes = self.short_value.as_ref().map_or(0, |value| value.len() + 1);
        let mut out = Vec::with_capacity(self.primary.len() + EXTENSION + value_bytes + TAIL);
        let mut kind = self.kind.to_byte();
        out.extend_from_slice(&self.primary);
        // The record is parsed from its end, so each length follows its data. Without the optional parts, it is the course's format.
        if self.is_async || !self.min_commit_ts.is_zero() || self.txn_size != 0 {
            kind |= HAS_EXTENSION;
            for key in secondaries {
                out.extend(u16::try_from(key.len()).expect("keys are checked").to_be_bytes());
                out.extend_from_slice(key);
            }
            let size = u32::try_from(out.len() - self.primary.len()).expect("keys are checked");
            out.extend(size.to_be_bytes());
            out.extend(self.min_commit_ts.get().to_be_bytes());
            out.extend(self.txn_size.to_be_bytes());
            out.push(u8::from(self.is_async));
        }
        if let Some(value) = &self.short_value {
            kind |= HAS_VALUE;
            out.extend_from_slice(value);
            out.push(u8::try_from(value.len()).expect("the value is short"));
        }
        out.push(kind);
        out.extend(self.ts.get().to_be_bytes());
        out.extend(self.ttl.to_be_bytes());
        out
    }

    /// Decodes a record.
    pub fn parse(record: &[u8]) -> Result<Self> {
        Ok(Self::split(record)?.0)
    }

    /// Decodes the secondary keys of a record.
    pub fn parse_secondaries(record: &[u8]) -> Result<Vec<Bytes>> {
        let (_, mut rest) = Self::split(record)?;
        let mut keys = Vec::new();
        while !rest.is_empty() {
            let (len, after) = rest.split_first_chunk().ok_or_else(truncated)?;
            let len = usize::from(u16::from_be_bytes(*len));
            let (key, after) = after.split_at_checked(len).ok_or_else(truncated)?;
            keys.push(Bytes::copy_from_slice(key));
            rest = after;
        }
        Ok(keys)
    }

    /// Returns the lock of a record, and its encoded secondary keys.
    fn split(record: &[u8]) -> Result<(Self, &[u8])> {
        let mut rest = Unparsed(record);
        let ttl = rest.number()?;
        let ts = rest.number()?;
        let [byte] = rest.array()?;
        let has_value = byte & HAS_VALUE != 0;
        let kind = WriteKind::from_byte(byte & !(HAS_VALUE | HAS_EXTENSION))
            .filter(|kind| !has_value || *kind == WriteKind::Put)
            .ok_or_else(|| Error::corrupt("lock", format!("there is no kind {byte}")))?;
        let mut lock = Lock { ts: ts.into(), ttl, kind, ..Lock::default() };
        if has_value {
            let [len] = rest.array()?;
            lock.short_value = Some(Bytes::copy_from_slice(rest.take(usize::from(len))?));
        }
        let mut secondaries = &[][..];
        if byte & HAS_EXTENSION != 0 {
            lock.is_async = rest.array()? != [0];
            lock.txn_size = rest.number()?;
            lock.min_commit_ts = rest.number()?.into();
            let size = u32::from_be_bytes(rest.array()?);
            secondaries = rest.take(size as usize)?;
        }
        lock.primary = Bytes::copy_from_slice(rest.0);
        Ok((lock, secondaries))
    }

    /// Returns whether a read at `version` must wait for the outcome of the transaction.
    ///
    /// If the transaction has started after `version`, its commit is also later, so the read never
    /// sees it. The same holds if its `min_commit_ts` is after `version`. If it only locks the key, the value does not change.
    pub fn blocks_read_at(&self, version: Timestamp) -> bool {
        self.ts.max(self.min_commit_ts) <= version && self.kind != WriteKind::Lock
    }

    /// Returns whether other clients may roll the transaction back at `now`, which is the case from
    /// the end of the time to live on. The maximum timestamp forces a rollback, so no lock outlives it.
    pub fn is_expired_at(&self, now: Timestamp) -> bool {
        now == Timestamp::MAX || self.ts.physical_ms().saturating_add(self.ttl) <= now.physical_ms()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(primary: &'static [u8], kind: WriteKind, ts: u64, ttl: u64) -> Lock {
        Lock { primary: Bytes::from_static(primary), ts: ts.into(), ttl, kind, ..Lock::default() }
    }

    #[test]
    fn encoding_matches_go_tinykv() {
        let bytes = [16, 3, 0, 0, 0, 0, 0, 0, 0, 100, 0, 0, 0, 0, 0, 1, 134, 160];
        let lock_of_course = lock(&[16], WriteKind::Rollback, 100, 100_000);
        assert_eq!(lock_of_course.to_bytes(), bytes);
        assert_eq!(Lock::parse(&bytes).unwrap(), lock_of_course);
        // The primary key may be empty, and may contain any bytes.
        for primary in [&b""[..], b"\x01", &[1; 40]] {
            let lock = lock(primary, WriteKind::Lock, u64::MAX, 0);
            assert_eq!(Lock::parse(&lock.to_bytes()).unwrap(), lock);
        }
    }

    #[test]
    fn the_extension_keeps_all_fields() {
        let secondaries = [Bytes::from("a"), Bytes::from(vec![0; 8192])];
        for short_value in [None, Some(Bytes::new()), Some("v".into())] {
            let plain = Lock { short_value, ..lock(b"p", WriteKind::Put, 10, 20) };
            let lock = Lock { min_commit_ts: 11.into(), is_async: true, txn_size: 3, ..plain };
            let record = lock.to_bytes_with_secondaries(&secondaries);
            assert_eq!(Lock::parse(&record).unwrap(), lock);
            assert_eq!(Lock::parse_secondaries(&record).unwrap(), secondaries);
        }
    }

    #[test]
    fn malformed_records_are_rejected() {
        for bytes in [&b""[..], &[1; 16], &[0; 17], &[5; 17], &[0x81; 17], &[0x81; 40], &[255; 40]]
        {
            let error = Lock::parse(bytes).unwrap_err();
            assert!(matches!(error, Error::Corrupt { record: "lock", .. }), "{bytes:?}");
        }
    }

    #[test]
    fn a_lock_expires_at_the_end_of_its_time_to_live() {
        let at = Timestamp::from_physical_ms;
        let lock = lock(b"p", WriteKind::Put, at(1000).get() + 7, 50);
        assert!(!lock.is_expired_at(at(1050).prev()));
        assert!(lock.is_expired_at(at(1050)));
        let eternal = Lock { ttl: u64::MAX, ..lock };
        assert!(!eternal.is_expired_at((u64::MAX - 1).into()), "no overflow");
        assert!(eternal.is_expired_at(Timestamp::MAX), "a forced rollback ends any lock");
    }
}
