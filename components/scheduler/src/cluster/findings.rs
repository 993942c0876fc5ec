//! What the comparisons have found in the regions of damaged stores.
//!
//! A damaged store may have the last good copy of a region, or its leader may be unable to read it. So the scheduler
//! [waits for a comparison](crate::schedule::evacuation) before it moves such a replica. The findings are only in memory,
//! and a new leader of the schedulers compares again.

use proto::metapb::{Peer, RegionEpoch};
use proto::{RegionId, StoreId};
use util::clock::Instant;

use super::Cluster;
use super::region::RegionInfo;

/// The result of a comparison in which no readable replicas have differed.
#[derive(Clone, Debug, Default)]
pub struct Finding {
    /// The epoch of the region. The finding says nothing about another range, or about other peers.
    pub epoch: RegionEpoch,
    /// The stores that have read their whole replica.
    pub readable: Vec<StoreId>,
    /// The stores that have failed to read their replica.
    pub unreadable: Vec<StoreId>,
}

/// A finding, as the scheduler keeps it.
#[derive(Debug)]
pub(crate) struct Recorded {
    pub(crate) finding: Finding,
    /// Whether every voter has taken part that was able to.
    pub(crate) is_complete: bool,
    pub(crate) at: Instant,
}

impl Cluster {
    /// Records the result of a comparison.
    pub fn record_finding(&mut self, id: RegionId, finding: Finding, now: Instant) {
        let Some(region) = self.regions.get(id) else { return };
        let is_accounted_for = |peer: &Peer| {
            let store = peer.on_store();
            let has_hashed =
                finding.readable.contains(&store) || finding.unreadable.contains(&store);
            // A replica that is down or far behind does not reach the entry at which the others compute their hashes.
            // It may never do so, for example because the disk of its damaged store has filled up.
            has_hashed || !region.is_peer_healthy(peer.peer_id())
        };
        let is_complete = region.meta.voters().all(is_accounted_for);
        self.findings.insert(id, Recorded { finding, is_complete, at: now });
    }

    /// Returns what is known about a region as it is now.
    pub(crate) fn finding(&self, region: &RegionInfo) -> Option<&Recorded> {
        self.findings.get(&region.id()).filter(|it| it.finding.epoch == region.epoch())
    }

    /// Drops the findings that no move needs any more. They must not vouch for a region at the next damage.
    pub(crate) fn forget_findings(&mut self) {
        let is_damaged = |store| self.stores.get(store).is_some_and(|it| it.is_damaged);
        let is_needed = |id| self.regions.get(id).is_some_and(|it| it.stores().any(is_damaged));
        self.findings.retain(|id, _| is_needed(*id));
    }
}
