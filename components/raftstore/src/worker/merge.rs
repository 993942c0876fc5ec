//! Driving merges. `docs/internals/merges.md` explains the protocol.
//!
//! A store looks at its own peers of the source and the target after each step, and at each tick. If one of them
//! leads, it proposes the step that is due. A repeated step has no effect, so the store remembers no proposals.

use std::cmp::Ordering;

use proto::RegionId;
use proto::metapb::{MergeStage, MergeState, Region};
use proto::raft_cmdpb::{MergeRequest, MergeStep};

use super::hibernate::Hibernation;
use super::peers::Peers;
use crate::context::{Context, Outgoing};
use crate::message::Admin;
use crate::peer::{self, Peer};

/// Drives the merges of a store. Their durable state is in the two regions, and the rest in the source's peer.
pub(super) struct Merges<'a> {
    peers: &'a mut Peers,
    context: &'a Context,
    out: &'a mut Outgoing,
}

impl<'a> Merges<'a> {
    pub(super) fn new(peers: &'a mut Peers, context: &'a Context, out: &'a mut Outgoing) -> Self {
        Merges { peers, context, out }
    }

    /// Counts a tick for all merges, and repeats their messages and proposals.
    pub(super) fn tick(&mut self, hibernation: &Hibernation) {
        let mut merging = Vec::new();
        hibernation.for_each_awake(self.peers, |peer| {
            if peer.region().merge.is_some() {
                peer.merge.tick();
                merging.push(peer.region_id());
            }
        });
        for id in merging {
            self.advance(id);
        }
    }

    /// Continues a merge after one of its regions has applied a step.
    pub(super) fn on_step(&mut self, region: &Region) {
        self.advance(region.region_id());
        if let Some(merge) = region.merge {
            self.advance(RegionId::new(merge.partner_id));
        }
    }

    /// Takes the next step for a region, if it is being merged.
    pub(super) fn advance(&mut self, id: RegionId) {
        let Some(merge) = self.active_region(id).and_then(|region| region.merge) else { return };
        match merge.stage() {
            MergeStage::Frozen => self.advance_source(id, merge),
            MergeStage::Accepting => self.advance_target(id, merge),
            MergeStage::Sealed => {}
        }
    }

    fn advance_source(&mut self, id: RegionId, merge: MergeState) {
        let source = self.peers[id].region();
        let target_id = RegionId::new(merge.partner_id);
        let target = self.active_region(target_id);
        let is_ready = target.is_some_and(|target| target.accepts(source));
        if target.is_some_and(|target| target.region_epoch == merge.partner_epoch) {
            self.propose(target_id, MergeStep::Accept, Some(source.clone()));
        }
        let Some(source) = self.peers.get_mut(id) else { return };
        if is_ready {
            self.out.messages.extend(peer::merge::report_ready(source));
        }
        if let Some(step) = source.merge.decide(source.region(), self.context) {
            self.propose(id, step, None);
        }
    }

    fn advance_target(&mut self, id: RegionId, merge: MergeState) {
        let source = self.peers.get(RegionId::new(merge.partner_id)).map(Peer::region);
        let frozen = merge.partner_epoch.unwrap_or_default().version;
        let step = match source.map(|source| source.epoch().version.cmp(&frozen)) {
            Some(Ordering::Equal) if source.is_some_and(Region::is_sealed) => MergeStep::Commit,
            Some(Ordering::Equal | Ordering::Less) => return,
            // Every store had the source at Prepare, and only a rollback lets the source leave.
            Some(Ordering::Greater) | None => MergeStep::Rollback,
        };
        self.propose(id, step, source.cloned());
    }

    fn propose(&mut self, id: RegionId, step: MergeStep, partner: Option<Region>) {
        if let Some(peer) = self.peers.get_mut(id).filter(|peer| peer.is_leader()) {
            let request = Box::new(MergeRequest { step: step.into(), partner });
            peer.propose_own(self.context, Admin::ContinueMerge(request));
            self.peers.mark_dirty(id);
        }
    }

    fn active_region(&self, id: RegionId) -> Option<&Region> {
        self.peers.get(id).filter(|peer| peer.stage.is_active()).map(Peer::region)
    }
}

/// Returns whether a region that has ended must stay, because its target on this store may still apply Commit.
pub(super) fn waits_for_target(peers: &Peers, id: RegionId) -> bool {
    let merge = peers.get(id).and_then(|source| source.region().merge);
    let target = merge.and_then(|merge| peers.get(RegionId::new(merge.partner_id)));
    if target.is_some_and(|target| target.region().accepted_source() == Some(id)) {
        util::mark!("the source of a merge waits for its target");
        return true;
    }
    util::mark!("a merge has left its source behind");
    false
}

/// Returns whether a region was merged away: the scheduler knows a newer region, `successor`, at its first key.
pub(super) fn is_superseded(known: &Region, successor: &Region) -> bool {
    let old = known.epoch();
    let new = successor.epoch();
    // A recovery takes keys without their data, so this peer may have the only copy.
    let is_newer = old.version < new.version && old.generation() == new.generation();
    is_newer && successor.contains(&known.start_key)
}
