//! Scatters a region: a new region has its peers on the same stores as the region from which it was split.
//!
//! Each peer moves to a store with fewer regions, if there is one. The leadership goes to a random one of the
//! resulting stores. A single operator moves one peer after the other.

use proto::StoreId;

use super::Context;
use super::filter::StoreRole;
use super::operator::{Kind, Operator, Step};
use crate::cluster::region::RegionInfo;
use crate::cluster::stores::Store;
use crate::error::{Error, Result};

impl Context<'_> {
    /// Returns an operator that scatters the region, or `None` if the region is already on the right stores.
    pub fn scatter(&mut self, region: &RegionInfo) -> Result<Option<Operator>> {
        let id = region.id();
        let Some(leader) = region.leader_store() else {
            return Err(Error::invalid(format!("region {id} has no leader yet")));
        };
        if region.meta.peers.len() != self.view.cluster.replicas() || !region.is_healthy() {
            return Err(Error::invalid(format!("region {id} is being repaired")));
        }
        if self.view.has_drained_store(region) {
            return Err(Error::invalid(format!("a store of region {id} is drained")));
        }
        // A restore asks for this, but only an administrator may choose among replicas that differ.
        if self.view.cluster.differs(&region.meta) {
            return Ok(None);
        }
        let moves = self.moves(region);
        let mut steps = Vec::new();
        for &(from, store) in &moves {
            let peer = self.ids.take_peer_id().ok_or_else(Error::no_ids)?;
            steps.extend([Step::AddPeer { store, peer }, Step::RemovePeer { store: from }]);
        }
        let goes = |store: StoreId| moves.iter().any(|&(from, _)| from == store);
        let stays = region.stores().filter(|&store| !goes(store));
        // The new leader must exist before the old one is removed.
        let removal = steps.iter().position(|step| *step == Step::RemovePeer { store: leader });
        let place = removal.unwrap_or(steps.len());
        let added = moves.iter().take(place.div_ceil(2)).map(|&(_, to)| to);
        let stores: Vec<StoreId> = stays.chain(added).collect();
        let able: Vec<StoreId> = self
            .stores(StoreRole::LeaderTarget)
            .map(Store::id)
            .filter(|id| stores.contains(id))
            .collect();
        if let Some(&to) = self.rng.pick(&able) {
            if to != leader {
                steps.insert(place, Step::TransferLeader { from: leader, to });
            }
        } else if goes(leader) {
            return Ok(None);
        }
        let kind = Kind::ADMIN.union(Kind::REGION).union(Kind::LEADER);
        let operator = Operator::new("scatter-region", region, kind, steps);
        Ok((!operator.steps().is_empty()).then_some(operator))
    }

    /// Returns the moves from the region's fullest stores to the emptiest other stores.
    fn moves(&self, region: &RegionInfo) -> Vec<(StoreId, StoreId)> {
        // New regions are empty and fill soon, so their number says more than their size.
        let loads = self.expected_loads();
        let regions = |store: StoreId| loads.get(&store).map_or(0, |load| load.regions);
        let mut stores: Vec<StoreId> = region.stores().collect();
        stores.sort_by_key(|&store| (std::cmp::Reverse(regions(store)), store));
        let mut moves = Vec::new();
        for (position, from) in stores.clone().into_iter().enumerate() {
            let placement = self.view.placement(stores.iter().copied(), Some(from));
            let allowed =
                self.stores(StoreRole::PeerTarget).filter(|store| placement.allows(store));
            let helps =
                |&to: &StoreId| region.peer_on(to).is_none() && regions(to) + 1 < regions(from);
            if let Some(to) = allowed.map(Store::id).filter(helps).min_by_key(|&to| regions(to)) {
                stores[position] = to;
                moves.push((from, to));
            }
        }
        moves
    }
}
