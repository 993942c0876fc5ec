//! The scheduler moves a voter only by joint consensus, so a region keeps its number of voters.

use proto::eraftpb::ConfChangeType;
use proto::metapb::Region;
use raftstore::Admin;

use super::{Property, Verdict};

pub(crate) static PROPERTY: Property =
    Property { name: "no move changes the number of votes", source: "docs/internals/learners.md" };

/// Checks that a simple conf change brings a region closer to its number of `replicas`.
pub(crate) fn check(region: &Region, command: &Admin, replicas: usize) -> Verdict {
    let Admin::ChangePeer { change, peer } = command else { return Ok(()) };
    let voters = region.voters().count();
    let is_repair = match change {
        ConfChangeType::AddNode | ConfChangeType::AddLearnerNode => voters < replicas,
        ConfChangeType::RemoveNode => region.is_learner(peer.id) || voters > replicas,
    };
    PROPERTY.require(is_repair, || format!("the scheduler sends {command:?} to {region:?}"))
}
