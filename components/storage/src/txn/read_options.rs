//! What a read does at a lock. The course does not need this module: by default, the read returns the lock.
//!
//! TiKV's Go client resolves locks in the background. It retries its read immediately, and passes what it has learnt
//! at the primary keys:
//!
//! ```text
//!   x@5 = old,  lock of 10 = new      the request lists 10     as resolved     as committed     not at all
//!                                     the read returns         old             new              the lock
//! ```
//!
//! A wrong list harms only its own read, because nothing is written.

use engine::Cf;
use proto::Timestamp;

use super::View;
use crate::error::{Locked, Result};
use crate::limits::Limits;
use crate::mvcc::reader::value_is_missing;
use crate::mvcc::{MvccReader, Row, WriteKind, encode_key};

/// The locks that do not stop a read. Transactions are named by their start timestamps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// Transactions that are rolled back, or commit after the timestamp of the read.
    pub resolved: Vec<Timestamp>,
    /// Transactions that are committed at or before the timestamp of the read.
    pub committed: Vec<Timestamp>,
    /// Whether the read ignores all locks. It may then miss a part of a committed transaction.
    pub read_committed: bool,
}

impl ReadOptions {
    pub(super) fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_count(self.resolved.len() + self.committed.len())
    }

    /// Returns whether the read ignores the locks of a transaction.
    pub(super) fn ignores(&self, start_ts: Timestamp) -> bool {
        self.read_committed || self.resolved.contains(&start_ts)
    }

    /// Returns the row that a read at `version` finds at a locked key.
    pub(super) fn row(
        &self,
        view: &View<'_>,
        locked: Locked,
        version: Timestamp,
    ) -> Result<Option<Row>> {
        let Locked { key, lock } = locked;
        let value = if self.ignores(lock.ts) {
            MvccReader::new(view.reader).value(&key, version)?
        } else if self.committed.contains(&lock.ts) {
            // The key has no commit record yet, so the lock says what the transaction has written.
            let has_long_value = lock.kind == WriteKind::Put && lock.short_value.is_none();
            if has_long_value {
                let value = view.reader.get(Cf::Default, &encode_key(&key, lock.ts))?;
                Some(value.ok_or_else(|| value_is_missing(lock.ts))?)
            } else {
                lock.short_value
            }
        } else {
            return Ok(Some(Row::Locked(Locked { key, lock })));
        };
        Ok(value.map(|value| Row::Value { key, value }))
    }
}
