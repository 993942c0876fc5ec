//! The end of a run: all regions fall asleep, and then lose a store. No client is left that could wake them.

use std::collections::BTreeSet;

use raftstore::ReadDelegate;
use raftstore::worker::raft::RaftWorker;

use super::simulation::Simulation;
use super::{Property, Verdict};

static PROPERTY: Property = Property {
    name: "a follower sleeps only while it hears the store of its leader",
    source: "H2 of docs/hibernation.md",
};

/// The number of election timeouts for which the store is cut off.
const TIMEOUTS: u32 = 5;

impl Simulation {
    /// Checks that regions sleep and wake, if the settings of all stores allow sleep.
    pub(super) fn check_sleep(&mut self) -> Verdict {
        let stores = self.living_stores();
        let settings = self.cluster.settings();
        let is_off = |store: &u64| settings.of(*store).config.ticks().hibernate_after.is_none();
        if self.real_scheduler.is_some() || stores.iter().any(is_off) {
            return Ok(());
        }
        let mut slept = BTreeSet::new();
        self.wait_until("an idle region does not sleep", |simulation| {
            // An operator that cannot succeed would send commands for ever.
            for region in simulation.cluster.scheduler().regions() {
                simulation.cluster.scheduler().clear_operator(region.region_id());
            }
            let sleepers = simulation.sleepers().into_iter();
            let leaders = sleepers.filter(|view| view.leader == Some(view.peer));
            slept.extend(leaders.map(|view| view.region.id));
            let awake = simulation.newest()?.into_values().find(|one| !slept.contains(&one.id));
            Ok(awake.map(|region| format!("{region:?}")))
        })?;
        let Some(&lost) = self.rng.pick(&stores) else { return Ok(()) };
        self.cluster.trace.fault(lost, || format!("store {lost} is cut off while regions sleep"));
        self.cluster.network().partition(&[lost], &stores);
        self.pass(self.slowest_election() * TIMEOUTS)?;
        for view in self.sleepers() {
            let is_lost = view.leader.is_some_and(|leader| leader.store_id == lost);
            PROPERTY.require(is_lost == (view.peer.store_id == lost), || {
                format!("store {lost} is cut off, but this peer sleeps: {view:?}")
            })?;
        }
        self.cluster.network().heal();
        self.wait_until("the replicas are not equal after their sleep", Self::unequal)
    }

    fn sleepers(&self) -> Vec<ReadDelegate> {
        let mut views = Vec::new();
        for store in self.living_stores() {
            let regions = self.cluster.peers(store).map(RaftWorker::hibernated).unwrap_or_default();
            views.extend(regions.into_iter().filter_map(|region| self.view(store, region)));
        }
        views
    }
}
