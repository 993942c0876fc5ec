//! The regions of a store, ordered by their keys.
//!
//! Invariants:
//!
//! - **No overlap:** no two regions of the index overlap.
//! - **Keyed by start:** each region is in the index once, under its start key.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use proto::RegionId;
use proto::metapb::Region;

/// The initialized regions of a store.
#[derive(Debug, Default)]
pub(crate) struct RegionIndex {
    by_start: BTreeMap<Bytes, Region>,
    starts: BTreeMap<RegionId, Bytes>,
}

/// The range that a snapshot will clear and fill.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Reservation {
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
}

impl RegionIndex {
    /// Adds a region, or replaces its previous state.
    pub(crate) fn put(&mut self, region: &Region) {
        self.remove(region.region_id());
        let overlap = self.overlapping(&region.start_key, &region.end_key).next();
        assert!(overlap.is_none(), "region {} overlaps {overlap:?}", region.id);
        self.starts.insert(region.region_id(), region.start_key.clone());
        self.by_start.insert(region.start_key.clone(), region.clone());
    }

    /// Removes a region, if it is in the index.
    pub(crate) fn remove(&mut self, region: RegionId) {
        if let Some(start) = self.starts.remove(&region) {
            let removed = self.by_start.remove(&start);
            assert!(removed.is_some(), "region {region} is not under its start key");
        }
    }

    /// Returns the region that contains `key`.
    pub(crate) fn find_by_key(&self, key: &[u8]) -> Option<&Region> {
        let before = (Bound::Unbounded, Bound::Included(key));
        let (_, region) = self.by_start.range::<[u8], _>(before).next_back()?;
        region.contains(key).then_some(region)
    }

    /// Returns the regions that overlap a range, in order.
    pub(crate) fn overlapping(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = &Region> {
        // The region with the start of the range may begin before it. All others begin inside.
        let first = self
            .find_by_key(start)
            .map_or_else(|| start.to_vec(), |region| region.start_key.to_vec());
        let end = end.to_vec();
        let from = (Bound::Included(first.as_slice()), Bound::Unbounded);
        let regions: Vec<&Region> = self
            .by_start
            .range::<[u8], _>(from)
            .map(|(_, region)| region)
            .take_while(|region| proto::region::is_before_end(&region.start_key, &end))
            .collect();
        regions.into_iter()
    }

    /// Returns the region that begins at the end of another region, if it is on this store.
    pub(crate) fn right_neighbour(&self, region: &Region) -> Option<&Region> {
        if region.end_key.is_empty() { None } else { self.by_start.get(&region.end_key) }
    }

    /// Returns the region that ends at the start of another region, if it is on this store.
    pub(crate) fn left_neighbour(&self, region: &Region) -> Option<&Region> {
        let before = (Bound::Unbounded, Bound::Excluded(region.start_key.clone()));
        let (_, left) = self.by_start.range(before).next_back()?;
        (left.end_key == region.start_key).then_some(left)
    }

    pub(crate) fn get(&self, region: RegionId) -> Option<&Region> {
        self.starts.get(&region).map(|start| &self.by_start[start])
    }

    /// Returns all regions, in the order of their keys.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Region> {
        self.by_start.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(id: u64, start: &'static str, end: &'static str) -> Region {
        Region::new(RegionId::new(id), start, end)
    }

    fn index() -> RegionIndex {
        let mut index = RegionIndex::default();
        for (id, start, end) in [(1, "", "c"), (2, "c", "f"), (3, "k", "")] {
            index.put(&region(id, start, end));
        }
        index
    }

    #[test]
    fn a_key_is_found_in_the_region_that_holds_it() {
        let index = index();
        let find_by_key = |key: &str| index.find_by_key(key.as_bytes()).map(|region| region.id);
        assert_eq!(
            ["", "b", "c", "e", "f", "j", "k", "z"].map(find_by_key),
            [Some(1), Some(1), Some(2), Some(2), None, None, Some(3), Some(3)]
        );
    }

    #[test]
    fn overlaps_are_found_on_both_sides_of_a_start() {
        let index = index();
        let ids = |start: &str, end: &str| -> Vec<u64> {
            index.overlapping(start.as_bytes(), end.as_bytes()).map(|region| region.id).collect()
        };
        assert_eq!(ids("", ""), [1, 2, 3]);
        assert_eq!(ids("b", "c"), [1]);
        assert_eq!(ids("b", "d"), [1, 2]);
        assert_eq!(ids("f", "k"), Vec::<u64>::new());
        assert_eq!(ids("d", "e"), [2]);
        assert_eq!(ids("g", ""), [3]);
    }

    #[test]
    fn neighbours_must_be_adjacent() {
        let index = index();
        let right = |id, start, end| index.right_neighbour(&region(id, start, end)).map(|r| r.id);
        let left = |id, start, end| index.left_neighbour(&region(id, start, end)).map(|r| r.id);
        assert_eq!(
            (right(1, "", "c"), right(2, "c", "f"), right(3, "k", "")),
            (Some(2), None, None)
        );
        assert_eq!((left(1, "", "c"), left(2, "c", "f"), left(3, "k", "")), (None, Some(1), None));
    }

    #[test]
    #[should_panic(expected = "overlaps")]
    fn overlapping_regions_panic() {
        index().put(&region(9, "b", "d"));
    }
}
