//! The regions, as their leaders have reported them.
//!
//! Invariant: no two recorded regions overlap. There may be gaps if only one part of a split has
//! been reported.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use proto::metapb::Region;

/// The reason why a heartbeat is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum InvalidHeartbeat {
    /// The heartbeat is older than the known state. This occurs in normal operation.
    Stale(String),
    /// The heartbeat contradicts the known state: two leaders in one epoch, or an impossible change.
    Contradiction(String),
}

/// All regions, by their ranges.
#[derive(Debug, Default)]
pub(super) struct Regions {
    by_start: BTreeMap<Bytes, Region>,
    starts: BTreeMap<u64, Bytes>,
    /// Whether regions may merge. A merge raises `conf_ver` without a change of the peers.
    pub(super) has_merges: bool,
    /// Whether there may be learners. A promotion also raises `conf_ver` without adding a peer.
    pub(super) has_learners: bool,
}

impl Regions {
    /// Returns the region that contains `key`.
    pub(super) fn holder(&self, key: &[u8]) -> Option<&Region> {
        let upto = (Bound::Unbounded, Bound::Included(key));
        let (_, region) = self.by_start.range::<[u8], _>(upto).next_back()?;
        region.contains(key).then_some(region)
    }

    /// Returns the region with this id.
    pub(super) fn get(&self, id: u64) -> Option<&Region> {
        self.by_start.get(self.starts.get(&id)?)
    }

    /// Returns all regions in the order of their keys.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Region> {
        self.by_start.values()
    }

    /// Handles a heartbeat.
    pub(super) fn report(&mut self, region: &Region) -> Result<(), InvalidHeartbeat> {
        self.check_range(region)?;
        self.check_peers(region)?;
        let ids: Vec<u64> = self.overlapping(region).map(|other| other.id).collect();
        for id in ids.into_iter().chain([region.id]) {
            if let Some(start) = self.starts.remove(&id) {
                self.by_start.remove(&start);
            }
        }
        self.starts.insert(region.id, region.start_key.clone());
        self.by_start.insert(region.start_key.clone(), region.clone());
        Ok(())
    }

    /// Checks that a heartbeat is newer than the regions that it replaces.
    fn check_range(&self, region: &Region) -> Result<(), InvalidHeartbeat> {
        for other in self.overlapping(region) {
            let is_same = other.start_key == region.start_key && other.end_key == region.end_key;
            let new = region.epoch();
            let old = other.epoch();
            let is_stale = if is_same && other.id == region.id {
                new.is_older_than(&old)
            } else {
                new.version <= old.version
            };
            if is_stale {
                return Err(InvalidHeartbeat::Stale(format!(
                    "{region:?} is not newer than {other:?}"
                )));
            }
        }
        match self.get(region.id) {
            Some(known) if region.epoch().is_older_than(&known.epoch()) => {
                Err(InvalidHeartbeat::Stale(format!("{region:?} is older than {known:?}")))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks the peers. Between two heartbeats of a region, each step of `conf_ver` adds or removes
    /// one peer.
    fn check_peers(&self, region: &Region) -> Result<(), InvalidHeartbeat> {
        let Some(known) = self.get(region.id) else { return Ok(()) };
        let steps = region.epoch().conf_ver - known.epoch().conf_ver;
        let lacks = |region: &Region, peer| !region.peers.contains(peer);
        let came = region.peers.iter().filter(|peer| lacks(known, peer)).count() as u64;
        let went = known.peers.iter().filter(|peer| lacks(region, peer)).count() as u64;
        let changed = came + went;
        if changed > steps
            || !(self.has_merges || self.has_learners || (steps - changed).is_multiple_of(2))
        {
            let what =
                format!("{changed} peers changed in {steps} steps: {known:?} became {region:?}");
            return Err(InvalidHeartbeat::Contradiction(what));
        }
        Ok(())
    }

    fn overlapping<'a>(&'a self, region: &'a Region) -> impl Iterator<Item = &'a Region> {
        self.by_start.values().filter(|other| other.overlaps(&region.start_key, &region.end_key))
    }
}

#[cfg(test)]
mod tests {
    use proto::metapb::{Peer, RegionEpoch};

    use super::*;

    fn region(id: u64, range: (&'static str, &'static str), epoch: (u64, u64)) -> Region {
        let mut region = Region::new(id.into(), range.0, range.1);
        region.region_epoch = Some(RegionEpoch { conf_ver: epoch.0, version: epoch.1 });
        region.peers = (1..=epoch.0).map(|id| Peer { id, store_id: id }).collect();
        region
    }

    #[test]
    fn the_parts_of_a_split_replace_the_whole_in_any_order() {
        let whole = region(1, ("", ""), (1, 1));
        let parts = [region(1, ("", "m"), (1, 2)), region(2, ("m", ""), (1, 2))];
        for order in [[0, 1], [1, 0]] {
            let mut regions = Regions::default();
            regions.report(&whole).unwrap();
            for part in order {
                regions.report(&parts[part]).unwrap();
            }
            assert!(matches!(regions.report(&whole), Err(InvalidHeartbeat::Stale(_))));
            assert_eq!(regions.iter().collect::<Vec<_>>(), parts.iter().collect::<Vec<_>>());
            assert_eq!(regions.holder(b"n").map(|region| region.id), Some(2));
        }
    }

    #[test]
    fn peers_change_one_by_one() {
        let mut regions = Regions::default();
        regions.report(&region(1, ("", ""), (1, 1))).unwrap();
        regions.report(&region(1, ("", ""), (3, 1))).unwrap();
        assert!(matches!(
            regions.report(&region(1, ("", ""), (2, 1))),
            Err(InvalidHeartbeat::Stale(_))
        ));
        let mut same_epoch = region(1, ("", ""), (3, 1));
        same_epoch.peers.pop();
        assert!(matches!(regions.report(&same_epoch), Err(InvalidHeartbeat::Contradiction(_))));
    }
}
