//! Random merges, and faults that target them.
//!
//! A merge needs all peers of two regions, and takes a few ticks. Random operators would rarely
//! start one, and random faults would rarely hit one. So the simulation targets one source for
//! a while, and adds faults at the moment when a store has applied a step of a merge.

use proto::metapb::{Peer, Region};
use proto::{RegionId, StoreId};
use raftstore::{Admin, Header, state};
use test_support::stores::scheduler::Operator;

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
        if let Some(target) = self.missed_target {
            return self.leave_behind(target);
        }
        if self.real_scheduler.is_some() {
            return;
        }
        if self.rng.chance(1, ATTEMPTS) {
            self.merge_source = None;
        }
        if self.merge_source.is_none() && self.rng.chance(self.params.merges, 1000) {
            let region = self.cluster.scheduler().random_region(&mut self.rng);
            if let Some(region) = &region
                && self.cluster.scheduler().regions().len() < 3
            {
                self.split(region);
            }
            self.merge_source = region.map(|region| region.id);
        }
        let Some(id) = self.merge_source else { return };
        let scheduler = self.cluster.scheduler();
        let regions = scheduler.regions();
        let Some([target, source]) = regions.windows(2).find(|pair| pair[1].id == id) else {
            self.merge_source = None;
            return;
        };
        let region = RegionId::new(id);
        if self.rng.chance(1, 20) {
            // A random region may not be adjacent, or may be on other stores.
            let any = self.rng.pick(&regions).unwrap_or(target);
            self.prepare_merge(source, any);
        } else if let Some(Peer { store_id, .. }) = unmatched(target, source) {
            let peer = Peer { id: scheduler.next_id(), store_id };
            scheduler.set_operator(region, Operator::AddPeer(peer));
        } else if let Some(peer) = unmatched(source, target) {
            if !self.corrupted_regions.contains(&id) {
                scheduler.set_operator(region, Operator::RemovePeer(peer));
            }
        } else {
            if self.rng.chance(1, 20) {
                self.reconnect();
            }
            self.prepare_merge(source, target);
        }
    }

    fn prepare_merge(&mut self, source: &Region, target: &Region) {
        let region = source.region_id();
        let Some(leader) = self.cluster.scheduler().leader(region) else { return };
        let header = Header { region, peer: Some(leader), epoch: source.epoch(), term: 0 };
        let admin = Admin::PrepareMerge { target: Box::new(target.clone()) };
        self.workload.change(&mut self.cluster, leader.store_id, header, admin);
    }

    /// Changes the target of a merge while a store is cut off, so that the store needs a snapshot.
    fn leave_behind(&mut self, region: RegionId) {
        if self.rng.chance(1, 40) {
            self.missed_target = None;
            return self.reconnect();
        }
        let Some(leader) = self.leader_delegate(region) else { return };
        let store = leader.peer.store_id;
        let epoch = leader.region.epoch();
        let applied = state::apply_state(&*self.cluster.engines(store).kv, region);
        match (self.rng.below(40), applied) {
            (0, _) => self.split(&leader.region),
            (1, _) if self.real_scheduler.is_none() => self.operate_on(&leader.region),
            (2..8, Ok(Some(applied))) => {
                let header = Header { region, peer: Some(leader.peer), epoch, term: 0 };
                let admin = Admin::CompactLog { index: applied.applied_index, term: leader.term };
                self.workload.change(&mut self.cluster, store, header, admin);
            }
            _ => {}
        }
    }

    /// Sometimes adds a fault or an operator, if a disk is the first to show this step of a merge.
    pub(super) fn disturb_merge(&mut self, region: &Region) {
        let Some(merge) = region.merge.filter(|_| !self.is_healed && !self.is_calm) else { return };
        let step = (region.id, region.epoch().version, region.epoch().conf_ver);
        // Before the seal, most faults only lead to a rollback.
        let share = if region.is_sealed() { 4 } else { 1 };
        if !self.merge_steps.insert(step) || !self.rng.chance(share, 5) {
            return;
        }
        let Some(&Peer { store_id: victim, .. }) = self.rng.pick(&region.peers) else { return };
        let kind = self.rng.below(10);
        self.cluster.trace.event(kind, || format!("disturbing the merge of {}: {kind}", region.id));
        self.cluster.counts.merges_disturbed += 1;
        match kind {
            0 | 1 => self.crash_one(victim),
            2 if self.cluster.is_up(victim) => {
                let is_kv = self.rng.chance(2, 3);
                let is_sync = self.rng.chance(1, 2);
                self.cluster.fail_disk(victim, is_kv, is_sync, self.rng.below(3));
            }
            3..7 => {
                // The store misses the end of the merge, and what follows.
                let target = if region.is_frozen() { merge.partner_id } else { region.id };
                self.missed_target = Some(RegionId::new(target));
                for other in self.stores() {
                    self.cluster.network().set_cut(other, victim, other != victim);
                }
            }
            7 => self.cluster.slow_down(victim, 1, 100),
            _ if self.real_scheduler.is_some() => self.split(region),
            _ => self.operate_on(region),
        }
    }
}
