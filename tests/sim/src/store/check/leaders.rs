//! A region has at most one leader in a term, and a key has at most one lease at a time.

use std::collections::BTreeMap;

use proto::RegionId;
use raft::StateRole;
use raftstore::ReadDelegate;
use raftstore::worker::raft::RaftWorker;
use test_support::rules;

use super::{Property, Verdict};

pub(crate) static LEASES: Property = Property {
    name: "a key has at most one lease at a time",
    source: "a lease is shorter than an election",
};

/// The leader of each region in each term.
#[derive(Debug, Default)]
pub(crate) struct Leaders {
    known: BTreeMap<RegionId, rules::Leaders>,
}

impl Leaders {
    /// Checks all peers of a store. Returns the number of new leaders.
    pub(crate) fn observe(&mut self, peers: &RaftWorker) -> Verdict<u64> {
        let mut elected = 0;
        for (region, own, status) in peers.statuses() {
            if status.soft_state.role != StateRole::Leader {
                continue;
            }
            let is_new = self.known.entry(region).or_default().add(own.id, status.term);
            let is_new = is_new.map_err(|violation| violation.in_region(region.get()))?;
            elected += u64::from(is_new);
        }
        Ok(elected)
    }
}

/// Checks that no key has two leases. Each argument is a store id, with the regions for which that store
/// has a valid lease.
pub(crate) fn check_leases(of: (u64, &[ReadDelegate]), others: (u64, &[ReadDelegate])) -> Verdict {
    for one in of.1 {
        for other in others.1 {
            let left = &one.region;
            let right = &other.region;
            LEASES.require(!left.overlaps(&right.start_key, &right.end_key), || {
                let a = of.0;
                let b = others.0;
                format!("store {a} has a lease in {one:?}, and store {b} one in {other:?}")
            })?;
        }
    }
    Ok(())
}
