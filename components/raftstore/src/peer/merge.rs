//! The part of one peer in a merge. The [raft worker](crate::worker::raft) chooses the steps, because they depend
//! on two peers. `docs/merges.md` explains the protocol.

use std::collections::BTreeMap;

use proto::metapb::{Peer as PeerRecord, Region};
use proto::raft_cmdpb::MergeStep;
use proto::raft_serverpb::RaftMessage;
use slog::info;

use super::Peer;
use super::propose::is_responsive;
use crate::apply::{self, MERGING};
use crate::context::Context;
use crate::error::RegionError;

/// Number of election timeouts for which a frozen source waits for its stores. The target may need an election.
const FROZEN_TIMEOUTS_MAX: u32 = 2;

/// What a frozen source knows about the progress of its merge. A restart may forget it.
#[derive(Debug, Default)]
pub(crate) struct MergeProgress {
    /// Ticks since the last step.
    pub(crate) ticks: u32,
    /// The peers whose stores are ready, each with the version of the source, which identifies the attempt.
    ready: BTreeMap<u64, u64>,
}

impl Peer {
    /// Refuses to freeze the region if the merge would have to wait, or would fail.
    pub(super) fn check_prepare_merge(
        &self,
        context: &Context,
        target: &Region,
    ) -> Result<(), RegionError> {
        apply::after_merge_step(self.region(), MergeStep::Prepare, target)?;
        let here = context.router.view(target.region_id());
        if target.merge.is_some() || here.is_none_or(|view| *view.region != *target) {
            return Err(RegionError::Busy("the target of the merge is changing"));
        }
        // J2: no compaction in the log goes beyond the applied index, so these followers will need no snapshot.
        let are_current = self.node.status().followers.iter().all(|follower| {
            follower.match_index >= self.storage().applied_index()
                && is_responsive(context, follower)
                && !follower.is_installing
        });
        if !are_current || self.storage().applied_term() != self.term() {
            return Err(RegionError::Busy("a merge needs all peers, and one is behind"));
        }
        Ok(())
    }

    /// Handles an applied step of a merge.
    pub(super) fn on_merge_step(&mut self, region: Region) {
        let stage = region.merge.map_or("Ended", |merge| merge.stage().as_str_name());
        info!(self.log, "merge advanced"; "stage" => stage);
        if !region.epoch().is_same_range_as(&self.region().epoch()) {
            self.reject_reads(&MERGING);
        }
        if region.end_key != self.region().end_key {
            // As after a split, the size is unknown.
            self.periodic.was_split();
        }
        self.node.storage_mut().set_region(region);
        self.node.storage_mut().forget_snapshot();
        self.merge.ticks = 0;
    }

    /// Takes over from the peer of the source.
    pub(crate) fn absorb(&mut self, source: &Peer) {
        info!(self.log, "regions merged"; "source" => source.region().id);
        self.periodic.absorb(&source.periodic);
    }

    /// Records that this store is ready. Returns the message that tells the leader, if that is another peer.
    pub(crate) fn report_ready_to_merge(&mut self) -> Option<RaftMessage> {
        self.on_ready_to_merge(self.own, self.region().epoch().version);
        Some(RaftMessage {
            region_id: self.region().id,
            from_peer: Some(self.own),
            to_peer: Some(self.leader().filter(|leader| *leader != self.own)?),
            region_epoch: self.region().region_epoch,
            is_ready_to_merge: true,
            ..RaftMessage::default()
        })
    }

    /// Records that a store is ready. The store may have applied Prepare before this peer.
    pub(crate) fn on_ready_to_merge(&mut self, from: PeerRecord, version: u64) {
        if self.region().peers.contains(&from) {
            self.merge.ready.insert(from.id, version);
        }
    }

    /// Returns the decision of a frozen source, or `None` while the source waits.
    pub(crate) fn decide_merge(&self, context: &Context) -> Option<MergeStep> {
        let version = self.region().epoch().version;
        let is_ready = |peer: &PeerRecord| self.merge.ready.get(&peer.id) == Some(&version);
        if self.region().peers.iter().all(is_ready) {
            return Some(MergeStep::Seal);
        }
        let is_late = self.merge.ticks / FROZEN_TIMEOUTS_MAX >= context.config.election_ticks;
        is_late.then_some(MergeStep::Rollback)
    }
}
