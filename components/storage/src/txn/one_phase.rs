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

use engine::WriteBatch;
use proto::RegionId;

use super::prewrite::Checked;
use super::{KEYS_PER_YIELD, Latches, Outcome, Prewrite, PrewriteOptions, Prewritten};
use crate::budget::Budget;
use crate::error::{Error, Result};
use crate::limits::Limits;
use crate::mvcc::MvccTxn;
use crate::storage::Reader;
use crate::timestamps::Oracle;
use crate::yield_now::YieldNow;

/// The dependencies of a one-phase commit.
#[derive(Clone, Copy)]
pub(crate) struct Committer<'a> {
    pub(crate) region: RegionId,
    pub(crate) latches: &'a Latches,
    pub(crate) oracle: &'a Oracle,
}

impl Prewrite {
    /// Returns what to write after the keys were checked. This may wait for a timestamp, but reads nothing.
    pub(crate) async fn decide(
        &self,
        checked: Checked,
        reader: &dyn Reader,
        limits: &Limits,
        budget: &dyn Budget,
        committer: Committer<'_>,
    ) -> Result<Outcome<Prewritten>> {
        let free = match checked {
            Checked::Free(free) => free,
            Checked::Committed(commit_ts) => {
                return Ok(Outcome::unchanged(Prewritten::Committed { commit_ts }));
            }
            Checked::Rejected(rejected) => {
                return Ok(Outcome::unchanged(Prewritten::Rejected(rejected)));
            }
        };
        // If an earlier copy of the request was declined, its client may be in the second phase.
        let was_declined = free.len() < self.mutations.len();
        if self.options.try_one_pc && !was_declined {
            match self.commit_ts(committer).await {
                Ok(commit_ts) => {
                    let writes = self.commit(reader, limits, commit_ts).await;
                    return Ok(Outcome { writes, response: Prewritten::Committed { commit_ts } });
                }
                Err(error) if self.options.max_commit_ts == 0 => return Err(error),
                Err(_) => {
                    util::mark!("a one-phase commit is declined");
                }
            }
        }
        Ok(Outcome {
            writes: self.lock(reader, limits, budget, &free).await?,
            response: Prewritten::Locked,
        })
    }

    async fn commit_ts(&self, committer: Committer<'_>) -> Result<u64> {
        committer.latches.publish(&self.primary, committer.region, self.start_ts);
        let ts = committer.oracle.next().await?;
        let PrewriteOptions { min_commit_ts, max_commit_ts, for_update_ts, .. } = self.options;
        let is_early = ts <= self.start_ts.max(for_update_ts) || ts < min_commit_ts;
        if is_early || (1..ts).contains(&max_commit_ts) {
            return Err(Error::invalid(format!(
                "commit timestamp {ts} is out of bounds; use timestamps from the scheduler"
            )));
        }
        Ok(ts)
    }

    /// Returns the records that both phases together would leave.
    async fn commit(&self, reader: &dyn Reader, limits: &Limits, commit_ts: u64) -> WriteBatch {
        let mut txn = MvccTxn::new(reader, self.start_ts);
        for (count, mutation) in (1..).zip(&self.mutations) {
            if count % KEYS_PER_YIELD == 0 {
                YieldNow::default().await;
            }
            // A status check needs a record at the primary key.
            if !mutation.only_checks() || *mutation.key() == self.primary {
                let lock = self.prepare(limits, &mut txn, mutation, 0);
                txn.put_commit(mutation.key(), commit_ts, &lock);
            }
        }
        txn.into_writes()
    }
}
