//! Random merges, and faults that aim at them.
//!
//! A merge needs all peers of two regions, and takes a few ticks. Random operators would rarely
//! start one, and random faults would rarely meet one. So the simulation stays with one source for
//! a while, and disturbs the regions that are in the middle of a merge.

use proto::metapb::{Peer, Region};
use proto::{RegionId, StoreId};
use raftstore::{Admin, Header, RegionView, Router};

use super::scheduler::Operator;
use super::simulation::Simulation;

/// The average number of attempts to merge one source.
const ATTEMPTS: u64 = 60;

/// Returns a peer of `region` on a store without a peer of `other`.
fn unmatched(region: &Region, other: &Region) -> Option<Peer> {
    let is_alone = |peer: &&Peer| other.peer_on_store(StoreId::new(peer.store_id)).is_none();
    region.peers.iter().find(is_alone).copied()
}

impl Simulation {
    /// Performs the next step towards a merge: chooses a source, moves one of its peers to the
    /// stores of the target, or asks its leader.
    pub(super) fn advance_merge(&mut self) {
        if self.rng.chance(1, ATTEMPTS) {
            self.merge_source = None;
        }
        if self.merge_source.is_none() && self.rng.chance(self.params.merges, 1000) {
            let region = self.world.scheduler().random_region(&mut self.rng);
            self.merge_source = region.map(|region| region.id);
        }
        let Some(id) = self.merge_source else { return };
        let scheduler = self.world.scheduler();
        let regions = scheduler.regions();
        let Some([target, source]) = regions.windows(2).find(|pair| pair[1].id == id) else {
            self.merge_source = None;
            return;
        };
        let region = RegionId::new(id);
        if self.rng.chance(1, 20) {
            // Any region may be no neighbour, or on other stores.
            let any = self.rng.pick(&regions).unwrap_or(target);
            self.prepare_merge(source, any);
        } else if let Some(Peer { store_id, .. }) = unmatched(target, source) {
            let peer = Peer { id: scheduler.next_id(), store_id };
            scheduler.set_operator(region, Operator::AddPeer(peer));
        } else if let Some(peer) = unmatched(source, target) {
            if !self.damaged_regions.contains(&id) {
                scheduler.set_operator(region, Operator::RemovePeer(peer));
            }
        } else {
            self.prepare_merge(source, target);
        }
    }

    fn prepare_merge(&mut self, source: &Region, target: &Region) {
        let region = source.region_id();
        let Some(leader) = self.world.scheduler().leader(region) else { return };
        let header = Header { region, peer: Some(leader), epoch: source.epoch(), term: 0 };
        let admin = Admin::PrepareMerge { target: Box::new(target.clone()) };
        self.workload.change(&mut self.world, leader.store_id, header, admin);
    }

    /// Sometimes adds a fault or an operator to a region that takes part in a merge.
    pub(super) fn disturb_merge(&mut self) {
        let store = self.some_store();
        let mut views = self.world.router(store).map(Router::views).unwrap_or_default();
        views.retain(|view| view.region.merge.is_some());
        let Some(RegionView { region, .. }) = self.rng.pick(&views) else { return };
        // Before the seal, most faults only lead to a rollback.
        if !self.rng.chance(1, if region.is_sealed() { 2 } else { 12 }) {
            return;
        }
        let Some(&Peer { store_id: victim, .. }) = self.rng.pick(&region.peers) else { return };
        let kind = self.rng.below(8);
        self.world.trace.event(kind, || format!("disturbing the merge of {}: {kind}", region.id));
        self.world.counts.merges_disturbed += 1;
        match kind {
            0 | 1 => self.crash_one(victim),
            2 if self.world.is_up(victim) => {
                let (is_kv, is_sync) = (self.rng.chance(2, 3), self.rng.chance(1, 2));
                self.world.fail_disk(victim, is_kv, is_sync, self.rng.below(3));
            }
            3 | 4 => {
                // The store misses the end of the merge, and what follows.
                for other in self.stores() {
                    self.world.network().set_cut(other, victim, other != victim);
                }
            }
            5 => self.world.slow_down(victim, 1, 100),
            _ if self.real_scheduler.is_some() => self.split(region),
            _ => self.operate_on(region),
        }
    }
}
