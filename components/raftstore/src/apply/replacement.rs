//! The membership changes that a region accepts during a joint-consensus [replacement](proto::replacement) of a voter.

use proto::eraftpb::{ConfChange, ConfChangeType};
use proto::metapb::{Peer, Region};

use crate::error::RegionError;

const REPLACING: RegionError = RegionError::Busy("a peer of the region is being replaced");

/// Rejects a change that does not fit the replacement in progress, or starts an impossible one.
pub(super) fn check(region: &Region, change: &ConfChange, peer: Peer) -> Result<(), RegionError> {
    let kind = change.change_type();
    if let Some(next) = region.next_replacement_change() {
        return if next == (kind, peer) && change.replaces == 0 { Ok(()) } else { Err(REPLACING) };
    }
    match kind {
        // Raft takes its configuration from the conf change, and the region from its metadata. Both must agree.
        ConfChangeType::AddNode if change.replaces != region.replaced_by(peer.id) => {
            Err(RegionError::Rejected("the peer does not replace that voter"))
        }
        ConfChangeType::AddLearnerNode if change.replaces != 0 => {
            if region.replacement.is_some() {
                Err(REPLACING)
            } else if region.voters().any(|voter| voter.id == change.replaces) {
                Ok(())
            } else {
                Err(RegionError::Rejected("the region has no such voter"))
            }
        }
        ConfChangeType::AddNode | ConfChangeType::AddLearnerNode | ConfChangeType::RemoveNode => {
            Ok(())
        }
    }
}
