//! The steps that change regions. Each of them leaves every region a majority of running stores.

use proto::metapb::Region;
use proto::raft_serverpb::PeerState;
use proto::tinykvext::Role;
use proto::{RegionId, StoreId};
use rpc::Cluster as _;
use tinykv_client::error::Cause;

use crate::ctl::{Attempt, until};
use crate::fixture::Fixture;
use crate::model::{Key, NAMES};
use crate::stores::State;

/// Returns the stores of a region.
pub(crate) fn members(region: &Region) -> Vec<u64> {
    region.peers.iter().map(|peer| peer.store_id).collect()
}

pub(crate) fn has_majority(members: &[u64], stores: &[u64]) -> bool {
    members.iter().filter(|store| stores.contains(store)).count() > members.len() / 2
}

/// Returns the transactional keys at which a region can be split.
fn names_inside(region: &Region) -> Vec<&'static str> {
    let is_inside = |name: &&str| region.contains_inside(&Key::Txn((*name).into()).position());
    NAMES.into_iter().filter(is_inside).collect()
}

impl Fixture<'_> {
    pub(crate) async fn split(&mut self) {
        // Only a long key becomes a raw boundary.
        let arguments = format!("{}{}", self.choose(&NAMES), self.choose(&["", "0000000 --raw"]));
        self.change("split", &arguments).await;
        let is_raw = self.regions.iter().any(|region| region.start_key.len() == 8);
        self.history.count("a boundary is a raw key", is_raw);
    }

    /// Splits the largest region in three, and gives the middle part a replica on another store.
    pub(crate) async fn split_and_spread(&mut self) {
        let mut names = self.regions.iter().map(names_inside).max_by_key(Vec::len).unwrap();
        self.rng.shuffle(&mut names);
        let [first, second, ..] = names[..] else { return };
        self.change("split", first).await;
        self.change("split", second).await;
        let middle = self.region_of(&Key::Txn(first.min(second).into()));
        self.add_peer_to(&middle).await;
    }

    pub(crate) async fn add_peer(&mut self) {
        let region = self.any_region();
        // If the command accepted this store, a region with one replica would never settle.
        if let Some(store) = self.stores_in(State::Forgotten).first() {
            self.change("add-peer", &format!("{} {store}", region.id)).await;
        }
        self.add_peer_to(&region).await;
    }

    pub(crate) async fn add_peer_to(&mut self, region: &Region) {
        if let Some(store) = self.free_store(region) {
            self.change("add-peer", &format!("{} {store}", region.id)).await;
        }
    }

    /// Removes any peer. The command itself must reject the removal of the last replica, or a loss of the quorum.
    pub(crate) async fn remove_peer(&mut self) {
        let region = self.any_region();
        let store = self.choose(&members(&region));
        self.change("remove-peer", &format!("{} {store}", region.id)).await;
    }

    pub(crate) async fn move_peer(&mut self) {
        let region = self.any_region();
        let running = self.stores_in(State::Running);
        let from = self.choose(&members(&region));
        // The scheduler's operator would wait for a missing member.
        if members(&region).iter().all(|store| running.contains(store))
            && let Some(to) = self.free_store(&region)
        {
            self.change("move-peer", &format!("{} {from} {to}", region.id)).await;
        }
    }

    pub(crate) fn region_of(&self, key: &Key) -> Region {
        self.regions.iter().find(|region| region.contains(&key.position())).unwrap().clone()
    }

    fn any_region(&mut self) -> Region {
        self.rng.pick(&self.regions).unwrap().clone()
    }

    /// Chooses a running store without a peer of the region.
    fn free_store(&mut self, region: &Region) -> Option<u64> {
        let mut stores = self.stores_in(State::Running);
        stores.retain(|store| !members(region).contains(store));
        self.rng.pick(&stores).copied()
    }

    /// Runs a command that may be rejected.
    pub(crate) async fn change(&mut self, command: &'static str, arguments: &str) {
        let output = self.ctl(&format!("{command} {arguments}")).finish().await;
        self.history.count(command, output.is_some());
        self.settle().await;
    }

    /// Waits until each key has a leader, and each running store has exactly its replicas, with all entries applied.
    pub(crate) async fn settle(&mut self) {
        let regions = until("the regions to settle", async || self.settled_regions().await).await;
        if regions != self.regions {
            let describe = |region: &Region| {
                let start = region.start_key[..region.start_key.len().min(2)].escape_ascii();
                format!("{} from '{start}' on {:?}", region.id, members(region))
            };
            let parts: Vec<String> = regions.iter().map(describe).collect();
            self.history.note(&format!("regions: {}", parts.join(", ")));
        }
        self.regions = regions;
    }

    async fn settled_regions(&self) -> Attempt<Vec<Region>> {
        let found = self.main.client.scheduler().scan_regions(b"", b"", 0).await?;
        let regions: Vec<Region> = found.iter().map(|found| found.region.clone()).collect();
        // The end of the last region is empty, like the start of the first one.
        let mut neighbours = regions.iter().zip(regions.iter().cycle().skip(1));
        if regions.is_empty() || neighbours.any(|(left, right)| left.end_key != right.start_key) {
            return Err(format!("the scheduler knows only {regions:?}").into());
        }
        let admin = self.main.client.admin();
        let running = self.stores_in(State::Running);
        if regions.iter().any(|region| region.merge.is_some() || region.is_changing_peers()) {
            return Err(format!("a merge or a promotion has not ended: {regions:?}").into());
        }
        // `recover` may bring a merged region back.
        for &id in self.merged.iter().filter(|id| regions.iter().all(|region| region.id != **id)) {
            for &store in &running {
                if let Some(found) = self.replica(store, id).await? {
                    return Err(format!("store {store} keeps the merged {found:?}").into());
                }
            }
        }
        let mut last_indexes = Vec::new();
        for found in found {
            let leader = found.leader.filter(|leader| running.contains(&leader.store_id));
            let leader = leader.ok_or_else(|| format!("the leader is missing: {found:?}"))?;
            let state = admin.raft_state(leader.on_store(), RegionId::new(found.region.id)).await?;
            if state.role() != Role::Leader {
                return Err(format!("the leader does not lead: {found:?}").into());
            }
            last_indexes.push(state.last_index);
        }
        for (region, last_index) in regions.iter().zip(last_indexes) {
            for &store in &running {
                let expected = members(region).contains(&store).then_some((region, last_index));
                let found = self.replica(store, region.id).await?;
                if found.as_ref().map(|(region, applied)| (region, *applied)) != expected {
                    return Err(format!("store {store} has {found:?}, not {expected:?}").into());
                }
            }
        }
        Ok(regions)
    }

    /// Returns the region and the applied index of a replica with data.
    async fn replica(&self, store: u64, region: u64) -> Attempt<Option<(Region, u64)>> {
        let state = match self
            .main
            .client
            .admin()
            .region_state(StoreId::new(store), RegionId::new(region))
            .await
        {
            Err(error) if matches!(error.cause(), Cause::NotFound(_)) => return Ok(None),
            state => state?,
        };
        let is_removed = state.peer_state() == PeerState::Tombstone;
        let has_data = |region: &Region| !is_removed && !region.is_uninitialized();
        Ok(state.region.filter(has_data).map(|region| (region, state.applied_index)))
    }
}
