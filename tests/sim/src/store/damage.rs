//! Damaged stores, as the real scheduler sees them.
//!
//! The simulated engines have no files that could be corrupt. So this module stands for the parts of a server that report
//! damage, and for the scheduler's comparer. The moves that follow are the real ones.

use std::collections::{BTreeMap, BTreeSet};

use proto::RegionId;
use proto::metapb::{Peer, RegionEpoch};
use proto::raft_serverpb::Fitness;
use proto::schedulerpb::StoreStats;
use raftstore::Admin;
use scheduler::cluster::findings::Finding;
use scheduler::schedule::core::Core;
use test_support::stores::SimulatedCluster;
use util::Rng;
use util::clock::Instant;

use super::check::{Property, Verdict};

static PROPERTY: Property = Property {
    name: "a damaged store gets no peer, and loses none before a comparison",
    source: "docs/operate/corruption.md",
};

/// The damage in a cluster.
pub(super) struct Damage {
    pub(super) stores: BTreeSet<u64>,
    /// The epochs at which each region was compared. A move goes on if its region splits meanwhile.
    compared: BTreeMap<RegionId, Vec<RegionEpoch>>,
    rng: Rng,
}

impl Damage {
    pub(super) fn new(rng: Rng) -> Self {
        Damage { stores: BTreeSet::new(), compared: BTreeMap::new(), rng }
    }

    /// Completes the heartbeat of a store.
    pub(super) fn describe(&self, stats: &mut StoreStats) {
        stats.is_damaged = self.stores.contains(&stats.store_id);
        stats.is_busy |= stats.is_damaged;
    }

    /// Keeps the damaged stores unfit, also after a restart, and compares some of the regions that wait for it.
    pub(super) fn tick(
        &mut self,
        core: &mut Core,
        cluster: &SimulatedCluster,
        is_healed: bool,
        now: Instant,
    ) {
        for router in self.stores.iter().filter_map(|store| cluster.router(*store)) {
            router.set_fitness(Fitness::Unfit);
        }
        for region in core.regions_to_compare(now) {
            if !is_healed && self.rng.chance(9, 10) {
                continue;
            }
            // At most one store fails to read its replica, so that a region can always get a leader that reads it.
            let worst = self.stores.first().filter(|_| region.voters().count() > 1 && !is_healed);
            let running =
                region.peers.iter().map(Peer::on_store).filter(|it| cluster.is_up(it.get()));
            let (unreadable, readable) = running.partition(|store| worst == Some(&store.get()));
            let epoch = region.epoch();
            self.compared.entry(region.region_id()).or_default().push(epoch);
            core.cluster.record_finding(
                region.region_id(),
                Finding { epoch, readable, unreadable },
                now,
            );
        }
    }

    /// Checks a command of the scheduler. Returns whether it replaces a peer because of damage.
    pub(super) fn check(&self, core: &Core, region: RegionId, command: &Admin) -> Verdict<bool> {
        let Admin::ReplacePeer { new, .. } = command else { return Ok(false) };
        // A later heartbeat of the same batch may have ended the operator.
        let Some(operator) = core.controller.get(region) else { return Ok(false) };
        if operator.desc != "replace-damaged-replica" {
            return Ok(false);
        }
        let is_compared = self.compared.get(&region).is_some_and(|it| it.contains(&operator.epoch));
        PROPERTY.require(is_compared, || format!("region {region} moves without a comparison"))?;
        let target = core.cluster.stores.get(new.on_store());
        let is_sound = target.is_some_and(|store| !store.is_damaged);
        PROPERTY
            .require(is_sound, || format!("region {region} moves to a damaged store: {new:?}"))?;
        Ok(true)
    }
}
