//! The reads of TiKV's protocol: batch gets, scans with an end key, and reads through locks.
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

use bytes::Bytes;
use engine::Cf;

use super::{Get, KEYS_PER_YIELD, Keys, Query, Scan, View};
use crate::error::{KeyError, Locked, Result};
use crate::limits::{Limits, ResponseSize};
use crate::mvcc::reader::value_is_missing;
use crate::mvcc::{MvccReader, Row, WriteKind, encode_key};
use crate::yield_now::YieldNow;

/// The start timestamps of transactions whose outcome a reader knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownLocks {
    /// Those that are rolled back, or committed after the timestamp of the read.
    pub resolved: Vec<u64>,
    /// Those that are committed at or before the timestamp of the read.
    pub committed: Vec<u64>,
}

impl KnownLocks {
    fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_count(self.resolved.len() + self.committed.len())
    }

    /// Returns the row that a read at `version` finds at a locked key.
    pub(super) fn row(&self, view: &View<'_>, locked: Locked, version: u64) -> Result<Option<Row>> {
        let Locked { key, lock } = locked;
        let value = if self.resolved.contains(&lock.ts) {
            MvccReader::new(view.reader).value(&key, version)?
        } else if !self.committed.contains(&lock.ts) {
            return Ok(Some(Row::Locked(Locked { key, lock })));
        } else if lock.kind == WriteKind::Put && lock.short_value.is_none() {
            let value = view.reader.get(Cf::Default, &encode_key(&key, lock.ts))?;
            Some(value.ok_or_else(|| value_is_missing(lock.ts))?)
        } else {
            lock.short_value
        };
        Ok(value.map(|value| Row::Value { key, value }))
    }

    async fn get(&self, view: &View<'_>, get: &Get) -> Result<Option<Row>> {
        match get.execute(view).await {
            Ok(value) => Ok(value.map(|value| Row::Value { key: get.key.clone(), value })),
            Err(error) => {
                let Some(KeyError::Locked(locked)) = error.as_key_error() else {
                    return Err(error);
                };
                self.row(view, locked.clone(), get.version)
            }
        }
    }
}

/// A [`Get`] that reads through known locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TikvGet {
    /// The key and the timestamp.
    pub get: Get,
    /// The locks that do not stop the read.
    pub known: KnownLocks,
}

impl Query for TikvGet {
    type Output = Option<Bytes>;

    fn check(&self, limits: &Limits) -> Result<()> {
        self.known.check(limits)?;
        self.get.check(limits)
    }

    fn version(&self) -> u64 {
        self.get.version
    }

    fn reads(&self) -> (Keys<'_>, u64) {
        self.get.reads()
    }

    async fn execute(&self, view: &View<'_>) -> Result<Option<Bytes>> {
        match self.known.get(view, &self.get).await? {
            Some(Row::Value { value, .. }) => Ok(Some(value)),
            Some(Row::Locked(locked)) => Err(KeyError::Locked(locked).into()),
            None => Ok(None),
        }
    }
}

/// Reads several keys of a region in one snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchGet {
    /// The user keys.
    pub keys: Vec<Bytes>,
    /// The timestamp to read at.
    pub version: u64,
    /// The locks that do not stop the read.
    pub known: KnownLocks,
}

impl Query for BatchGet {
    /// The keys with a value or a lock, in the order of the request.
    type Output = Vec<Row>;

    fn check(&self, limits: &Limits) -> Result<()> {
        self.known.check(limits)?;
        limits.check_count(self.keys.len())?;
        self.keys.iter().try_for_each(|key| limits.check_key(key))
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn reads(&self) -> (Keys<'_>, u64) {
        (Keys::Many(&self.keys), self.version)
    }

    async fn execute(&self, view: &View<'_>) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        let mut size = ResponseSize::new(&view.limits, view.budget);
        for (count, key) in (1..).zip(&self.keys) {
            if count % KEYS_PER_YIELD == 0 || size.should_yield() {
                YieldNow::default().await;
            }
            let get = Get { key: key.clone(), version: self.version };
            if let Some(row) = self.known.get(view, &get).await? {
                size.add_row(&row)?;
                rows.push(row);
            }
        }
        Ok(rows)
    }
}

/// A [`Scan`] with an end key, which reads through known locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TikvScan {
    /// The start, the direction, the limit and the timestamp.
    pub scan: Scan,
    /// The first user key that is not read. In reverse direction, the last one that is read. Empty means no end.
    pub end: Bytes,
    /// Whether the values in the response are empty.
    pub keys_only: bool,
    /// The locks that do not stop the read.
    pub known: KnownLocks,
}

impl Query for TikvScan {
    type Output = Vec<Row>;

    fn check(&self, limits: &Limits) -> Result<()> {
        self.known.check(limits)?;
        limits.check_start(&self.end)?;
        self.scan.check(limits)
    }

    fn version(&self) -> u64 {
        self.scan.version
    }

    fn reads(&self) -> (Keys<'_>, u64) {
        let (lower, upper) = self.scan.bounds(&self.end);
        (Keys::Range(lower, upper), self.scan.version)
    }

    async fn execute(&self, view: &View<'_>) -> Result<Vec<Row>> {
        self.scan.rows(view, &self.end, self.keys_only, &self.known).await
    }
}
