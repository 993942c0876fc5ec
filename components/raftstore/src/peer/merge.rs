//! The part of one peer in a merge. The [raft worker](crate::worker::raft) chooses the steps, because they depend
//! on two peers. `docs/internals/merges.md` explains the protocol.

use std::collections::BTreeMap;

use proto::metapb::{Peer as PeerRecord, Region};
use proto::raft_cmdpb::MergeStep;
use proto::raft_serverpb::RaftMessage;
use raft::NodeId;

use super::Peer;
use super::propose::is_responsive;
use crate::apply;
use crate::context::Context;
use crate::error::RegionError;

/// Number of election timeouts for which a frozen source waits for its stores. The target may need an election.
const FROZEN_TIMEOUTS_MAX: u32 = 2;

/// The progress of a merge on its frozen source. It is not persisted.
#[derive(Debug, Default)]
pub(crate) struct MergeProgress {
    /// Ticks since the last step.
    ticks: u32,
    /// The peers whose stores are ready, each with the version of the source, which identifies the attempt.
    ready: BTreeMap<NodeId, u64>,
}

impl MergeProgress {
    pub(crate) fn tick(&mut self) {
        self.ticks = self.ticks.saturating_add(1);
    }

    /// Restarts the timeout, because a step was applied.
    pub(super) fn on_step(&mut self) {
        self.ticks = 0;
    }

    /// Records that a store is ready. The store may have applied Prepare before this peer.
    pub(crate) fn on_ready(&mut self, source: &Region, from: PeerRecord, version: u64) {
        if source.peers.contains(&from) {
            self.ready.insert(from.id, version);
        }
    }

    /// Returns whether a frozen source seals or rolls back, or `None` while it waits.
    pub(crate) fn decide(&self, source: &Region, context: &Context) -> Option<MergeStep> {
        let version = source.epoch().version;
        let is_ready = |peer: &PeerRecord| self.ready.get(&peer.id) == Some(&version);
        if source.peers.iter().all(is_ready) {
            return Some(MergeStep::Seal);
        }
        let is_late = self.ticks / FROZEN_TIMEOUTS_MAX >= context.config.election_ticks;
        is_late.then_some(MergeStep::Rollback)
    }
}

/// Rejects the proposal if the merge would have to wait, or would fail.
pub(super) fn check_prepare(
    source: &Peer,
    context: &Context,
    target: &Region,
) -> Result<(), RegionError> {
    apply::after_merge_step(source.region(), MergeStep::Prepare, target)?;
    let here = context.router.delegate(target.region_id());
    if target.merge.is_some() || here.is_none_or(|delegate| *delegate.region != *target) {
        return Err(RegionError::Busy("the target of the merge is changing"));
    }
    // No compaction in the log goes beyond the applied index, so these followers will need no snapshot.
    let are_current = source.node.status().followers.iter().all(|follower| {
        follower.match_index >= source.storage().applied_index()
            && is_responsive(context, follower)
            && !follower.is_installing
    });
    if !are_current || source.storage().applied_term() != source.term() {
        return Err(RegionError::Busy("a merge needs all peers, and one is behind"));
    }
    Ok(())
}

/// Records that this store is ready. Returns the message that tells the leader, if that is another peer.
pub(crate) fn report_ready(source: &mut Peer) -> Option<RaftMessage> {
    let region = source.node.storage().region();
    source.merge.on_ready(region, source.own, region.epoch().version);
    Some(RaftMessage {
        region_id: source.region().id,
        from_peer: Some(source.own),
        to_peer: Some(source.leader().filter(|leader| *leader != source.own)?),
        region_epoch: source.region().region_epoch,
        is_ready_to_merge: true,
        ..RaftMessage::default()
    })
}
