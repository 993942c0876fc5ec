//! Releases pessimistic locks. Unlike a rollback, this leaves no record, so the transaction may go on.

use bytes::Bytes;
use proto::kvrpcpb::Context;

use crate::Kv;
use crate::error::Result;
use crate::limits::Limits;
use crate::mvcc::encode_user_key;
use crate::txn::{Command, KEYS_PER_TURN, Outcome, View};
use crate::yield_now::YieldNow;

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
        view.locks.release(self.start_ts, self.for_update_ts, || self.keys());
        Ok(Outcome::unchanged(()))
    }
}

impl Kv {
    /// Releases the pessimistic locks of all transactions in a range. A lock may be lost at any time, so this needs no latches.
    pub fn release_range(&self, start: &[u8], end: &[u8]) -> Result<()> {
        self.limits().check_start(start)?;
        self.limits().check_start(end)?;
        self.locks.remove_range(start, end);
        Ok(())
    }

    /// Releases any number of pessimistic locks; without keys, all that the transaction has in the region.
    pub async fn release_locks(&self, context: &Context, mut release: ReleaseLocks) -> Result<()> {
        release.check(self.limits())?;
        self.waits.cancel(release.start_ts);
        if release.keys.is_empty() {
            let reader = self.storage().snapshot(context).await?;
            release.keys = self.locks.keys_of(&*reader, |ts| ts == release.start_ts);
        }
        for keys in release.keys.chunks(KEYS_PER_TURN) {
            self.perform(context.into(), &ReleaseLocks { keys: keys.to_vec(), ..release }).await?;
            YieldNow::default().await;
        }
        Ok(())
    }
}
