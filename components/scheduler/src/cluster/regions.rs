//! The known regions, by key, by id and by store.
//!
//! ```text
//! by key   "" [1]------- g [2]---- n         t [4]--------     no region is known in [n, t)
//! by id     1 -> [1]   2 -> [2]   4 -> [4]
//! by store  store 1: leads 1 4, follows 2    store 2: leads 2, follows 1 4
//! ```
//!
//! # Invariants
//!
//! - **No overlap:** known regions never overlap. A new region evicts those that it overlaps.
//! - **Consistent indexes:** the indexes by key, by id and by store contain the same regions.
//! - **Consistent counters:** `leaderless` counts the regions without a known leader, `connected_ends` the regions
//!   whose end is the start of the next region, and `replicas` the regions by their number of peers. The counters
//!   avoid full scans, which would take too long for a million regions.
//!
//! [`heartbeat`](super::heartbeat) decides whether a region may replace the known ones.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use proto::region::is_before_end;
use proto::{RegionId, StoreId};
use util::Rng;

use super::region::RegionInfo;

/// Maximum number of regions that a scheduler samples. More would delay the heartbeats.
const SAMPLE_MAX: usize = 64;

/// All known regions.
#[derive(Debug, Default)]
pub struct Regions {
    starts: BTreeMap<Bytes, Arc<RegionInfo>>,
    ids: BTreeMap<RegionId, Arc<RegionInfo>>,
    stores: BTreeMap<StoreId, StoreRegions>,
    leaderless: usize,
    connected_ends: usize,
    /// The number of regions, by number of peers.
    replicas: BTreeMap<usize, usize>,
}

/// The regions on one store.
#[derive(Debug, Default)]
struct StoreRegions {
    leaders: RegionSet,
    followers: RegionSet,
    pending: RegionSet,
    leader_mib: u64,
    follower_mib: u64,
    leaderless: u64,
    work: u64,
    unmeasured: u64,
}

/// The load of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Number of regions that the store leads.
    pub leaders: u64,
    /// Number of regions with a peer on the store.
    pub regions: u64,
    /// Number of peers on the store that lag far behind.
    pub pending: u64,
    /// Size of the regions that the store leads, in mebibytes.
    pub leader_mib: u64,
    /// Size of the regions with a peer on the store, in mebibytes.
    pub region_mib: u64,
    /// The [work](RegionInfo::follower_work) of all peers on the store.
    pub work: u64,
    /// Number of peers on the store whose work is unknown.
    pub unmeasured: u64,
}

/// The role of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerRole {
    /// The leader.
    Leader,
    /// A follower.
    Follower,
    /// A peer that lags far behind, regardless of its role.
    Pending,
}

impl Regions {
    /// Returns the number of regions.
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Returns whether there are no regions.
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Returns whether the known regions cover all keys.
    pub fn covers_all_keys(&self) -> bool {
        self.starts.contains_key(&b""[..]) && self.connected_ends == self.len()
    }

    /// Returns whether the known regions cover all keys, and the leaders of all of them are known.
    pub fn is_complete(&self) -> bool {
        self.covers_all_keys() && self.leaderless == 0
    }

    /// Returns the smallest number of peers of any region.
    pub fn fewest_replicas(&self) -> Option<usize> {
        self.replicas.keys().next().copied()
    }

    /// Returns how many voters the regions lack, if each should have `wanted`.
    pub fn missing_replicas(&self, wanted: usize) -> u64 {
        let missing = self.replicas.iter().map(|(has, count)| wanted.saturating_sub(*has) * count);
        missing.sum::<usize>() as u64
    }

    /// Counts the adjacent neighbours of this region: 0, 1 or 2.
    fn count_connected_ends(&self, region: &RegionInfo) -> usize {
        let end = &region.meta.end_key;
        let is_joined = self.ending_at(&region.meta.start_key).is_some();
        usize::from(end.is_empty() || self.starts.contains_key(end)) + usize::from(is_joined)
    }

    /// Returns the region with this id.
    pub fn get(&self, id: RegionId) -> Option<&Arc<RegionInfo>> {
        self.ids.get(&id)
    }

    /// Returns all regions, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<RegionInfo>> {
        self.ids.values()
    }

    /// Returns the region that contains `key`.
    pub fn at(&self, key: &[u8]) -> Option<&Arc<RegionInfo>> {
        let up_to = (Bound::Unbounded, Bound::Included(key));
        let (_, region) = self.starts.range::<[u8], _>(up_to).next_back()?;
        is_before_end(key, &region.meta.end_key).then_some(region)
    }

    /// Returns the region directly before the one that contains `key`.
    pub fn before(&self, key: &[u8]) -> Option<&Arc<RegionInfo>> {
        self.ending_at(&self.at(key)?.meta.start_key)
    }

    /// Returns the region that ends at this boundary.
    fn ending_at(&self, boundary: &[u8]) -> Option<&Arc<RegionInfo>> {
        let below = (Bound::Unbounded, Bound::Excluded(boundary));
        let (_, region) = self.starts.range::<[u8], _>(below).next_back()?;
        (region.meta.end_key == boundary).then_some(region)
    }

    /// Returns the regions that overlap `[start, end)`, in the order of their keys. An empty `end` is infinity.
    pub fn scan<'a>(
        &'a self,
        start: &'a [u8],
        end: &'a [u8],
    ) -> impl Iterator<Item = &'a Arc<RegionInfo>> {
        let first = self.at(start).map_or(start, |region| region.meta.start_key.as_ref());
        self.starts
            .range::<[u8], _>((Bound::Included(first), Bound::Unbounded))
            .map(|(_, region)| region)
            .take_while(move |region| is_before_end(&region.meta.start_key, end))
    }

    /// Adds a region. Removes the region with the same id, and returns the other regions that it replaces.
    pub fn put(&mut self, region: Arc<RegionInfo>) -> Vec<Arc<RegionInfo>> {
        // Most heartbeats change no boundary, and need no search for neighbours.
        if let Some(known) = self.ids.get_mut(&region.id())
            && known.meta.start_key == region.meta.start_key
            && known.meta.end_key == region.meta.end_key
        {
            let old = std::mem::replace(known, Arc::clone(&region));
            self.remove_peers(&old);
            self.add_peers(&region);
            self.starts.insert(region.meta.start_key.clone(), region);
            return Vec::new();
        }
        self.remove(region.id());
        let evicted: Vec<_> =
            self.scan(&region.meta.start_key, &region.meta.end_key).cloned().collect();
        for old in &evicted {
            self.remove(old.id());
        }
        self.add_peers(&region);
        self.connected_ends += self.count_connected_ends(&region);
        self.ids.insert(region.id(), Arc::clone(&region));
        let replaced = self.starts.insert(region.meta.start_key.clone(), region);
        assert!(replaced.is_none(), "two regions must not start at the same key");
        evicted
    }

    /// Removes a region.
    pub fn remove(&mut self, id: RegionId) -> Option<Arc<RegionInfo>> {
        let region = self.ids.remove(&id)?;
        let at_its_key = self.starts.remove(&region.meta.start_key);
        assert!(
            at_its_key.is_some_and(|other| other.id() == id),
            "region {id} must be indexed by its key"
        );
        self.connected_ends -= self.count_connected_ends(&region);
        self.remove_peers(&region);
        Some(region)
    }

    fn add_peers(&mut self, region: &RegionInfo) {
        let unmeasured = u64::from(region.rates.is_none());
        for peer in &region.meta.peers {
            let on_store = self.stores.entry(peer.on_store()).or_default();
            if region.leader.as_ref().is_some_and(|leader| leader.id == peer.id) {
                if on_store.leaders.insert(region.id()) {
                    on_store.leader_mib += region.size_mib;
                    on_store.work += region.leader_work();
                    on_store.unmeasured += unmeasured;
                }
            } else if on_store.followers.insert(region.id()) {
                on_store.follower_mib += region.size_mib;
                on_store.work += region.follower_work();
                on_store.unmeasured += unmeasured;
                on_store.leaderless += u64::from(region.leader.is_none());
            }
        }
        for peer in &region.pending {
            self.stores.entry(peer.on_store()).or_default().pending.insert(region.id());
        }
        self.leaderless += usize::from(region.leader.is_none());
        *self.replicas.entry(region.meta.voters().count()).or_default() += 1;
    }

    fn remove_peers(&mut self, region: &RegionInfo) {
        let unmeasured = u64::from(region.rates.is_none());
        let id = region.id();
        self.leaderless -= usize::from(region.leader.is_none());
        let replicas = region.meta.voters().count();
        let count = self.replicas.get_mut(&replicas).expect("every region is counted");
        *count -= 1;
        // The first entry of this map must be the fewest replicas that some region has.
        if *count == 0 {
            self.replicas.remove(&replicas);
        }
        for peer in region.meta.peers.iter().chain(&region.pending) {
            let Some(on_store) = self.stores.get_mut(&peer.on_store()) else { continue };
            if on_store.leaders.remove(id) {
                on_store.leader_mib -= region.size_mib;
                on_store.work -= region.leader_work();
                on_store.unmeasured -= unmeasured;
            }
            if on_store.followers.remove(id) {
                on_store.follower_mib -= region.size_mib;
                on_store.work -= region.follower_work();
                on_store.unmeasured -= unmeasured;
                on_store.leaderless -= u64::from(region.leader.is_none());
            }
            on_store.pending.remove(id);
            if on_store.is_empty() {
                self.stores.remove(&peer.on_store());
            }
        }
    }

    /// Returns the load of a store.
    pub fn load(&self, store: StoreId) -> Load {
        self.stores.get(&store).map_or(Load::default(), |on_store| Load {
            leaders: on_store.leaders.len(),
            regions: on_store.leaders.len() + on_store.followers.len(),
            pending: on_store.pending.len(),
            leader_mib: on_store.leader_mib,
            region_mib: on_store.leader_mib + on_store.follower_mib,
            work: on_store.work,
            unmeasured: on_store.unmeasured,
        })
    }

    /// Returns the number of regions on a store whose leader is unknown.
    pub fn leaderless_on(&self, store: StoreId) -> u64 {
        self.stores.get(&store).map_or(0, |on_store| on_store.leaderless)
    }

    /// Returns the regions with a peer on a store.
    pub fn on_store(&self, store: StoreId) -> impl Iterator<Item = &RegionInfo> {
        let members = self.stores.get(&store).into_iter();
        let ids =
            members.flat_map(|members| members.leaders.ids.iter().chain(&members.followers.ids));
        ids.map(|id| self.ids[id].as_ref())
    }

    /// Returns a sample of the regions in which the peer on `store` has this role, starting at a random one.
    pub fn sample<'a>(
        &'a self,
        store: StoreId,
        role: PeerRole,
        rng: &mut Rng,
    ) -> impl Iterator<Item = &'a Arc<RegionInfo>> + use<'a> {
        let members = self.stores.get(&store).map(|on_store| match role {
            PeerRole::Leader => &on_store.leaders,
            PeerRole::Follower => &on_store.followers,
            PeerRole::Pending => &on_store.pending,
        });
        members.map(|members| members.sample(rng)).into_iter().flatten().map(|id| &self.ids[&id])
    }
}

impl StoreRegions {
    fn is_empty(&self) -> bool {
        self.leaders.ids.is_empty() && self.followers.ids.is_empty() && self.pending.ids.is_empty()
    }
}

/// A set of region ids that supports random sampling.
#[derive(Debug, Default)]
struct RegionSet {
    ids: Vec<RegionId>,
    positions: BTreeMap<RegionId, usize>,
}

impl RegionSet {
    fn len(&self) -> u64 {
        self.ids.len() as u64
    }

    fn insert(&mut self, id: RegionId) -> bool {
        if self.positions.contains_key(&id) {
            return false;
        }
        self.positions.insert(id, self.ids.len());
        self.ids.push(id);
        true
    }

    fn remove(&mut self, id: RegionId) -> bool {
        let Some(position) = self.positions.remove(&id) else { return false };
        self.ids.swap_remove(position);
        if let Some(&moved) = self.ids.get(position) {
            self.positions.insert(moved, position);
        }
        true
    }

    /// Returns at most [`SAMPLE_MAX`] members, starting at a random one.
    fn sample<'a>(&'a self, rng: &mut Rng) -> impl Iterator<Item = RegionId> + use<'a> {
        let count = self.ids.len();
        let first = if count == 0 { 0 } else { rng.below(count as u64) };
        let first = usize::try_from(first).expect("a position in memory");
        (0..count.min(SAMPLE_MAX)).map(move |step| self.ids[(first + step) % count])
    }
}
