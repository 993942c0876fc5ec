//! Releases pessimistic locks. Unlike a rollback, this leaves no record, so the transaction may continue.

use bytes::Bytes;

use crate::error::Result;
use crate::limits::Limits;
use crate::mvcc::encode_user_key;
use crate::txn::{Command, Outcome, View};

/// Releases pessimistic locks of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleaseLocks {
    /// The user keys.
    pub keys: Vec<Bytes>,
    /// The start timestamp of the transaction.
    pub start_ts: u64,
    /// Locks that were taken after this timestamp stay, because the request may be late.
    pub for_update_ts: u64,
}

impl Command for ReleaseLocks {
    type Output = ();

    fn check(&self, limits: &Limits) -> Result<()> {
        self.keys.iter().try_for_each(|key| limits.check_key(key))
    }

    fn keys(&self) -> Vec<Bytes> {
        self.keys.clone()
    }

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<()>> {
        self.keys.iter().try_for_each(|key| view.reader.check(&encode_user_key(key)))?;
        view.locks.release(self.clone());
        Ok(Outcome::unchanged(()))
    }
}
