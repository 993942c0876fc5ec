//! Functions of regions, ranges and epochs.
//!
//! # Ranges
//!
//! A range of keys is half open, `[start, end)`, and **an empty end is infinite**. This is true
//! everywhere in TinyKV: on the network, on disk and in memory. Only [`is_before_end`] implements
//! this rule. An empty start needs no rule, because the empty key is the smallest one. The regions
//! of a cluster cover all keys without gaps and without overlap:
//!
//! ```text
//!   start ""          "g"                "m"            ""  end
//!     |--- region 2 ---|---- region 6 ----|--- region 4 ---|
//!          a    f       g       k          m      z
//! ```
//!
//! # Epochs
//!
//! A region changes in two ways, and its [`RegionEpoch`] counts both: `version` counts the changes
//! of its range, and `conf_ver` counts the changes of its peers. Both only increase. A description
//! of a region is out of date if its epoch [is older](RegionEpoch::is_older_than) than another one.
//! A store checks the part of the epoch that a command depends on:
//! [`RegionEpoch::is_same_range_as`] for commands on keys, and the whole epoch for a change of the
//! region itself.
//!
//! This module does not order overlapping regions with different ids. After a split or a merge, the region
//! with the higher `version` is newer; the scheduler and the router use this rule.

use bytes::Bytes;

use crate::eraftpb::ConfState;
use crate::ids::{PeerId, RegionId, StoreId};
use crate::metapb::{MergeStage, Peer, Region, RegionEpoch};
use crate::tinykvext::Comparison;

/// Returns whether a key is before the end of a range. An empty end is infinite.
pub fn is_before_end(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}

/// Returns whether a range ends before another range or at the same key. An empty end is infinite.
pub fn ends_within(end: &[u8], other: &[u8]) -> bool {
    other.is_empty() || (!end.is_empty() && end <= other)
}

impl Region {
    /// Creates a region with this range. Its epoch is that of a region that has never changed.
    pub fn new(id: RegionId, start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self {
            id: id.get(),
            start_key: start.into(),
            end_key: end.into(),
            region_epoch: Some(RegionEpoch::FIRST),
            peers: Vec::new(),
            merge: None,
            learners: Vec::new(),
            replacement: None,
        }
    }

    /// Returns the region with these peers.
    #[must_use]
    pub fn with_peers(mut self, peers: impl IntoIterator<Item = Peer>) -> Self {
        self.peers = peers.into_iter().collect();
        self
    }

    /// Returns whether the region contains a key.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start_key <= key && is_before_end(key, &self.end_key)
    }

    /// Returns whether the region contains a key, and the key is not its first one. A region can be
    /// split at such a key.
    pub fn contains_inside(&self, key: &[u8]) -> bool {
        self.start_key < key && is_before_end(key, &self.end_key)
    }

    /// Returns whether the region and the range have a key in common.
    pub fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        is_before_end(start, &self.end_key) && is_before_end(&self.start_key, end)
    }

    /// Returns whether the region has a key in one of the compared ranges.
    pub fn overlaps_any(&self, ranges: &[Comparison]) -> bool {
        ranges.iter().any(|range| self.overlaps(&range.start_key, &range.end_key))
    }

    /// Returns the epoch, or the epoch of an unknown region if the field is not set.
    pub fn epoch(&self) -> RegionEpoch {
        self.region_epoch.unwrap_or_default()
    }

    /// Returns the peer with this id.
    pub fn peer(&self, id: PeerId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.peer_id() == id)
    }

    /// Returns the peer on this store. There is at most one.
    pub fn peer_on_store(&self, store: StoreId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.on_store() == store)
    }

    /// Returns whether only the id of the region is known. This is the case for a peer that a
    /// message has created, until its first snapshot.
    pub fn is_uninitialized(&self) -> bool {
        self.peers.is_empty()
    }
}

// Learners; see `docs/internals/learners.md`.
impl Region {
    /// Returns whether the peer with this id does not vote yet.
    pub fn is_learner(&self, peer: u64) -> bool {
        self.learners.contains(&peer)
    }

    /// Returns the peers that vote. Do not count them for a majority: see [`Region::has_majority`].
    pub fn voters(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| !self.is_learner(peer.id))
    }

    /// Returns whether the leader still has to promote, demote or remove a peer.
    pub fn is_changing_peers(&self) -> bool {
        !self.learners.is_empty() || self.replacement.is_some()
    }

    /// Returns the peers as Raft knows them.
    pub fn conf_state(&self) -> ConfState {
        let nodes = self.voters().map(|peer| peer.id).collect();
        ConfState { nodes, learners: self.learners.clone(), joint: self.joint() }
    }
}

// Merges; see `docs/internals/merges.md`.
impl Region {
    /// Returns whether both regions have their peers on the same stores.
    pub fn is_on_same_stores_as(&self, other: &Region) -> bool {
        self.peers.len() == other.peers.len()
            && self.peers.iter().all(|peer| other.peer_on_store(peer.on_store()).is_some())
    }

    /// Returns whether the region is the source of a merge, and so serves nothing.
    pub fn is_frozen(&self) -> bool {
        self.merge.is_some_and(|merge| merge.stage() != MergeStage::Accepting)
    }

    /// Returns whether the region is the source of a merge that can no longer fail.
    pub fn is_sealed(&self) -> bool {
        self.merge.is_some_and(|merge| merge.stage() == MergeStage::Sealed)
    }

    /// Returns the source, if the region is the target of a merge.
    pub fn accepted_source(&self) -> Option<RegionId> {
        self.merge.filter(|_| !self.is_frozen()).map(|merge| RegionId::new(merge.partner_id))
    }

    /// Returns whether the region is the target of this source, and not of an earlier attempt.
    pub fn accepts(&self, source: &Region) -> bool {
        let accepted = self.merge.and_then(|merge| merge.partner_epoch).unwrap_or_default();
        self.accepted_source() == Some(source.region_id())
            && accepted.is_same_range_as(&source.epoch())
    }
}

impl Peer {
    /// Creates a peer on a store.
    pub fn new(id: PeerId, store: StoreId) -> Self {
        Self { id: id.get(), store_id: store.get() }
    }
}

impl RegionEpoch {
    /// The epoch of a region that has never changed. Zero means that nothing is known about the
    /// region.
    pub const FIRST: Self = Self { conf_ver: 1, version: 1 };

    /// The distance between the counts of two generations.
    const GENERATION: u64 = 1_000_000;

    /// Returns the first epoch of a generation.
    pub fn first_of(generation: u64) -> Self {
        Self::new(generation * Self::GENERATION, generation * Self::GENERATION)
    }

    /// Returns the generation. It is zero until a recovery, which may lose writes, begins a higher one.
    pub fn generation(&self) -> u64 {
        self.version / Self::GENERATION
    }

    /// Creates an epoch with these counts.
    pub fn new(conf_ver: u64, version: u64) -> Self {
        Self { conf_ver, version }
    }

    /// Returns whether `other` has counted a change, of either kind, that this epoch has not. The
    /// sender of an older epoch does not know the current state of the region.
    pub fn is_older_than(&self, other: &Self) -> bool {
        self.version < other.version || self.conf_ver < other.conf_ver
    }

    /// Returns whether both epochs belong to the same range of keys.
    pub fn is_same_range_as(&self, other: &Self) -> bool {
        self.version == other.version
    }

    /// Returns the epoch after a change of the peers.
    #[must_use]
    pub fn after_peer_change(self) -> Self {
        Self { conf_ver: self.conf_ver + 1, ..self }
    }

    /// Returns the epoch of a region that has merged into another one: the last `conf_ver` of its
    /// generation, so that all its peers count as removed.
    #[must_use]
    pub fn ended(self) -> Self {
        let first = self.generation() * Self::GENERATION;
        Self { conf_ver: first.saturating_add(Self::GENERATION - 1), ..self }
    }

    /// Returns whether the region has merged into another one.
    pub fn has_ended(&self) -> bool {
        *self == self.ended()
    }

    /// Returns the epoch of both parts after a split.
    #[must_use]
    pub fn after_split(self) -> Self {
        Self { version: self.version + 1, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a region with the range `start..end`.
    fn region(start: &'static str, end: &'static str) -> Region {
        Region::new(RegionId::new(2), start, end)
    }

    #[test]
    fn region_range_is_half_open() {
        for (range, key, contains, inside) in [
            (("", ""), "", true, false),
            (("", ""), "a", true, true),
            (("b", "d"), "a", false, false),
            (("b", "d"), "b", true, false),
            (("b", "d"), "c", true, true),
            (("b", "d"), "d", false, false),
            (("b", ""), "z", true, true),
            (("", "b"), "", true, false),
        ] {
            let region = region(range.0, range.1);
            assert_eq!(region.contains(key.as_bytes()), contains, "{key:?} in {range:?}");
            assert_eq!(region.contains_inside(key.as_bytes()), inside, "{key:?} inside {range:?}");
        }
    }

    #[test]
    fn an_empty_end_is_infinite_on_both_sides_of_a_comparison() {
        for (range, other, overlaps) in [
            (("", ""), ("", ""), true),
            (("", ""), ("b", "d"), true),
            (("b", "d"), ("", ""), true),
            (("b", "d"), ("b", "d"), true),
            (("b", "d"), ("c", ""), true),
            (("b", "d"), ("a", "b"), false),
            (("b", "d"), ("a", "c"), true),
            (("b", "d"), ("d", ""), false),
            (("b", ""), ("c", ""), true),
            (("b", ""), ("", "b"), false),
        ] {
            let region = region(range.0, range.1);
            let start = other.0.as_bytes();
            let end = other.1.as_bytes();
            assert_eq!(region.overlaps(start, end), overlaps, "{other:?} and {range:?}");
        }
    }

    #[test]
    fn peers_are_found_by_id_and_by_store() {
        let peer = Peer::new(PeerId::new(3), StoreId::new(1));
        let region = region("", "").with_peers([peer]);
        assert_eq!(region.peer(PeerId::new(3)), Some(&peer));
        assert_eq!(region.peer_on_store(StoreId::new(1)), Some(&peer));
        assert_eq!(region.peer(PeerId::new(1)), None, "1 is a store id, not a peer id");
        assert_eq!(region.peer_on_store(StoreId::new(3)), None, "3 is a peer id, not a store id");
        assert!(!region.is_uninitialized() && Region::default().is_uninitialized());
    }

    #[test]
    fn an_epoch_is_older_when_it_misses_a_change_of_either_kind() {
        let now = RegionEpoch::new(2, 5);
        for (conf_ver, version, older) in
            [(2, 5, false), (3, 6, false), (1, 5, true), (2, 4, true), (1, 6, true), (3, 4, true)]
        {
            let epoch = RegionEpoch::new(conf_ver, version);
            assert_eq!(epoch.is_older_than(&now), older, "{epoch:?}");
            assert_eq!(epoch.is_same_range_as(&now), version == 5, "{epoch:?}");
        }
        assert!(
            now.is_older_than(&now.after_split()) && now.is_older_than(&now.after_peer_change())
        );
        assert!(Region::default().epoch().is_older_than(&region("", "").epoch()));
    }
}
