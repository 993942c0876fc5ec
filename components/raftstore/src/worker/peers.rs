//! The peers of a store.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Index, RangeBounds};

use proto::RegionId;

use crate::peer::Peer;

/// The peers by their regions. A peer is *dirty* if it has changed in this iteration, so that it may have a `Ready`.
#[derive(Default)]
pub(crate) struct Peers {
    by_region: BTreeMap<RegionId, Peer>,
    dirty: BTreeSet<RegionId>,
}

impl Peers {
    /// Adds a peer, which is dirty. It replaces another peer of its region.
    pub(crate) fn insert(&mut self, peer: Peer) {
        self.dirty.insert(peer.region_id());
        self.by_region.insert(peer.region_id(), peer);
    }

    pub(crate) fn remove(&mut self, id: RegionId) -> Option<Peer> {
        let peer = self.by_region.remove(&id)?;
        self.dirty.remove(&id);
        Some(peer)
    }

    pub(crate) fn get(&self, id: RegionId) -> Option<&Peer> {
        self.by_region.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: RegionId) -> Option<&mut Peer> {
        self.by_region.get_mut(&id)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_region.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.by_region.values()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.by_region.values_mut()
    }

    pub(crate) fn range(&self, ids: impl RangeBounds<RegionId>) -> impl Iterator<Item = &Peer> {
        self.by_region.range(ids).map(|(_, peer)| peer)
    }

    pub(crate) fn mark_dirty(&mut self, id: RegionId) {
        self.dirty.insert(id);
    }

    pub(crate) fn mark_clean(&mut self, id: RegionId) {
        self.dirty.remove(&id);
    }

    pub(crate) fn dirty(&self) -> &BTreeSet<RegionId> {
        &self.dirty
    }

    pub(crate) fn take_dirty(&mut self) -> BTreeSet<RegionId> {
        std::mem::take(&mut self.dirty)
    }
}

impl Index<RegionId> for Peers {
    type Output = Peer;

    fn index(&self, id: RegionId) -> &Peer {
        &self.by_region[&id]
    }
}
