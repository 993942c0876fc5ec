//! The log entries of a merge. `docs/internals/merges.md` explains the protocol.
//!
//! ```text
//! source, the right region    Prepare ──► frozen ─────► Seal, or Rollback
//! target, the left region     Accept ───► accepting ──► Commit, or Rollback
//! ```

use engine::Cf;
use prost::Message as _;
use proto::RegionId;
use proto::eraftpb::Entry;
use proto::metapb::{MergeStage, MergeState, Peer, Region, RegionEpoch};
use proto::raft_cmdpb::{AdminCmdType, MergeRequest, MergeStep, RaftCmdRequest};

use super::entry::ADMIN;
use super::{Applier, ApplyContext, Executed, malformed};
use crate::error::RegionError;
use crate::message::{AdminResponse, Effect};
use crate::{keys, state};

/// The rejection of a command that must wait for the end of a merge.
pub(crate) const MERGING: RegionError = RegionError::Busy("the region is being merged");

impl Applier {
    /// Whether a merge forbids an entry. The source must not change at all. The target keeps range and peers.
    pub(super) fn is_barred_by_merge(&self, entry: &Entry) -> bool {
        if self.region.merge.is_none() {
            return false;
        }
        let command = entry.data.strip_prefix(&[ADMIN]);
        let request = command.and_then(|it| RaftCmdRequest::decode(it).ok()?.admin_request);
        let kind = request.map(|request| request.cmd_type());
        if self.region.is_frozen() {
            kind != Some(AdminCmdType::Merge)
        } else {
            entry.is_conf_change() || kind == Some(AdminCmdType::Split)
        }
    }

    pub(super) fn merge(
        &mut self,
        epoch: RegionEpoch,
        request: Option<MergeRequest>,
        context: &mut ApplyContext,
    ) -> Result<Executed, RegionError> {
        let request = request.ok_or_else(malformed)?;
        self.check_epoch(epoch)?;
        let step = request.step();
        let partner = request.partner.unwrap_or_default();
        let region = after_merge_step(&self.region, step, &partner)?;
        let absorbed = (step == MergeStep::Commit).then(|| partner.region_id());
        if let Some(source) = absorbed {
            util::mark!("a merge is committed");
            let own = *partner.peer_on_store(self.store).ok_or_else(malformed)?;
            state::put_tombstone(&mut context.batch, &tombstone_of_source(&partner, own));
            context.batch.delete(Cf::Local, keys::apply_state(source));
        }
        context.must_sync = true;
        state::put_region(&mut context.batch, &region);
        self.region = region.clone();
        self.effects.push(Effect::Merge { region: region.clone(), absorbed });
        Ok(Executed::Admin(AdminResponse::Merge(region)))
    }

    /// Returns the source, if the entry that has just been executed was Commit.
    pub(crate) fn absorbed_by(&self, executed: &Executed) -> Option<RegionId> {
        let Executed::Admin(AdminResponse::Merge(_)) = executed else { return None };
        let Effect::Merge { absorbed, .. } = self.effects.last()? else { return None };
        *absorbed
    }

    /// Absorbs the state machine of the source, after Commit.
    pub(crate) fn absorb(&mut self, source: &Applier) {
        assert!(source.region.is_frozen(), "the source is frozen on every store");
        assert_eq!(source.region.end_key, self.region.end_key, "the source keeps its range");
        crate::range_deletes::merge(&mut self.state, &source.state);
    }

    /// Returns the source, if a snapshot of this target shows that the merge is committed.
    pub(crate) fn source_replaced_by(&self, snapshot: &Region) -> Option<RegionId> {
        self.region.accepted_source().filter(|_| snapshot.contains(&self.region.end_key))
    }

    /// Returns the peer and the tombstone of a source that a snapshot replaces.
    pub(crate) fn into_tombstone(self) -> (Peer, Region) {
        (self.peer, tombstone_of_source(&self.region, self.peer))
    }
}

fn tombstone_of_source(source: &Region, own: Peer) -> Region {
    state::tombstone_region(source, own, source.epoch().ended())
}

/// Returns the region after a step of a merge, or the reason to reject the step.
pub(crate) fn after_merge_step(
    region: &Region,
    step: MergeStep,
    partner: &Region,
) -> Result<Region, RegionError> {
    let mut after = region.clone();
    let mut epoch = region.epoch();
    let begin = |stage: MergeStage| MergeState {
        stage: stage.into(),
        partner_id: partner.id,
        partner_epoch: partner.region_epoch,
    };
    match (step, region.merge.map(|merge| merge.stage())) {
        (MergeStep::Prepare, None) => {
            check_pair(partner, region)?;
            after.merge = Some(begin(MergeStage::Frozen));
            epoch.version += 1;
        }
        (MergeStep::Accept, None) => {
            check_pair(region, partner)?;
            after.merge = Some(begin(MergeStage::Accepting));
            epoch.conf_ver += 1;
        }
        (MergeStep::Seal, Some(MergeStage::Frozen)) => {
            after.merge.get_or_insert_default().set_stage(MergeStage::Sealed);
            epoch.conf_ver += 1;
        }
        (MergeStep::Commit, _) if region.accepts(partner) => {
            after.merge = None;
            after.end_key = partner.end_key.clone();
            // The scheduler and the clients replace a region only by a newer one.
            epoch.version = epoch.version.max(partner.epoch().version) + 1;
            epoch.conf_ver = epoch.conf_ver.max(partner.epoch().conf_ver) + 1;
        }
        (MergeStep::Rollback, Some(MergeStage::Frozen)) => {
            util::mark!("a merge is rolled back");
            after.merge = None;
            epoch.version += 1;
        }
        (MergeStep::Rollback, Some(MergeStage::Accepting)) => {
            after.merge = None;
            epoch.conf_ver += 1;
        }
        (MergeStep::Prepare | MergeStep::Accept, Some(_)) => return Err(MERGING),
        (MergeStep::Seal | MergeStep::Commit | MergeStep::Rollback, _) => {
            return Err(RegionError::Rejected("the merge is in another stage"));
        }
    }
    assert!(region.epoch().is_older_than(&epoch), "each step changes the epoch");
    after.region_epoch = Some(epoch);
    Ok(after)
}

fn check_pair(target: &Region, source: &Region) -> Result<(), RegionError> {
    if target.end_key.is_empty() || target.end_key != source.start_key {
        return Err(RegionError::Rejected("a region merges only into its left neighbour"));
    }
    if target.is_changing_peers() || source.is_changing_peers() {
        return Err(RegionError::Busy("a merge waits until all peers are added or replaced"));
    }
    if !target.is_on_same_stores_as(source) {
        return Err(RegionError::Rejected("the regions are on different stores; move them first"));
    }
    Ok(())
}
