//! Random operators: they add, replace and remove peers, transfer leaders and split regions.

use bytes::Bytes;
use proto::StoreId;
use proto::metapb::{Peer, Region};
use raftstore::{Admin, Header, SchedulerClient as _};
use test_support::stores::scheduler::Operator;

use super::simulation::Simulation;
use super::workload::name;

/// The maximum number of peers of a region.
const PEERS_MAX: usize = 5;

/// The minimum number of peers of a region. The last peer is never removed.
const PEERS_MIN: usize = 2;

impl Simulation {
    /// Starts a random operator.
    pub(super) fn operate(&mut self) {
        let Some(region) = self.cluster.scheduler().random_region(&mut self.rng) else { return };
        self.operate_on(&region);
    }

    /// Starts a random operator for this region.
    pub(super) fn operate_on(&mut self, region: &Region) {
        let mut idx = self.rng.below(self.params.operators.iter().sum());
        let kind = self.params.operators.iter().position(|weight| {
            let is_here = idx < *weight;
            idx = idx.saturating_sub(*weight);
            is_here
        });
        let operator = match kind {
            Some(0) => self.add_peer(region),
            Some(1) => self.remove_peer(region),
            Some(2) => self.rng.pick(&region.peers).copied().map(Operator::TransferLeader),
            Some(_) | None => {
                let region = self.waiting_region().unwrap_or_else(|| region.clone());
                self.split(&region);
                None
            }
        };
        if let Some(operator) = operator {
            self.cluster.trace.event(region.id, || format!("region {}: {operator}", region.id));
            self.cluster.scheduler().set_operator(region.region_id(), operator);
        } else if self.rng.chance(1, 4) {
            self.cluster.scheduler().clear_operator(region.region_id());
        }
    }

    fn add_peer(&mut self, region: &Region) -> Option<Operator> {
        let store_id = self.some_store();
        let is_here = region.peer_on_store(StoreId::new(store_id)).is_some();
        if is_here || region.peers.len() >= PEERS_MAX {
            return None;
        }
        let peer = Peer { id: self.cluster.scheduler().next_id(), store_id };
        if self.rng.chance(1, 3) {
            return Some(Operator::AddPeer(peer));
        }
        self.cluster.scheduler().expect_learners();
        if self.rng.chance(1, 2) {
            return Some(Operator::AddLearner(peer));
        }
        Some(Operator::ReplacePeer { old: *self.rng.pick(&region.peers)?, new: peer })
    }

    fn remove_peer(&mut self, region: &Region) -> Option<Operator> {
        // A region must not need a lost replica for its majority, until the replica is replaced.
        if region.peers.len() < PEERS_MIN || self.corrupted_regions.contains(&region.id) {
            return None;
        }
        self.rng.pick(&region.peers).copied().map(Operator::RemovePeer)
    }

    /// Sometimes returns a region in which a peer waits for a snapshot, so that the region changes
    /// before the snapshot arrives.
    fn waiting_region(&mut self) -> Option<Region> {
        if self.rng.chance(1, 2) {
            return None;
        }
        let scheduler = self.cluster.scheduler();
        let mut regions = scheduler.regions();
        regions.retain(|region| !scheduler.pending_peers(region.region_id()).is_empty());
        self.rng.pick(&regions).cloned()
    }

    /// Asks a leader to split its region, sometimes with an invalid key.
    pub(super) fn split(&mut self, region: &Region) {
        let scheduler = self.cluster.scheduler();
        let Some(leader) = scheduler.leader(region.region_id()) else { return };
        let Ok((new_region, mut new_peers)) = scheduler.ask_split(region) else { return };
        let keys = self.params.rates.keys as u64;
        let number = usize::try_from(self.rng.below(keys)).expect("keys are few");
        let key = match self.rng.below(8) {
            0 => region.start_key.clone(),
            1 => region.end_key.clone(),
            // A random key, which may be in another region.
            2 | 3 => name(number),
            _ => {
                let inside = self.split_keys.iter().cloned();
                let inside: Vec<Bytes> = inside.filter(|key| region.contains_inside(key)).collect();
                self.rng.pick(&inside).cloned().unwrap_or_default()
            }
        };
        if self.rng.chance(1, 10) {
            new_peers.pop();
        }
        let header = Header {
            region: region.region_id(),
            peer: Some(leader),
            epoch: region.epoch(),
            term: 0,
        };
        let split = Admin::Split { key, new_region, new_peers };
        self.workload.change(&mut self.cluster, leader.store_id, header, split);
    }
}
