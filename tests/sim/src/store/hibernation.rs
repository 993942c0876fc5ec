//! The end of a run: all regions hibernate, and then lose a store. No client is left that could wake them.

use std::collections::BTreeSet;

use raftstore::ReadDelegate;
use raftstore::worker::raft::RaftWorker;

use super::simulation::Simulation;
use super::{Property, Verdict};

static PROPERTY: Property = Property {
    name: "a follower hibernates only while it gets heartbeats from the store of its leader",
    source: "docs/internals/hibernation.md",
};

/// The number of election timeouts for which the store is cut off.
const TIMEOUTS: u32 = 5;

impl Simulation {
    /// Checks that regions hibernate and wake, if the settings of all stores allow hibernation.
    pub(super) fn check_hibernation(&mut self) -> Verdict {
        let stores = self.live_stores();
        let settings = self.cluster.settings();
        let is_off = |store: &u64| settings.of(*store).config.ticks().hibernate_after.is_none();
        if self.real_scheduler.is_some() || stores.iter().any(is_off) {
            return Ok(());
        }
        let mut hibernated = BTreeSet::new();
        self.wait_until("an idle region does not hibernate", |simulation| {
            // An operator that cannot succeed would send commands forever.
            for region in simulation.cluster.scheduler().regions() {
                simulation.cluster.scheduler().clear_operator(region.region_id());
            }
            let hibernated_peers = simulation.hibernated_peers().into_iter();
            let leaders =
                hibernated_peers.filter(|delegate| delegate.leader == Some(delegate.peer));
            hibernated.extend(leaders.map(|delegate| delegate.region.id));
            let awake =
                simulation.newest()?.into_values().find(|one| !hibernated.contains(&one.id));
            Ok(awake.map(|region| format!("{region:?}")))
        })?;
        let Some(&lost) = self.rng.pick(&stores) else { return Ok(()) };
        self.cluster
            .trace
            .fault(lost, || format!("store {lost} is cut off while regions hibernate"));
        self.cluster.network().partition(&[lost], &stores);
        self.pass(self.slowest_election() * TIMEOUTS)?;
        for delegate in self.hibernated_peers() {
            let is_lost = delegate.leader.is_some_and(|leader| leader.store_id == lost);
            PROPERTY.require(is_lost == (delegate.peer.store_id == lost), || {
                format!("store {lost} is cut off, but this peer is hibernated: {delegate:?}")
            })?;
        }
        self.cluster.network().heal();
        self.wait_until("the replicas are not equal after hibernation", Self::unequal)
    }

    fn hibernated_peers(&self) -> Vec<ReadDelegate> {
        let mut delegates = Vec::new();
        for store in self.live_stores() {
            let regions = self.cluster.peers(store).map_or_default(RaftWorker::hibernated);
            delegates.extend(regions.into_iter().filter_map(|region| self.delegate(store, region)));
        }
        delegates
    }
}
