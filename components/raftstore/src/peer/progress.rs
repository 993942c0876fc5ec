//! Whether the replicas of a region keep up with its log.
//!
//! A replica may respond to every heartbeat, and still never append or apply an entry. So only progress counts: an
//! entry is *due* when it has been in the leader's log for an election timeout, and a replica without it *lags*. The
//! measure is time and not a number of entries, so it fits an idle region as well as a busy one.

use proto::metapb::Region;
use proto::tinykvext::ReplicaProgress;

use super::Peer;
use crate::context::Context;

impl Peer {
    /// Returns the last entry that is due.
    pub(super) fn due_index(&self) -> u64 {
        let last_index = self.node.raft().log().last_index();
        // A hibernated peer gets no ticks. And the log may have become shorter while the peer was a follower.
        self.hibernated_index().unwrap_or(self.earlier_last_index.get()).min(last_index)
    }

    /// Returns how far this replica is, or `None` if it does not apply entries.
    pub(crate) fn progress(&self, context: &Context) -> Option<ReplicaProgress> {
        if !self.stage.is_active() {
            return None;
        }
        let region = self.region();
        let followers = self.node.status().followers;
        let is_unresponsive = |id: u64| {
            let follower = followers.iter().find(|follower| follower.id == id);
            follower.is_some_and(|it| it.silent_ticks >= context.config.election_ticks)
        };
        let unreachable = region
            .peers
            .iter()
            .filter(|peer| !context.liveness.is_live(peer.store_id) || is_unresponsive(peer.id));
        let mut progress = ReplicaProgress {
            region_id: region.id,
            peer_id: self.own.id,
            term: self.term(),
            applied_index: self.storage().applied_index(),
            unreachable_stores: unreachable.map(|peer| peer.store_id).collect(),
            ..ReplicaProgress::default()
        };
        if self.is_leader() {
            let no_key = bytes::Bytes::new;
            progress.region =
                Some(Region { start_key: no_key(), end_key: no_key(), ..region.clone() });
            progress.due_index = self.due_index();
        }
        Some(progress)
    }
}
