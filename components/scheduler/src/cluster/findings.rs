//! What the comparisons have found in the regions of damaged stores.
//!
//! A damaged store may have the last good copy of a region, or its leader may be unable to read it. So the scheduler
//! [waits for a comparison](crate::schedule::evacuation) before it moves such a replica. The findings are only in memory,
//! and a new leader of the schedulers compares again.

use std::time::Duration;

use proto::metapb::RegionEpoch;
use proto::{RegionId, StoreId};
use util::clock::Instant;

use super::Cluster;
use super::region::RegionInfo;

/// The result of a comparison in which no readable replicas have differed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Finding {
    /// The epoch of the region. The finding says nothing about another range, or about other peers.
    pub epoch: RegionEpoch,
    /// The stores that have read their whole replica.
    pub readable: Vec<StoreId>,
    /// The stores whose replica is corrupt. One with an I/O error is in neither list, because its copy may still be good.
    pub unreadable: Vec<StoreId>,
}

impl Finding {
    /// Returns whether the comparison has shown what the replica on a store is worth.
    pub(crate) fn covers(&self, store: StoreId) -> bool {
        self.readable.contains(&store) || self.unreadable.contains(&store)
    }
}

/// A finding, as the scheduler keeps it.
#[derive(Debug)]
pub(crate) struct Recorded {
    pub(crate) finding: Finding,
    /// The first and the last of the consecutive comparisons that have had this result.
    first: Instant,
    pub(crate) last: Instant,
}

impl Recorded {
    /// Returns for how long the comparisons have had the same result.
    pub(crate) fn duration(&self) -> Duration {
        self.last.since(self.first)
    }
}

impl Cluster {
    /// Records the result of a comparison.
    pub fn record_finding(&mut self, id: RegionId, finding: Finding, now: Instant) {
        let same = self.findings.get(&id).filter(|earlier| earlier.finding == finding);
        let first = same.map_or(now, |earlier| earlier.first);
        self.findings.insert(id, Recorded { finding, first, last: now });
    }

    /// Returns what is known about a region as it is now.
    pub(crate) fn finding(&self, region: &RegionInfo) -> Option<&Recorded> {
        self.findings.get(&region.id()).filter(|it| it.finding.epoch == region.epoch())
    }

    /// Drops the findings about the regions of a store that has just become damaged, because it may no longer be able to
    /// read them.
    pub(crate) fn forget_findings_on(&mut self, store: StoreId) {
        for region in self.regions.on_store(store) {
            self.findings.remove(&region.id());
        }
    }

    /// Drops the findings that no move needs any more.
    pub(crate) fn forget_findings(&mut self) {
        let is_damaged = |store| self.stores.is_damaged(store);
        let is_needed = |id| self.regions.get(id).is_some_and(|it| it.stores().any(is_damaged));
        self.findings.retain(|id, _| is_needed(*id));
    }
}
