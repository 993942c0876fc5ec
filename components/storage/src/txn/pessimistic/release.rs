//! Releases pessimistic locks. Unlike a rollback, this leaves no record, so the transaction may continue.

use bytes::Bytes;
use proto::Timestamp;

use crate::error::Result;
use crate::limits::Limits;
use crate::mvcc::encode_user_key;
use crate::txn::{Command, Latched, Outcome, ReadPhase, View};

/// Releases pessimistic locks of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleaseLocks {
    /// The user keys.
    pub keys: Vec<Bytes>,
    /// The start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Locks that were taken after this timestamp stay, because the request may be late.
    pub for_update_ts: Timestamp,
}

impl Command for ReleaseLocks {
    fn check(&self, limits: &Limits) -> Result<()> {
        self.keys.iter().try_for_each(|key| limits.check_key(key))
    }

    fn latches(&self) -> Latched {
        Latched::Keys(self.keys.clone())
    }
}

impl ReadPhase for ReleaseLocks {
    type Output = Outcome<()>;

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<()>> {
        self.keys.iter().try_for_each(|key| view.reader.check(&encode_user_key(key)))?;
        view.locks.release(self.start_ts, self.for_update_ts, self.keys.clone());
        Ok(Outcome::unchanged(()))
    }
}
