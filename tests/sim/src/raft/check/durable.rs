//! Other nodes and clients rely only on data that is on disk. No node applies an index, serves a
//! read from it, or saves it as its commit index if it is above the last index on the node's disk.
//! No message is sent before the state that it acknowledges is on disk (paper, Figure 2: "updated on
//! stable storage before responding to RPCs").

use proto::eraftpb::HardState;
use raft::{Body, Index, Message, NodeId, Storage};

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
    let Message { from, to, term, body } = message;
    let HardState { term: durable_term, vote, .. } = *disk.hard_state();
    // In an earlier term than that on disk, the same write may have replaced the entries that the
    // message confirms. Such a message can no longer have an effect, because a majority knows the
    // later term.
    let is_current = *term == durable_term;
    let is_kept = if let Body::AppendAccept { match_index } = body {
        *match_index <= disk.last_index()
    } else if let Body::VoteResponse { granted: true } = body {
        vote == *to
    } else if let Body::RequestVote { .. } = body {
        vote == *from
    } else if let Body::HeartbeatResponse { .. } = body {
        true
    } else {
        return Ok(());
    };
    let holds = *term <= durable_term && (!is_current || is_kept);
    PROPERTY.require(holds, || {
        let last = disk.last_index();
        format!(
            "{message} was sent, but the sender's disk has term {durable_term}, vote {vote}, \
             last index {last}"
        )
    })
}
