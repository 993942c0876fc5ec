//! Compares the data of a store with the other replicas, if its engine could not prove that the files are complete.
//!
//! That is mostly the first start after version 0.4.0. The store takes part in Raft as usual, but nothing is read from a
//! range until a majority of its region has the same hash. The majority only decides who may serve; nothing is deleted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engine::{Engine, Unconfirmed};
use proto::StoreId;
use proto::metapb::Region;
use proto::region::ends_within;
use proto::tinykvext::{ProblemKind, ServerProblem};
use raftstore::{Router, state};
use rpc::Admin;
use rpc::admin::Hashed;
use server_common::problem;
use slog::{Logger, info, warn};
use tokio::time::sleep;
use util::Rng;
use util::clock::{Clock as _, SystemClock};

use super::{Blocked, kv_path};
use crate::config::Config;
use crate::member::give_up_leadership;
use crate::scheduler_adapter::SchedulerAdapter;

/// The pause after a failed comparison. It is random, so that the stores of a region do not all try again at once.
const PAUSE_MS: std::ops::Range<u64> = 200..2000;

pub(crate) struct Confirmation {
    mark: Unconfirmed,
    ranges: Vec<Region>,
}

impl Confirmation {
    /// Finds the ranges to compare. The peers must not run yet.
    pub(crate) fn open(config: &Config, kv: &Arc<dyn Engine>) -> raftstore::Result<Self> {
        let mark = Unconfirmed::of(&kv_path(config));
        let mut ranges = if mark.is_set() { state::live_regions(&**kv)? } else { Vec::new() };
        // A single replica has nothing to be compared with, so it is held back only if there is a sign of a loss.
        if !mark.has_unknown_tables() {
            ranges.retain(|region| region.peers.len() > 1);
        }
        Ok(Confirmation { mark, ranges })
    }

    /// Stops all reads of these ranges.
    pub(crate) fn withhold(&self, router: &Router) {
        router.unconfirmed().write().clone_from(&self.ranges);
    }

    /// Returns the progress for `status`.
    pub(crate) fn problem(router: &Router) -> Option<ServerProblem> {
        let left = router.unconfirmed().read().len();
        let text = format!("cannot prove that its files are complete; regions to compare: {left}");
        (left > 0).then(|| problem(ProblemKind::ReplicasUnconfirmed, text))
    }

    /// Runs until all ranges are confirmed, or an administrator has removed the mark.
    pub(crate) async fn run(self, router: &Router, scheduler: &SchedulerAdapter, log: &Logger) {
        let mut rng = Rng::new(SystemClock.seed());
        let mut admin = scheduler.new_admin();
        let next = || router.unconfirmed().read().last().cloned();
        while let Some(range) = next().filter(|_| self.mark.is_set()) {
            if let Err(reason) = Box::pin(confirm(&admin, router, &range)).await {
                warn!(log, "a replica is not confirmed yet"; "reason" => %reason);
                router.unconfirmed().write().rotate_right(1);
                sleep(Duration::from_millis(rng.range(PAUSE_MS))).await;
                admin = scheduler.new_admin();
            } else {
                router.unconfirmed().write().pop();
            }
        }
        self.mark.clear();
        let left = std::mem::take(&mut *router.unconfirmed().write());
        if !self.ranges.is_empty() {
            info!(log, "the store serves all its replicas"; "unconfirmed" => left.len());
        }
    }
}

/// Compares the regions that now cover a range, which may have split or merged since the start.
async fn confirm(admin: &Admin, router: &Router, range: &Region) -> Result<(), Blocked> {
    if range.peers.len() == 1 {
        return Err(Blocked::OnlyReplica(range.id));
    }
    let mut start = range.start_key.clone();
    loop {
        // A replica that needs a snapshot has no hash, and gets no snapshot before the confirmation.
        let is_enough = |hashed: &Hashed| is_confirmed(hashed, router.store());
        let hashed = admin.hash_replicas(&start, &mut BTreeSet::new()).await?;
        if !is_enough(&hashed) {
            if hashed.differs() {
                Box::pin(report_difference(admin, router, &start)).await?;
            }
            return Err(Blocked::Unverified(hashed.region.id));
        }
        if ends_within(&range.end_key, &hashed.region.end_key) {
            return Ok(());
        }
        start = hashed.region.end_key;
    }
}

/// Compares again, because a replica may differ for a moment while it replays its log. Fails if the difference remains.
async fn report_difference(admin: &Admin, router: &Router, start: &[u8]) -> Result<(), Blocked> {
    let hashed = admin.hash_replicas(start, &mut BTreeSet::new()).await?;
    let Some(difference) = hashed.comparison().filter(|_| hashed.differs()) else { return Ok(()) };
    // A scheduler of version 0.4.0 keeps no such record.
    let _ = admin.scheduler().put_comparison(&difference).await;
    // The eviction of leaders needs a store that has confirmed all its regions, and there may be none.
    give_up_leadership(router, hashed.region.region_id());
    Err(Blocked::Differing(hashed.region.id))
}

fn is_confirmed(hashed: &Hashed, own: StoreId) -> bool {
    // A peer that was removed never leads again.
    let Some(own) = hashed.region.peer_on_store(own) else { return true };
    let Some((_, hash)) = hashed.readable().find(|(peer, _)| peer == own) else { return false };
    hashed.region.has_majority(|peer| hashed.replicas.contains(&(*peer, Some(hash))))
}

#[cfg(test)]
mod tests {
    use proto::metapb::Peer;

    use super::*;

    #[test]
    fn a_majority_must_have_the_hash_of_this_store() {
        for (hashes, expected) in [
            (&[Some(5)][..], true),
            (&[Some(5), Some(5), None], true),
            (&[Some(5), Some(5), Some(6)], true),
            (&[Some(6), Some(5), Some(5)], false),
            (&[Some(5), Some(6), None], false),
            (&[Some(0), Some(0), Some(5)], false),
            (&[None, Some(5), Some(5)], false),
        ] {
            let peers = (1..).map(|id| Peer { id, store_id: id });
            let replicas: Vec<_> = peers.zip(hashes.to_vec()).collect();
            let region = Region::default().with_peers(replicas.iter().map(|(peer, _)| *peer));
            let hashed = Hashed { region, index: 9, replicas };
            assert_eq!(is_confirmed(&hashed, StoreId::new(1)), expected, "{hashes:?}");
        }
    }
}
