//! A leader sends a snapshot only in the epoch that the snapshot contains.
//!
//! The final checks rarely find a violation. The violation has a lasting effect only if the
//! receiver already has the right part of a split, and if the region is so quiet that no newer
//! snapshot follows.

use proto::metapb::Region;
use proto::raft_serverpb::{RaftMessage, RaftSnapshotData};

use crate::property::{Property, Verdict};

static PROPERTY: Property = Property {
    name: "a snapshot is sent only in the epoch that it contains",
    source: "docs/internals/regions.md, A snapshot",
};

/// Checks a message with a snapshot.
pub(crate) fn check(message: &RaftMessage, data: &RaftSnapshotData) -> Verdict {
    let sent = message.region_epoch;
    let contained = data.region.as_ref().map(Region::epoch);
    PROPERTY.require(sent == contained, || {
        format!(
            "region {} is in {sent:?}, but its snapshot contains {contained:?}",
            message.region_id
        )
    })
}

#[cfg(test)]
mod tests {
    use proto::RegionId;
    use proto::metapb::RegionEpoch;

    use super::*;

    #[test]
    fn a_snapshot_from_before_a_split_is_not_sent_after_it() {
        let region = Region::new(RegionId::new(1), "", "");
        let sent_in = |epoch: RegionEpoch| RaftMessage {
            region_id: 1,
            region_epoch: Some(epoch),
            ..RaftMessage::default()
        };
        let now = sent_in(region.epoch());
        let later = sent_in(region.epoch().after_split());
        let data = RaftSnapshotData { region: Some(region), ..RaftSnapshotData::default() };
        assert!(check(&now, &data).is_ok());
        assert!(check(&later, &data).is_err());
    }
}
