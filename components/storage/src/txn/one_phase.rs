//! One-phase commit: a prewrite commits a transaction within one region in a single write.
//!
//! ```text
//!   latch -> snapshot -> check -> publish -> fetch the commit timestamp -> write the commit records
//!                                 |-------------------- readers wait ----------------------------|
//! ```
//!
//! Publishing the keys in memory makes their readers wait. A reader that came before that already had its timestamp, so
//! it reads below the commit. A later reader waits until the outcome of the write is known. A reader at another leader,
//! or in a region that was split off, cannot miss the commit either: the write is applied only in the term and the
//! epoch of its snapshot.
//!
//! Without a suitable timestamp, the store *declines* 1PC and falls back to 2PC: it writes ordinary locks, and the
//! client commits them.
//!
//! Unlike here, TiKV computes the commit timestamp from the highest read timestamp (`max_ts`). That saves a round trip
//! to the scheduler, but timestamps are then no longer unique.

use super::async_commit::EarlierLocks;
use super::prewrite::FreeKeys;
use super::{KEYS_PER_YIELD, Outcome, Prewrite, PrewriteOptions, Prewritten};
use crate::error::{Error, Result};
use crate::mvcc::MvccTxn;
use crate::pipeline::{Writer, YieldNow};
use proto::Timestamp;

impl Prewrite {
    /// Returns the records that both phases together would leave, or `None` if the store declines.
    pub(super) async fn commit_in_one_phase(
        &self,
        free: &FreeKeys,
        writer: &Writer<'_>,
    ) -> Result<Option<Outcome<Prewritten>>> {
        // If an earlier copy of the request was declined, its client may be in the second phase.
        if free.earlier != EarlierLocks::None {
            return Ok(None);
        }
        let Some(commit_ts) = self.publish(writer).await? else { return Ok(None) };
        let mut txn = MvccTxn::new(writer.reader, self.start_ts);
        for (count, mutation) in (1..).zip(&self.mutations) {
            if count % KEYS_PER_YIELD == 0 {
                YieldNow::default().await;
            }
            // A status check needs a record at the primary key.
            if !mutation.only_checks() || *mutation.key() == self.primary {
                let lock = self.prepare(writer.limits, &mut txn, mutation, 0);
                txn.put_commit(mutation.key(), commit_ts, &lock);
            }
        }
        let response = Prewritten::Committed { commit_ts };
        Ok(Some(Outcome { writes: txn.into_writes(), response }))
    }

    /// Publishes the keys, and fetches a timestamp for the commit. Returns `None` if the store declines.
    pub(super) async fn publish(&self, writer: &Writer<'_>) -> Result<Option<Timestamp>> {
        let fetched = writer.commit_ts(self.start_ts).await;
        // A client that sends no `max_commit_ts` cannot fall back to two phases, so it gets the error.
        let can_fall_back = !self.options.max_commit_ts.is_zero();
        match fetched.and_then(|ts| self.check_commit_ts(ts)) {
            Ok(ts) => Ok(Some(ts)),
            Err(error) if !can_fall_back => Err(error),
            Err(_) => {
                util::mark!("a one-phase or async commit is declined");
                Ok(None)
            }
        }
    }

    fn check_commit_ts(&self, ts: Timestamp) -> Result<Timestamp> {
        let PrewriteOptions { min_commit_ts, max_commit_ts, for_update_ts, .. } = self.options;
        // The commit must come after everything that the transaction has read.
        let last_read_ts = self.start_ts.max(for_update_ts);
        let is_early = ts <= last_read_ts || ts < min_commit_ts;
        let is_late = !max_commit_ts.is_zero() && max_commit_ts < ts;
        if is_early || is_late {
            return Err(Error::invalid(format!(
                "the request permits no commit at {ts}; take its timestamps from the scheduler"
            )));
        }
        Ok(ts)
    }
}
