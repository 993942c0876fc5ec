//! Handling the effects of applied entries.

use proto::RegionId;
use proto::metapb::Region;
use slog::info;

use super::{Peer, at};
use crate::context::{Context, Outgoing};
use crate::error::{RegionError, Result};
use crate::message::{CommandResult, Effect, respond_to_all};
use crate::task::RegionTask;

/// An effect that concerns more than one peer, so the raft worker must handle it.
#[derive(Debug)]
pub(crate) enum StoreEffect {
    /// The region has changed.
    RegionChanged(Region),
    /// This store has the right part of a split.
    NewSplitRegion {
        /// The right part.
        right: Region,
        /// Whether its peer campaigns immediately, because this store's peer led the region before the split.
        campaigns: bool,
        /// Number of bytes written into the whole region, of which some may be in the right part.
        written: u64,
        /// Whether the region was split for its size.
        was_too_large: bool,
    },
    /// The region has applied a step of a merge, which may have absorbed the source.
    Merge { region: Region, absorbed: Option<RegionId> },
    /// The peer is removed, and its data is deleted.
    Destroyed,
}

impl Peer {
    /// Handles a result of the apply worker.
    pub(crate) fn on_applied(
        &mut self,
        context: &Context,
        applied: crate::message::Applied,
        out: &mut Outgoing,
    ) -> Result<Vec<StoreEffect>> {
        let mut store_effects = Vec::new();
        let is_leader = self.is_leader();
        let mut truncated = None;
        for effect in applied.effects {
            match effect {
                Effect::PeersChanged { change, region, peer, index } => {
                    info!(self.log, "peers changed";
                        "index" => index, "changed" => peer.id, "peers" => region.peers.len());
                    self.node.storage_mut().set_region(region.clone());
                    // A snapshot that was built earlier lists the old members, so a new member could not use it.
                    self.node.storage_mut().forget_snapshot();
                    self.node.apply_conf_change(&change).map_err(at(self.region_id()))?;
                    // The lease may depend on a removed member with a longer election timeout than the others.
                    self.end_lease();
                    store_effects.push(StoreEffect::RegionChanged(region));
                }
                Effect::Split { left, right, is_right_here } => {
                    let was_too_large = self.on_split(&left, &right);
                    store_effects.push(StoreEffect::RegionChanged(left));
                    if is_right_here {
                        let campaigns = is_leader;
                        let written = self.periodic.all_written();
                        store_effects.push(StoreEffect::NewSplitRegion {
                            right,
                            campaigns,
                            written,
                            was_too_large,
                        });
                    }
                }
                Effect::Merge { region, absorbed } => {
                    self.on_merge_step(region.clone());
                    store_effects.push(StoreEffect::Merge { region, absorbed });
                }
                Effect::LogTruncated { index, term } => truncated = Some((index, term)),
                Effect::Destroyed => {
                    store_effects.push(StoreEffect::Destroyed);
                    return Ok(store_effects);
                }
            }
        }
        self.node.storage_mut().set_applied(applied.index, applied.term);
        self.node.on_applied(applied.index);
        // A split that was rejected when it was applied has no effect above, but it must stop blocking the lease
        // too.
        if self.pending_split.is_some_and(|index| index <= applied.index) {
            self.pending_split = None;
        }
        if let Some((index, term)) = truncated {
            self.node.storage_mut().set_truncated(index, term);
            self.log_gc.compacted(index);
            out.region.push(RegionTask::DeleteLog { region: self.region_id(), end: index + 1 });
        }
        self.periodic.written(applied.bytes_written);
        self.periodic.deleted(applied.bytes_deleted);
        if !store_effects.is_empty() {
            // The range or the members have changed, which the scheduler should learn at once.
            self.send_heartbeat(context, out);
        }
        self.serve_reads(context)?;
        Ok(store_effects)
    }

    /// Makes this peer the left part of an applied split. Returns whether the whole region was too large.
    fn on_split(&mut self, left: &Region, right: &Region) -> bool {
        info!(self.log, "region split"; "right" => right.id);
        // A waiting read is for the whole region, but this peer now has only the left part.
        // Another store may already lead the right part.
        let regions = vec![left.clone(), right.clone()];
        self.reject_reads(&RegionError::EpochNotMatch { regions });
        self.node.storage_mut().set_region(left.clone());
        // A snapshot that was built earlier covers both parts. A store that already has the right part could
        // never install it.
        self.node.storage_mut().forget_snapshot();
        self.pending_split = None;
        let was_too_large = self.periodic.is_too_large();
        self.periodic.was_split();
        was_too_large
    }

    /// Sets the number of bytes that were written into the region before this peer's part was split off.
    pub(crate) fn set_written_before_split(&mut self, written: u64) {
        self.periodic.set_written_before_split(written);
    }

    /// Rejects all waiting commands, because the peer will be removed. The clients of proposed commands learn
    /// that the outcome is unknown.
    pub(crate) fn reject_waiting(&mut self) {
        let gone = RegionError::NotFound { region: self.region().region_id() };
        if let Some(batch) = self.proposal_batch.take() {
            respond_to_all(batch.replies, CommandResult(Err(gone.clone())));
        }
        self.reject_reads(&gone);
    }

    /// Handles an applied step of a merge.
    fn on_merge_step(&mut self, region: Region) {
        let stage = region.merge.map_or("Ended", |merge| merge.stage().as_str_name());
        info!(self.log, "merge advanced"; "stage" => stage);
        if !region.epoch().is_same_range_as(&self.region().epoch()) {
            self.reject_reads(&crate::apply::MERGING);
        }
        if region.end_key != self.region().end_key {
            // As after a split, the size is unknown.
            self.periodic.was_split();
        }
        self.node.storage_mut().set_region(region);
        self.node.storage_mut().forget_snapshot();
        self.merge.on_step();
    }

    /// Absorbs the peer of the merge source.
    pub(crate) fn absorb(&mut self, source: &Peer) {
        info!(self.log, "regions merged"; "source" => source.region().id);
        self.periodic.absorb(&source.periodic);
    }
}
