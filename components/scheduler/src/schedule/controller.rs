//! The operators in progress. Each region has at most one, and its leader receives one step at a time.
//!
//! # Invariants
//!
//! - **One operator per region:** an operator with a higher priority replaces the current one. One with the same
//!   priority is rejected, unless the current operator [only waits for its new peer](Operator::allows_next_peer).
//! - **Current epoch:** an operator starts at the region's current epoch, and is canceled by any other membership
//!   change.
//! - **Safe removal:** a peer is removed only if a majority of the remaining peers is reliable. Otherwise the operator
//!   waits, until its timeout.
//! - **Safe addition:** a peer is added only if the region keeps its majority without the vote of the new peer, even if
//!   all drained stores stop. Otherwise the operator waits. The exception is the replacement of an unreliable peer,
//!   which the region does not need.
//! - **Valid target:** a peer is added only on a store that is neither leaving nor damaged. The operator is canceled if an
//!   administrator removes, drains or forgets the store, or if the [learner](super::learners) fails.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::eraftpb::ConfChangeType;
use proto::metapb::Peer;
use proto::schedulerpb::{
    ChangePeer, Merge, OperatorStatus, RegionHeartbeatResponse, TransferLeader,
};
use proto::{RegionId, StoreId};
use util::clock::Instant;

use super::ClusterView;
use super::operator::{Kind, Operator, Step};
use crate::cluster::Cluster;
use crate::cluster::region::RegionInfo;
use crate::cluster::regions::Load;

/// A transfer, a merge or a split takes milliseconds, so it is repeated after this time without a heartbeat.
const REPEAT_TRANSFER: Duration = Duration::from_secs(2);
/// A membership change can need a snapshot, so it is repeated after this time without a heartbeat.
const REPEAT_CHANGE: Duration = Duration::from_secs(5);

/// How long the result of an operator is kept.
const HISTORY_TTL: Duration = Duration::from_mins(10);

/// Maximum number of results that are kept. At the limit, the older half is removed.
const HISTORY_MAX: usize = 10_000;

/// A command to the leader of a region.
#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    /// The store of the leader.
    pub store: StoreId,
    /// The message, without its header.
    pub message: RegionHeartbeatResponse,
}

/// The reason for which an operator is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// The region is unknown.
    #[error("the region is not known")]
    UnknownRegion,
    /// The region's epoch has changed.
    #[error("the region has changed since the operator was created")]
    Outdated,
    /// The region has an operator with the same or a higher priority.
    #[error("the region already has an operator")]
    HasOperator,
}

/// The operators in progress, and the results of earlier ones.
#[derive(Debug, Default)]
pub struct Controller {
    running: BTreeMap<RegionId, Running>,
    counts: BTreeMap<Kind, u64>,
    finished: BTreeMap<RegionId, Finished>,
}

#[derive(Debug)]
struct Running {
    operator: Operator,
    resend_at: Instant,
}

/// An operator that has ended.
#[derive(Clone, Debug)]
pub struct Finished {
    /// The operator.
    pub operator: Operator,
    /// The result.
    pub status: OperatorStatus,
    /// The time when it ended.
    at: Instant,
}

impl Controller {
    /// Returns the operator of a region.
    pub fn get(&self, region: RegionId) -> Option<&Operator> {
        self.running.get(&region).map(|running| &running.operator)
    }

    /// Returns all operators in progress, in the order of their regions.
    pub fn iter(&self) -> impl Iterator<Item = &Operator> {
        self.running.values().map(|running| &running.operator)
    }

    /// Returns the regions into which operators merge. They must stay where they are, or their sources would follow them
    /// for ever.
    pub fn merge_targets(&self) -> Vec<RegionId> {
        self.iter().filter_map(Operator::merge_target).collect()
    }

    /// Returns the number of operators with at least one of these flags.
    pub fn count(&self, kind: Kind) -> u64 {
        self.count_if(|of| of.intersects(kind))
    }

    /// Returns the number of operators with a kind that meets a condition.
    pub fn count_if(&self, condition: impl Fn(Kind) -> bool) -> u64 {
        self.counts.iter().filter(|(of, _)| condition(**of)).map(|(_, count)| count).sum()
    }

    /// Returns the loads of the stores as if all operators had finished.
    ///
    /// Heartbeats show the effect of an operator only later. A scheduler that ignored the operators in progress
    /// would correct the same imbalance several times, and thereby cause the opposite one.
    pub fn expected_loads(&self, cluster: &Cluster) -> BTreeMap<StoreId, Load> {
        let stores = cluster.stores.iter();
        let mut loads: BTreeMap<StoreId, Load> =
            stores.map(|store| (store.id(), store.load)).collect();
        for operator in self.iter() {
            let Some(region) = cluster.regions.get(operator.region) else { continue };
            for step in operator.remaining_steps() {
                step.apply_to(&mut loads, region);
            }
            operator.shift_work(&mut loads, region);
        }
        loads
    }

    /// Returns the newest operator of a region, and its status. Results are kept for ten minutes.
    pub fn status(&self, region: RegionId, now: Instant) -> Option<(&Operator, OperatorStatus)> {
        if let Some(operator) = self.get(region) {
            return Some((operator, OperatorStatus::Running));
        }
        let finished = self.finished.get(&region)?;
        (now.since(finished.at) <= HISTORY_TTL).then_some((&finished.operator, finished.status))
    }

    /// Starts an operator, and returns its first command. An operator that is rejected counts as canceled.
    pub fn add(
        &mut self,
        view: ClusterView<'_>,
        mut operator: Operator,
    ) -> Result<Option<Command>, Rejected> {
        if let Err(rejected) = self.check(view, &operator) {
            if !self.running.contains_key(&operator.region) {
                self.record(operator, OperatorStatus::Cancel, view.now);
            }
            return Err(rejected);
        }
        let id = operator.region;
        self.end(id, OperatorStatus::Replace, view.now);
        operator.start(view.now);
        *self.counts.entry(operator.kind).or_default() += 1;
        self.running.insert(id, Running { operator, resend_at: view.now });
        let region = view.cluster.regions.get(id).ok_or(Rejected::UnknownRegion)?;
        Ok(self.next_command(view, region))
    }

    fn check(&self, view: ClusterView<'_>, operator: &Operator) -> Result<(), Rejected> {
        let region = view.cluster.regions.get(operator.region).ok_or(Rejected::UnknownRegion)?;
        if region.epoch() != operator.epoch {
            return Err(Rejected::Outdated);
        }
        match self.get(operator.region) {
            Some(old) if old.priority >= operator.priority && !old.allows_next_peer(region) => {
                Err(Rejected::HasOperator)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Cancels the operator of a region. Returns whether there was one.
    pub fn cancel(&mut self, region: RegionId, now: Instant) -> bool {
        self.end(region, OperatorStatus::Cancel, now)
    }

    /// Ends the operator that merges `source` into `target`, because the target has reported the keys of both.
    pub fn finish_merge(&mut self, source: RegionId, target: RegionId, now: Instant) {
        if self.get(source).and_then(Operator::merge_target) == Some(target) {
            self.end(source, OperatorStatus::Success, now);
        }
    }

    /// Handles a heartbeat, and returns the next command for the region's leader.
    pub fn dispatch(&mut self, view: ClusterView<'_>, region: &RegionInfo) -> Option<Command> {
        let operator = &mut self.running.get_mut(&region.id())?.operator;
        operator.check(region);
        // Another membership change has happened, so the operator no longer fits the region. The steps of a merge
        // change `conf_ver`, too.
        let changes = operator.changes_since_start(region);
        if !operator.is_done()
            && !region.meta.is_frozen()
            && changes > operator.conf_changes(region)
        {
            self.end(region.id(), OperatorStatus::Cancel, view.now);
            return None;
        }
        self.next_command(view, region)
    }

    /// Returns the commands that must be repeated, because the leaders have not sent heartbeats.
    pub fn resend(&mut self, view: ClusterView<'_>) -> Vec<Command> {
        let is_due = |running: &&Running| running.resend_at <= view.now;
        let due: Vec<RegionId> =
            self.running.values().filter(is_due).map(|running| running.operator.region).collect();
        let mut commands = Vec::new();
        for id in due {
            match view.cluster.regions.get(id) {
                Some(region) => commands.extend(self.next_command(view, region)),
                None => {
                    self.end(id, OperatorStatus::Cancel, view.now);
                }
            }
        }
        commands
    }

    /// Ends the operator if it is complete or its timeout has passed. Otherwise returns its next command.
    fn next_command(&mut self, view: ClusterView<'_>, region: &RegionInfo) -> Option<Command> {
        let running = self.running.get_mut(&region.id())?;
        let step = running.operator.check(region);
        if running.operator.is_timed_out(view.now) {
            self.end(region.id(), OperatorStatus::Timeout, view.now);
            return None;
        }
        let Some(step) = step else {
            self.end(region.id(), OperatorStatus::Success, view.now);
            return None;
        };
        let replaced = running.operator.replaced_store();
        if let Step::AddPeer { store, .. } = step
            && is_addition_obsolete(view, region, store, replaced)
        {
            self.end(region.id(), OperatorStatus::Cancel, view.now);
            return None;
        }
        if view.has_merge_failed(&running.operator, region) {
            self.end(region.id(), OperatorStatus::Cancel, view.now);
            return None;
        }
        // A command can be lost, and a leader ignores one that it cannot execute yet. So it is repeated until its step is done.
        let pause = match step {
            Step::TransferLeader { .. } | Step::Merge { .. } | Step::Split { .. } => {
                REPEAT_TRANSFER
            }
            Step::AddPeer { .. } | Step::RemovePeer { .. } => REPEAT_CHANGE,
        };
        running.resend_at = view.now + pause;
        command(view, region, step, replaced)
    }

    /// Ends the operator of a region. Returns whether there was one.
    fn end(&mut self, region: RegionId, status: OperatorStatus, now: Instant) -> bool {
        let Some(Running { operator, .. }) = self.running.remove(&region) else { return false };
        let count = self.counts.get_mut(&operator.kind).expect("every operator is counted");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&operator.kind);
        }
        self.record(operator, status, now);
        true
    }

    fn record(&mut self, operator: Operator, status: OperatorStatus, now: Instant) {
        if self.finished.len() >= HISTORY_MAX {
            let mut ages: Vec<_> = self.finished.iter().map(|(&id, it)| (it.at, id)).collect();
            let middle = *ages.select_nth_unstable(HISTORY_MAX / 2).1;
            self.finished.retain(|&id, it| (it.at, id) >= middle);
        }
        self.finished.insert(operator.region, Finished { operator, status, at: now });
    }
}

/// Returns whether to give up a step that adds a peer on `store`, in place of the peer on `replaced`.
fn is_addition_obsolete(
    view: ClusterView<'_>,
    region: &RegionInfo,
    store: StoreId,
    replaced: Option<StoreId>,
) -> bool {
    let has_begun = region.peer_on(store).is_some();
    if !has_begun {
        // An earlier replacement may have removed the same peer, and the new one would then be surplus.
        let is_replaced_gone = replaced.is_some_and(|old| region.peer_on(old).is_none());
        if view.is_leaving(store) || view.cluster.stores.is_damaged(store) || is_replaced_gone {
            return true;
        }
    }
    // The step would wait for a peer that is unlikely to ever become a voter.
    view.is_removed(store) || view.failed_learner(region).is_some()
}

/// Converts a step to a command. Returns `None` while the step has to wait. A new peer replaces the one on the store
/// `replaced`.
fn command(
    view: ClusterView<'_>,
    region: &RegionInfo,
    step: Step,
    replaced: Option<StoreId>,
) -> Option<Command> {
    let leader = region.leader?;
    let old_peer = replaced.and_then(|store| region.peer_on(store)).copied();
    let change = |kind: ConfChangeType, peer: Peer| RegionHeartbeatResponse {
        change_peer: Some(ChangePeer {
            peer: Some(peer),
            change_type: kind.into(),
            replaces: old_peer,
        }),
        ..RegionHeartbeatResponse::default()
    };
    let transfer = |to: StoreId| {
        let peer = Some(*region.peer_on(to)?);
        let transfer_leader = Some(TransferLeader { peer });
        Some(RegionHeartbeatResponse { transfer_leader, ..RegionHeartbeatResponse::default() })
    };
    let may_add = || match replaced {
        Some(store) => view.may_replace_peer(region, store),
        None => view.may_add_peer(region),
    };
    let message = match step {
        Step::TransferLeader { to, .. } => transfer(to)?,
        // The learner exists. The leader promotes it when it has caught up.
        Step::AddPeer { store, .. } if region.peer_on(store).is_some() => return None,
        // The region must keep its majority without the new peer.
        Step::AddPeer { .. } if !may_add() => return None,
        Step::AddPeer { store, peer } => {
            change(ConfChangeType::AddLearnerNode, Peer { id: peer.get(), store_id: store.get() })
        }
        // The leader completes a replacement by itself.
        Step::RemovePeer { .. } if region.meta.next_replacement_change().is_some() => return None,
        // A surplus peer is better than a region without a majority.
        Step::RemovePeer { store } if !view.keeps_majority_without(region, store) => return None,
        // The peer became the leader after the operator was created. A leader cannot complete its own removal.
        Step::RemovePeer { store } if leader.on_store() == store => {
            transfer(view.first_healthy(region.follower_stores(), region)?)?
        }
        Step::RemovePeer { store } => change(ConfChangeType::RemoveNode, *region.peer_on(store)?),
        // The stores complete a merge that they have begun, or roll it back.
        Step::Merge { .. } if region.meta.is_frozen() => return None,
        Step::Merge { target } => {
            let target = Some(view.cluster.regions.get(target)?.meta.clone());
            RegionHeartbeatResponse {
                merge: Some(Merge { target }),
                ..RegionHeartbeatResponse::default()
            }
        }
        Step::Split { .. } => {
            RegionHeartbeatResponse { split_for_load: true, ..RegionHeartbeatResponse::default() }
        }
    };
    let message = RegionHeartbeatResponse {
        region_id: region.id().get(),
        region_epoch: Some(region.epoch()),
        target_peer: Some(leader),
        ..message
    };
    Some(Command { store: leader.on_store(), message })
}
