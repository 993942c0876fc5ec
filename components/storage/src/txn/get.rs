//! Reads one key at a timestamp.

use bytes::Bytes;

use super::{Keys, Query, View};
use crate::error::{KeyError, Locked, Result};
use crate::limits::Limits;
use crate::mvcc::{MvccReader, TS_MAX, encode_user_key};

/// Reads one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Get {
    /// The user key.
    pub key: Bytes,
    /// The timestamp to read at.
    pub version: u64,
}

impl Query for Get {
    /// The value, which may be empty.
    type Output = Option<Bytes>;

    fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_key(&self.key)
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn reads(&self) -> (Keys<'_>, u64) {
        (Keys::One(&self.key), self.version)
    }

    async fn execute(&self, view: &View<'_>) -> Result<Option<Bytes>> {
        view.reader.check(&encode_user_key(&self.key))?;
        let mut reader = MvccReader::new(view.reader);
        if let Some(lock) = reader.lock(&self.key)?
            && lock.blocks_read_at(self.version)
            && !self.may_bypass_lock(&lock.primary)
        {
            return Err(KeyError::Locked(Locked { key: self.key.clone(), lock }).into());
        }
        reader.value(&self.key, self.version)
    }
}

impl Get {
    /// Returns whether a read ignores the lock of a transaction with this primary key. A read at
    /// the maximum timestamp ignores the lock on the primary key itself: while this lock exists,
    /// the transaction is not committed. It does not ignore a lock on another key, because then the
    /// transaction may already be committed.
    fn may_bypass_lock(&self, primary: &Bytes) -> bool {
        self.version == TS_MAX && *primary == self.key
    }
}
