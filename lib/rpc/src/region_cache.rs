//! A cache of the regions and their leaders.
//!
//! If clients asked the scheduler before every request, it would be the busiest process of the cluster. So a
//! client caches the regions. Every request contains the epoch of its region, and a store rejects a request
//! with an outdated one. So an outdated entry costs a round trip, and never causes a wrong result.
//!
//! ```text
//!   start ""          "g"                "m"            ""  end
//!     |--- region 2 ---|                  |--- region 4 ---|
//!          peer 7 on store 1                   peer 9 on store 3: the target peer
//! ```
//!
//! - **No overlap:** entries never overlap. A new region evicts those that overlap with it.
//! - **Monotonic epochs:** a region with an older epoch does not replace a newer entry of the same region.
//!
//! An entry that has failed becomes *suspect*, and the next request asks the scheduler. The entry stays until a better
//! one arrives, because it may still work while the scheduler is unreachable.
//!
//! Keys are in region key encoding.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::metapb::{Peer, Region};
use proto::{RegionId, StoreId};

/// Maximum number of cached regions. If it is reached, the cache is cleared.
const REGIONS_MAX: usize = 100_000;

/// The target of a request.
#[derive(Clone, Debug, PartialEq)]
pub struct Route {
    /// The region.
    pub region: Arc<Region>,
    /// The target peer, which is probably the leader.
    pub peer: Peer,
}

/// The cache.
#[derive(Debug, Default)]
pub(crate) struct RegionCache {
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// By start key.
    entries: BTreeMap<Bytes, Entry>,
    /// The start key of each region in `entries`.
    starts: BTreeMap<RegionId, Bytes>,
}

#[derive(Debug)]
struct Entry {
    region: Arc<Region>,
    /// The peers of `region`, and the leaders that stores have named since.
    peers: Vec<Peer>,
    /// The index of the target peer.
    peer_index: usize,
    /// The stores of the peers that have failed to respond since the region was cached.
    unresponsive: BTreeSet<StoreId>,
    is_suspect: bool,
}

impl RegionCache {
    /// Returns the target of requests for a key, unless it is suspect.
    pub(crate) fn find(&self, key: &[u8]) -> Option<Route> {
        let mut known = self.known.lock();
        let entry = known.at(key)?;
        if entry.is_suspect { None } else { Some(entry.route()) }
    }

    /// Whether the cache has a region for a key, even a suspect one.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.known.lock().at(key).is_some()
    }

    /// Clears the suspect flag of a key's region, because the scheduler has no better entry. Selects its next peer.
    pub(crate) fn reinstate(&self, key: &[u8]) -> Option<Route> {
        let mut known = self.known.lock();
        let entry = known.at(key)?;
        // Of several concurrent callers, only the first changes the peer. Otherwise they would skip peers.
        if entry.is_suspect {
            entry.is_suspect = false;
            entry.unresponsive.clear();
            entry.peer_index = (entry.peer_index + 1) % entry.peers.len();
        }
        Some(entry.route())
    }

    /// Inserts a region. Returns the target of its requests, or `None` if the region has no peers.
    pub(crate) fn insert(&self, region: Region, leader: Option<Peer>) -> Option<Route> {
        // If the leader is unknown, any peer will do, because a follower names the leader in its response.
        let leader_index = leader.and_then(|leader| index_of(&region.peers, &leader));
        let entry = Entry::new(region, leader_index.unwrap_or(0));
        if entry.peers.is_empty() {
            return None;
        }
        let route = entry.route();
        self.known.lock().put(entry);
        Some(route)
    }

    /// Inserts the regions that a store returned for an outdated route. If the region of the route is not
    /// among them, it is removed. The leader is probably on the same store as before.
    pub(crate) fn update(&self, route: &Route, regions: Vec<Region>) {
        let mut known = self.known.lock();
        // A store that has not applied the latest change yet returns an older version. The cache is then right.
        let is_store_behind = regions.iter().any(|region| is_older(region, &route.region));
        if !is_store_behind {
            known.forget(route.region.region_id());
        }
        for region in regions.into_iter().filter(|region| !region.peers.is_empty()) {
            let on_store = |peer: &Peer| peer.store_id == route.peer.store_id;
            let peer_index = region.peers.iter().position(on_store).unwrap_or_default();
            known.put(Entry::new(region, peer_index));
        }
    }

    /// Sets the leader of a region, even if it has joined since the region was cached. Reads and writes do not depend
    /// on the membership, so they need no help from the scheduler.
    pub(crate) fn set_leader(&self, route: &Route, leader: &Peer) {
        let mut known = self.known.lock();
        let Some(entry) = known.entry(route) else { return };
        if let Some(index) = index_of(&entry.peers, leader) {
            // A replica that has left a store and returned has a new id.
            entry.peers[index] = *leader;
            entry.peer_index = index;
        } else {
            entry.peer_index = entry.peers.len();
            entry.peers.push(*leader);
        }
    }

    /// Selects the next peer, unless another caller has already changed the peer. Marks a region with only one cached
    /// peer as suspect, because it may have more peers now.
    pub(crate) fn next_peer(&self, route: &Route) {
        let mut known = self.known.lock();
        match known.entry(route) {
            Some(entry) if entry.peers.len() == 1 => entry.is_suspect = true,
            Some(entry) if entry.peer() == route.peer => {
                entry.peer_index = (entry.peer_index + 1) % entry.peers.len();
            }
            Some(_) | None => {}
        }
    }

    /// Records that a peer is unresponsive. Once all peers are, marks the region as suspect: it may have moved, and
    /// then no store is left to report that.
    pub(crate) fn mark_unresponsive(&self, route: &Route) {
        let mut known = self.known.lock();
        let Some(entry) = known.entry(route) else { return };
        entry.unresponsive.insert(route.peer.on_store());
        if entry.unresponsive.len() >= entry.peers.len() {
            entry.is_suspect = true;
        }
    }

    /// Marks a region as suspect, unless it is newer than the route.
    pub(crate) fn suspect(&self, route: &Route) {
        if let Some(entry) = self.known.lock().entry(route) {
            entry.is_suspect = true;
        }
    }
}

impl Known {
    fn at(&mut self, key: &[u8]) -> Option<&mut Entry> {
        // Entries do not overlap, so only the last one that starts at or before the key can contain it.
        let upto = (Bound::Unbounded, Bound::Included(key));
        let (_, entry) = self.entries.range_mut::<[u8], _>(upto).next_back()?;
        entry.region.contains(key).then_some(entry)
    }

    /// Returns the entry of a route, unless the region has changed since.
    fn entry(&mut self, route: &Route) -> Option<&mut Entry> {
        let start = self.starts.get(&route.region.region_id())?;
        let entry = self.entries.get_mut(start).expect("every start key must have an entry");
        (entry.region.region_epoch == route.region.region_epoch).then_some(entry)
    }

    fn put(&mut self, entry: Entry) {
        let region = &entry.region;
        // A delayed response must not replace a newer epoch. A suspect entry gives way even so, because it would
        // otherwise stay suspect, and each request would ask the scheduler again.
        if let Some(start) = self.starts.get(&RegionId::new(region.id))
            && !self.entries[start].is_suspect
            && is_older(region, &self.entries[start].region)
        {
            return;
        }
        if self.entries.len() >= REGIONS_MAX {
            self.entries.clear();
            self.starts.clear();
        }
        self.forget(RegionId::new(region.id));
        for id in self.overlapping(region) {
            self.forget(id);
        }
        self.starts.insert(RegionId::new(region.id), region.start_key.clone());
        self.entries.insert(region.start_key.clone(), entry);
    }

    fn overlapping(&self, region: &Region) -> Vec<RegionId> {
        let start = region.start_key.as_ref();
        let mut ids = Vec::new();
        // Of the entries that start before the region, only the last one can reach into it.
        let before = (Bound::Unbounded, Bound::Excluded(start));
        if let Some((_, entry)) = self.entries.range::<[u8], _>(before).next_back()
            && entry.region.contains(start)
        {
            ids.push(entry.region.region_id());
        }
        let from = (Bound::Included(start), Bound::Unbounded);
        for (_, entry) in self.entries.range::<[u8], _>(from) {
            if !proto::region::is_before_end(&entry.region.start_key, &region.end_key) {
                break;
            }
            ids.push(entry.region.region_id());
        }
        ids
    }

    fn forget(&mut self, id: RegionId) {
        if let Some(start) = self.starts.remove(&id) {
            self.entries.remove(&start);
        }
    }
}

impl Entry {
    fn new(region: Region, peer_index: usize) -> Self {
        Entry {
            peers: region.peers.clone(),
            region: Arc::new(region),
            peer_index,
            unresponsive: BTreeSet::new(),
            is_suspect: false,
        }
    }

    fn peer(&self) -> Peer {
        self.peers[self.peer_index]
    }

    fn route(&self) -> Route {
        Route { region: Arc::clone(&self.region), peer: self.peer() }
    }
}

/// Returns the index of a peer. Compares only the store id, because a region has one peer on each store.
fn index_of(peers: &[Peer], leader: &Peer) -> Option<usize> {
    peers.iter().position(|peer| peer.store_id == leader.store_id)
}

/// Returns whether a region is an older version of the other one.
fn is_older(region: &Region, other: &Region) -> bool {
    region.id == other.id && region.epoch().is_older_than(&other.epoch())
}

#[cfg(test)]
mod tests {
    use proto::metapb::RegionEpoch;

    use super::*;

    fn region(id: u64, start: &'static str, end: &'static str, version: u64) -> Region {
        Region {
            id,
            start_key: start.into(),
            end_key: end.into(),
            region_epoch: Some(RegionEpoch { conf_ver: 1, version }),
            peers: (1..=3).map(|store| Peer { id: id * 10 + store, store_id: store }).collect(),
            merge: None,
            learners: Vec::new(),
            replacement: None,
        }
    }

    fn at(cache: &RegionCache, key: &str) -> Option<(u64, u64)> {
        cache.find(key.as_bytes()).map(|route| (route.region.id, route.peer.store_id))
    }

    #[test]
    fn a_region_is_found_by_its_keys_and_replaces_overlapping_ones() {
        let cache = RegionCache::default();
        assert_eq!(at(&cache, "a"), None);
        cache.insert(region(2, "", "", 1), None);
        assert_eq!((at(&cache, ""), at(&cache, "z")), (Some((2, 1)), Some((2, 1))));
        cache.insert(region(3, "g", "m", 2), Some(Peer { id: 33, store_id: 3 }));
        assert_eq!((at(&cache, "a"), at(&cache, "g"), at(&cache, "m")), (None, Some((3, 3)), None));
        cache.insert(region(2, "", "g", 2), None);
        cache.insert(region(4, "m", "", 2), None);
        for (key, id) in [("f", 2), ("l", 3), ("m", 4)] {
            assert_eq!(at(&cache, key).map(|(id, _)| id), Some(id));
        }
        cache.insert(region(2, "", "", 1), None);
        assert_eq!(at(&cache, "g"), Some((3, 3)), "an older epoch must be ignored");
        cache.insert(region(5, "f", "n", 3), None);
        assert_eq!((at(&cache, "a"), at(&cache, "f"), at(&cache, "z")), (None, Some((5, 1)), None));
        assert!(cache.insert(Region { peers: Vec::new(), ..region(6, "", "", 9) }, None).is_none());
    }

    #[test]
    fn region_is_suspect_when_all_peers_are_unresponsive() {
        let cache = RegionCache::default();
        cache.insert(region(2, "", "", 1), None);
        for _ in 0..3 {
            let route = cache.find(b"a").expect("an untried peer must remain");
            cache.mark_unresponsive(&route);
            cache.mark_unresponsive(&route);
            cache.next_peer(&route);
        }
        assert_eq!(at(&cache, "a"), None);
        assert!(cache.reinstate(b"a").is_some());
        cache.mark_unresponsive(&cache.find(b"a").unwrap());
        assert!(at(&cache, "a").is_some(), "the other peers must be retried");
    }

    #[test]
    fn a_leader_hint_is_followed_after_a_membership_change() {
        let cache = RegionCache::default();
        let route = cache.insert(region(2, "", "", 1), None).unwrap();
        for leader in [Peer { id: 29, store_id: 9 }, Peer { id: 30, store_id: 2 }] {
            cache.set_leader(&route, &leader);
            assert_eq!(cache.find(b"a").unwrap().peer, leader);
        }
    }

    #[test]
    fn updates_change_no_newer_entry() {
        let cache = RegionCache::default();
        let old = cache.insert(region(2, "", "", 1), None).unwrap();
        cache.next_peer(&old);
        assert_eq!(at(&cache, "a"), Some((2, 2)));
        cache.next_peer(&old);
        assert_eq!(at(&cache, "a"), Some((2, 2)), "a stale route must not advance the peer");
        cache.set_leader(&old, &Peer { id: 23, store_id: 3 });
        assert_eq!(at(&cache, "a"), Some((2, 3)));

        cache
            .update(&cache.find(b"a").unwrap(), vec![region(2, "m", "", 2), region(4, "", "m", 2)]);
        assert_eq!((at(&cache, "a"), at(&cache, "z")), (Some((4, 3)), Some((2, 3))));
        cache.suspect(&old);
        cache.set_leader(&old, &Peer { id: 21, store_id: 1 });
        assert_eq!(at(&cache, "z"), Some((2, 3)), "a route with another epoch must be ignored");
        let new = cache.find(b"z").unwrap();
        cache.update(&new, vec![region(2, "", "", 1)]);
        assert_eq!(at(&cache, "z"), Some((2, 3)), "an outdated store must not change the cache");

        let mut young = region(5, "", "", 3);
        young.peers.truncate(1);
        let only = cache.insert(young, None).unwrap();
        cache.next_peer(&only);
        assert_eq!(at(&cache, "a"), None, "a single-peer region must become suspect");
    }
}
