//! The lock of an active transaction: a record in the column family `lock`, under the user key.
//!
//! ```text
//! primary key   kind  start timestamp           time to live, ms
//!  61 62 63      01   00 00 00 00 00 00 00 64   00 00 00 00 00 00 0b b8
//! ```
//!
//! A put with a short value has the kind `81`, and before the kind the value and its length (one byte).

use bytes::Bytes;

use super::write::WriteKind;
use crate::error::{Error, Result};
pub use crate::txn_types::Lock;

/// The number of low bits in a timestamp that are a counter within a millisecond.
pub const LOGICAL_BITS: u32 = 18;

/// Returns the time of a timestamp in milliseconds.
pub fn physical_ms(ts: u64) -> u64 {
    ts >> LOGICAL_BITS
}

/// The length of the record after the primary key.
const TAIL: usize = 1 + 8 + 8;

/// The kind of a put whose value is in the lock.
const SHORT_PUT: u8 = 0x81;

impl Lock {
    /// Encodes the record.
    pub fn to_bytes(&self) -> Vec<u8> {
        let value_bytes = self.short_value.as_ref().map_or(0, |value| value.len() + 1);
        let mut out = Vec::with_capacity(self.primary.len() + value_bytes + TAIL);
        out.extend_from_slice(&self.primary);
        if let Some(value) = &self.short_value {
            out.extend_from_slice(value);
            out.extend([u8::try_from(value.len()).expect("the value is short"), SHORT_PUT]);
        } else {
            out.push(self.kind.to_byte());
        }
        out.extend_from_slice(&self.ts.to_be_bytes());
        out.extend_from_slice(&self.ttl.to_be_bytes());
        out
    }

    /// Decodes a record.
    pub fn parse(record: &[u8]) -> Result<Self> {
        let Some((head, tail)) = record.split_last_chunk::<TAIL>() else {
            let len = record.len();
            let reason = format!("it has {len} bytes, which is less than {TAIL}");
            return Err(Error::corrupt("lock", reason));
        };
        let (numbers, _) = tail[1..].as_chunks::<8>();
        let (primary, kind, short_value) = if tail[0] == SHORT_PUT {
            let cut_off = || Error::corrupt("lock", "its value is cut off");
            let (len, head) = head.split_last().ok_or_else(cut_off)?;
            let start = head.len().checked_sub(usize::from(*len)).ok_or_else(cut_off)?;
            (&head[..start], WriteKind::Put, Some(Bytes::copy_from_slice(&head[start..])))
        } else if let Some(kind) = WriteKind::from_byte(tail[0]) {
            (head, kind, None)
        } else {
            return Err(Error::corrupt("lock", format!("there is no kind {}", tail[0])));
        };
        Ok(Lock {
            primary: Bytes::copy_from_slice(primary),
            ts: u64::from_be_bytes(numbers[0]),
            ttl: u64::from_be_bytes(numbers[1]),
            kind,
            short_value,
        })
    }

    /// Returns whether a read at `version` must wait for the outcome of the transaction.
    ///
    /// If the transaction has started after `version`, its commit is also later, so the read never
    /// sees it. If it only locks the key, the value does not change.
    pub fn blocks_read_at(&self, version: u64) -> bool {
        self.ts <= version && self.kind != WriteKind::Lock
    }

    /// Returns whether other clients may roll the transaction back at `now`, which is the case from
    /// the end of the time to live on. The maximum timestamp forces a rollback, so no lock outlives it.
    pub fn is_expired_at(&self, now: u64) -> bool {
        now == u64::MAX || physical_ms(self.ts).saturating_add(self.ttl) <= physical_ms(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(primary: &'static [u8], kind: WriteKind, ts: u64, ttl: u64) -> Lock {
        Lock { primary: Bytes::from_static(primary), ts, ttl, kind, short_value: None }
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
    fn malformed_records_are_rejected() {
        for bytes in [&b""[..], &[1; 16], &[0; 17], &[5; 17], &[0x81; 17], &[0x81; 40], &[255; 40]]
        {
            let error = Lock::parse(bytes).unwrap_err();
            assert!(matches!(error, Error::Corrupt { record: "lock", .. }), "{bytes:?}");
        }
    }

    #[test]
    fn a_reader_waits_for_older_locks_that_will_change_the_key() {
        let cases = [
            (WriteKind::Put, 9, false),
            (WriteKind::Put, 10, true),
            (WriteKind::Delete, 11, true),
            (WriteKind::Lock, 11, false),
        ];
        for (kind, version, blocks) in cases {
            assert_eq!(
                lock(b"p", kind, 10, 0).blocks_read_at(version),
                blocks,
                "{kind:?} {version}"
            );
        }
    }

    #[test]
    fn a_lock_expires_at_the_end_of_its_time_to_live() {
        let at = |ms: u64| ms << LOGICAL_BITS;
        let lock = lock(b"p", WriteKind::Put, at(1000) + 7, 50);
        assert!(!lock.is_expired_at(at(1050) - 1));
        assert!(lock.is_expired_at(at(1050)));
        let eternal = Lock { ttl: u64::MAX, ..lock };
        assert!(!eternal.is_expired_at(u64::MAX - 1), "no overflow");
        assert!(eternal.is_expired_at(u64::MAX), "a forced rollback ends any lock");
    }
}
