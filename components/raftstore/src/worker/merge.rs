//! Driving merges. `docs/merges.md` explains the protocol, and its invariants J1 to J5.
//!
//! A store looks at its own peers of the source and the target after each step, and at each tick. If one of them
//! leads, it proposes the step that is due. A repeated step has no effect (J1), so the store remembers no proposals.

use std::cmp::Ordering;

use proto::RegionId;
use proto::metapb::{MergeStage, MergeState, Region};
use proto::raft_cmdpb::{MergeRequest, MergeStep};

use super::raft::RaftWorker;
use crate::message::Admin;
use crate::peer::Peer;

impl RaftWorker {
    /// Counts a tick for all merges, and repeats their messages and proposals.
    pub(super) fn tick_merges(&mut self) {
        let mut merging = Vec::new();
        self.for_awake_peers(|peer| {
            if peer.region().merge.is_some() {
                peer.merge.ticks = peer.merge.ticks.saturating_add(1);
                merging.push(peer.region_id());
            }
        });
        for id in merging {
            self.advance_merge(id);
        }
    }

    /// Continues a merge after one of its regions has applied a step.
    pub(super) fn on_merge_step(&mut self, region: &Region, absorbed: Option<RegionId>) {
        let id = region.region_id();
        if let Some(source) = absorbed {
            let source = self.remove_peer(source).expect("J4: the store has the source");
            self.peers.entry(id).and_modify(|target| target.absorb(&source));
        }
        self.index.put(region);
        self.advance_merge(id);
        if let Some(merge) = region.merge {
            self.advance_merge(RegionId::new(merge.partner_id));
        }
    }

    /// Does what is due for a region, if it takes part in a merge.
    pub(super) fn advance_merge(&mut self, id: RegionId) {
        let Some(merge) = self.active_region(id).and_then(|region| region.merge) else { return };
        match merge.stage() {
            MergeStage::Frozen => self.advance_source(id, merge),
            MergeStage::Accepting => self.advance_target(id, merge),
            MergeStage::Sealed => {}
        }
    }

    fn advance_source(&mut self, id: RegionId, merge: MergeState) {
        let source = self.peers[&id].region();
        let target_id = RegionId::new(merge.partner_id);
        let target = self.active_region(target_id);
        let is_ready = target.is_some_and(|target| target.accepts(source));
        if target.is_some_and(|target| target.region_epoch == merge.partner_epoch) {
            self.propose_merge_step(target_id, MergeStep::Accept, Some(source.clone()));
        }
        let Some(source) = self.peers.get_mut(&id) else { return };
        if is_ready {
            self.out.messages.extend(source.report_ready_to_merge());
        }
        if let Some(step) = source.decide_merge(&self.context) {
            self.propose_merge_step(id, step, None);
        }
    }

    fn advance_target(&mut self, id: RegionId, merge: MergeState) {
        let source = self.peers.get(&RegionId::new(merge.partner_id)).map(Peer::region);
        let frozen = merge.partner_epoch.unwrap_or_default().version;
        let step = match source.map(|source| source.epoch().version.cmp(&frozen)) {
            Some(Ordering::Equal) if source.is_some_and(Region::is_sealed) => MergeStep::Commit,
            Some(Ordering::Equal | Ordering::Less) => return,
            // Every store had the source at Prepare, and only a rollback lets the source leave (J4).
            Some(Ordering::Greater) | None => MergeStep::Rollback,
        };
        self.propose_merge_step(id, step, source.cloned());
    }

    fn propose_merge_step(&mut self, id: RegionId, step: MergeStep, partner: Option<Region>) {
        if let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.is_leader()) {
            let request = Box::new(MergeRequest { step: step.into(), partner });
            peer.propose_own(&self.context, Admin::ContinueMerge(request));
            self.dirty.insert(id);
        }
    }

    fn active_region(&self, id: RegionId) -> Option<&Region> {
        self.peers.get(&id).filter(|peer| peer.stage.is_active()).map(Peer::region)
    }

    /// J4: whether a region that has ended must stay, because its target on this store may still apply Commit.
    pub(super) fn waits_for_target(&self, id: RegionId) -> bool {
        let merge = self.peers.get(&id).and_then(|source| source.region().merge);
        let target = merge.and_then(|merge| self.peers.get(&RegionId::new(merge.partner_id)));
        if target.is_some_and(|target| target.region().accepted_source() == Some(id)) {
            util::mark!("the source of a merge waits for its target");
            return true;
        }
        util::mark!("a merge has left its source behind");
        false
    }

    /// J5: removes a peer if the scheduler knows a newer region at the first key of the peer's region.
    pub(super) fn on_successor(&mut self, id: RegionId, successor: &Region) {
        let Some(known) = self.peers.get(&id).map(Peer::known_region) else { return };
        let old = known.epoch();
        let new = successor.epoch();
        // A recovery takes keys without their data, so this peer may have the only copy.
        let is_newer = old.version < new.version && old.generation() == new.generation();
        if is_newer && successor.contains(&known.start_key) {
            util::mark!("the scheduler reports that a region was merged");
            self.destroy(id, old.ended());
        }
    }
}
