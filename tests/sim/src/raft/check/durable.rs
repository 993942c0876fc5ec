//! Other nodes and clients rely only on data that is on disk. No node applies an index, serves a
//! read from it, or saves it as its commit index if it is above the last index on the node's disk.
//! No message is sent before the state that it acknowledges is on disk (paper, Figure 2: "updated on
//! stable storage before responding to RPCs").

use raft::{Body, Index, Message, NodeId, Storage};
use test_support::safety::check_durable;

use super::super::disk::Disk;
use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "a node confirms, applies, reads and commits only what is on its disk",
    source: "Raft paper, Figure 2",
};

/// Checks that node `id` may apply `index` or serve a read from it.
pub(crate) fn check_applied(id: NodeId, disk: &Disk, index: Index) -> Verdict {
    let last = disk.last_index();
    PROPERTY.require(index <= last, || {
        format!("node {id} applies or reads index {index}, but its log on disk ends at {last}")
    })
}

/// Checks the disk of node `id` after a write.
pub(crate) fn check_written(id: NodeId, disk: &Disk) -> Verdict {
    let commit = disk.hard_state().commit;
    let last = disk.last_index();
    PROPERTY.require(commit <= last, || {
        format!("node {id} has saved the commit index {commit}, but its log on disk ends at {last}")
    })
}

/// Checks that `message` may be sent by a node with this disk.
pub(crate) fn check_message(message: &Message, disk: &Disk) -> Verdict {
    // A leader's messages acknowledge nothing, and are costly to convert.
    if message.body.is_from_leader() {
        return Ok(());
    }
    let saved = *disk.hard_state();
    if let Body::HeartbeatResponse { .. } = message.body {
        return PROPERTY.require(message.term <= saved.term, || {
            format!("{message} was sent, but the sender's disk has term {}", saved.term)
        });
    }
    check_durable(&message.clone().into(), saved, disk.last_index())
}

/// Returns the node for which the sender of `message` votes with it.
pub(crate) fn vote_in(message: &Message) -> Option<NodeId> {
    if matches!(message.body, Body::VoteResponse { granted: true }) {
        Some(message.to)
    } else {
        matches!(message.body, Body::RequestVote { .. }).then_some(message.from)
    }
}
