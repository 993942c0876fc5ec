//! Whether the replicas of a region keep up with its log.
//!
//! A replica may respond to every heartbeat, and still never append or apply an entry. So progress is measured: an
//! entry is *due* when it has been in the leader's log for an election timeout, and a replica without it *lags*. The
//! measure is time and not a number of entries, so it fits an idle region as well as a busy one.

use proto::metapb::Region;
use proto::tinykvext::ReplicaProgress;
use raft::NodeId;

use super::Peer;
use crate::context::Context;

/// Returns the last entry that is due.
pub(super) fn due_index(peer: &Peer) -> u64 {
    let last_index = peer.node.raft().log().last_index();
    // A hibernated peer gets no ticks. And the log may have become shorter while the peer was a follower.
    peer.hibernated_index().unwrap_or(peer.lag.earlier_last_index()).min(last_index)
}

/// Returns the progress of this replica, or `None` if it does not apply entries.
pub(crate) fn replica_progress(peer: &Peer, context: &Context) -> Option<ReplicaProgress> {
    if !peer.stage.is_active() {
        return None;
    }
    let region = peer.region();
    let followers = peer.node.status().followers;
    let is_unresponsive = |id: NodeId| {
        let follower = followers.iter().find(|follower| follower.id == id);
        follower.is_some_and(|it| it.idle_ticks >= context.config.election_ticks)
    };
    let unreachable = region.peers.iter().filter(|member| {
        !context.liveness.is_live(member.on_store()) || is_unresponsive(member.id)
    });
    let mut progress = ReplicaProgress {
        region_id: region.id,
        peer_id: peer.own.id,
        term: peer.term(),
        applied_index: peer.storage().applied_index(),
        unreachable_stores: unreachable.map(|member| member.store_id).collect(),
        ..ReplicaProgress::default()
    };
    if peer.is_leader() {
        // The receiver needs only the members, and keys can be long.
        let no_key = bytes::Bytes::new;
        progress.region = Some(Region { start_key: no_key(), end_key: no_key(), ..region.clone() });
        progress.due_index = due_index(peer);
    }
    Some(progress)
}
