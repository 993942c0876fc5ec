//! The ranges and files of the snapshots that a store is checking or installing.
//!
//! A store reserves the range that a snapshot will clear and fill, so that no other region can take it meanwhile. A
//! guard keeps the files of the snapshot from being deleted.

use std::collections::BTreeMap;

use proto::RegionId;
use proto::metapb::Region;
use proto::region::is_before_end;

use crate::region_index::{RegionIndex, Reservation};
use crate::snapshot::{SnapGuard, SnapKey};

/// At most one reservation for each region.
#[derive(Default)]
pub(crate) struct SnapshotReservations {
    ranges: BTreeMap<RegionId, Reservation>,
    files: BTreeMap<RegionId, (SnapKey, SnapGuard)>,
    /// The regions whose snapshot was passed to Raft in this iteration. Raft may have ignored it.
    stepped: Vec<RegionId>,
}

impl SnapshotReservations {
    /// Reserves a range. `files` is `None` if they were lost in a crash.
    pub(super) fn reserve(
        &mut self,
        id: RegionId,
        range: Reservation,
        files: Option<(SnapKey, SnapGuard)>,
    ) {
        assert!(!self.has_files(id), "a region receives one snapshot at a time");
        self.ranges.insert(id, range);
        self.files.extend(files.map(|files| (id, files)));
    }

    pub(crate) fn has_files(&self, id: RegionId) -> bool {
        self.files.contains_key(&id)
    }

    pub(super) fn release(&mut self, id: RegionId) {
        self.ranges.remove(&id);
        self.files.remove(&id);
    }

    /// Releases the reservation of a snapshot that will not be installed, unless it is for another snapshot now.
    pub(super) fn release_if_for(&mut self, id: RegionId, key: Option<SnapKey>) {
        if self.files.get(&id).map(|(reserved, _)| *reserved) == key {
            self.release(id);
        }
    }

    /// Records that the snapshot of a region was passed to Raft.
    pub(super) fn on_stepped(&mut self, id: RegionId) {
        self.stepped.push(id);
    }

    /// Releases the reservations of the snapshots that Raft has ignored.
    pub(super) fn release_ignored(&mut self, is_accepted: impl Fn(RegionId) -> bool) {
        for id in std::mem::take(&mut self.stepped) {
            if !is_accepted(id) {
                self.release(id);
            }
        }
    }

    /// Returns whether a region other than `id` occupies a part of the range, or has reserved it.
    pub(super) fn is_taken(
        &self,
        index: &RegionIndex,
        id: RegionId,
        start: &[u8],
        end: &[u8],
    ) -> bool {
        // A snapshot of the target of a merge may replace the source.
        let source = index.get(id).and_then(Region::accepted_source);
        let mut others = index.overlapping(start, end).map(Region::region_id);
        let is_occupied = others.any(|other| other != id && Some(other) != source);
        // The index shows the range of a snapshot only after its install. Until then, the reservation stands in
        // for it.
        let is_reserved = self.ranges.iter().any(|(other, range)| {
            *other != id && is_before_end(start, &range.end) && is_before_end(&range.start, end)
        });
        is_occupied || is_reserved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_blocks_only_other_regions() {
        let [first, second, third] = [1, 2, 3].map(RegionId::new);
        let mut index = RegionIndex::default();
        index.put(&Region::new(first, "", "c"));
        let mut reservations = SnapshotReservations::default();
        assert!(!reservations.is_taken(&index, third, b"f", b"k"));
        reservations.reserve(second, Reservation { start: "g".into(), end: "i".into() }, None);
        assert!(reservations.is_taken(&index, third, b"h", b"j"));
        assert!(!reservations.is_taken(&index, second, b"h", b"j"));
        assert!(reservations.is_taken(&index, second, b"b", b"c"), "the first region is there");
        assert!(
            !reservations.is_taken(&index, first, b"a", b"c"),
            "a region does not block itself"
        );
        reservations.release(second);
        assert!(!reservations.is_taken(&index, third, b"h", b"j"));
    }
}
