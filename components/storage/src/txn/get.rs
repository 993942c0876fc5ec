//! Reads one key at a timestamp.

use bytes::Bytes;
use proto::Timestamp;

use super::{Keys, Query, ReadOptions, ReadPhase, View};
use crate::error::{KeyError, Locked, Result};
use crate::limits::Limits;
use crate::mvcc::{Lock, MvccReader, Row, encode_user_key};
use crate::pipeline::ReadKind;

/// Reads one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Get {
    /// The user key.
    pub key: Bytes,
    /// The timestamp to read at.
    pub version: Timestamp,
    /// The locks that do not stop the read.
    pub options: ReadOptions,
}

impl Query for Get {
    fn check(&self, limits: &Limits) -> Result<()> {
        self.options.check(limits)?;
        limits.check_key(&self.key)
    }

    fn version(&self) -> Timestamp {
        self.version
    }

    fn reads(&self) -> (Keys<'_>, Timestamp) {
        (Keys::One(&self.key), self.version)
    }
}

impl ReadPhase for Get {
    /// The value, which may be empty.
    type Output = Option<Bytes>;

    const KIND: ReadKind = ReadKind::Short;

    /// Reads the value. The encoded key must be in the region. If a lock blocks the read, `on_lock` decides the
    /// result, unless `may_bypass_lock` allows the read to ignore the lock.
    async fn execute(&self, view: &View<'_>) -> Result<Option<Bytes>> {
        view.reader.check(&encode_user_key(&self.key))?;
        let mut reader = MvccReader::new(view.reader);
        if let Some(lock) = reader.lock(&self.key)?
            && lock.blocks_read_at(self.version)
            && !self.may_bypass_lock(&lock)
        {
            return self.on_lock(view, lock);
        }
        reader.value(&self.key, self.version)
    }
}

impl Get {
    /// Creates a read that stops at locks.
    pub fn new(key: Bytes, version: Timestamp) -> Self {
        Get { key, version, options: ReadOptions::default() }
    }

    /// Fails with a lock that blocks the read, unless the client knows the outcome of its transaction.
    fn on_lock(&self, view: &View<'_>, lock: Lock) -> Result<Option<Bytes>> {
        let locked = Locked { key: self.key.clone(), lock };
        match self.options.row(view, locked, self.version)? {
            Some(Row::Locked(locked)) => Err(KeyError::Locked(locked).into()),
            Some(Row::Value { value, .. }) => Ok(Some(value)),
            None => Ok(None),
        }
    }

    /// Returns whether a read ignores this lock. A read at
    /// the maximum timestamp ignores the lock on the primary key itself: while this lock exists,
    /// the transaction is not committed. It does not ignore a lock on another key, because then the
    /// transaction may already be committed. So may an async commit, whose locks it never ignores.
    fn may_bypass_lock(&self, lock: &Lock) -> bool {
        self.version == Timestamp::MAX && lock.primary == self.key && !lock.is_async
    }
}
