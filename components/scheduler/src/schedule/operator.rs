//! Operators: the steps that change one region.
//!
//! The leader of the region receives the current step in the responses to its heartbeats, until a heartbeat
//! shows that the step is complete. So a lost message, a restarted store or a new leader only delays an
//! operator. The epoch makes this safe: each membership change of the operator increases `conf_ver` by one. If
//! `conf_ver` has grown by more, another membership change has happened, and the scheduler cancels the
//! operator.
//!
//! A step that adds a peer and the removal that follows it are one joint-consensus [replacement](proto::replacement).
//! So a move never passes through a configuration with an even number of voters.
//!
//! ```text
//! move the peer of region 1 from store 4 to store 1, created at conf_ver 5
//!
//! step             heartbeat                            response
//! add 9 on 1       leader 2, peers 2 3 4     conf 5     add learner 9 on store 1, which replaces 4
//!                  leader 2, peers 2 3 4 1   conf 6     (peer 9 is a learner: none)
//! remove from 4    the region is joint       conf 7     (the leader continues: none)
//!                  4 is a learner            conf 8     (the leader continues: none)
//!                  leader 2, peers 2 3 1     conf 9     (complete: none)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use proto::metapb::RegionEpoch;
use proto::replacement::Stage;
use proto::{PeerId, RegionId, StoreId};
use util::clock::Instant;

use crate::cluster::region::RegionInfo;
use crate::cluster::regions::Load;

/// Timeout of an operator that moves no data.
pub const LEADER_OPERATOR_TIMEOUT: Duration = Duration::from_secs(10);

/// The shortest timeout of an operator that adds or removes peers, which can need a snapshot.
pub const REGION_OPERATOR_TIMEOUT: Duration = Duration::from_mins(10);

/// The time that such an operator gets for each MiB of a large region. Four snapshots may share a rate of 1 MiB/s, and a move
/// that times out loses all that it has copied.
const SECONDS_PER_MIB: u64 = 5;

/// A step of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Transfers the leadership.
    TransferLeader {
        /// The store of the current leader.
        from: StoreId,
        /// The store of the next leader.
        to: StoreId,
    },
    /// Adds a learner, and waits until it is a voter.
    AddPeer {
        /// The store of the new peer.
        store: StoreId,
        /// The id of the new peer.
        peer: PeerId,
    },
    /// Removes a peer.
    RemovePeer {
        /// The store of the peer.
        store: StoreId,
    },
    /// Merges the region into its left neighbour, which is on the same stores.
    Merge {
        /// The id of the neighbour.
        target: RegionId,
    },
    /// Splits the region at a key that divides its load. The leader chooses the key.
    Split {
        /// The version of the region before the split.
        version: u64,
    },
}

impl Step {
    /// Returns whether the step is complete.
    pub fn is_done(self, region: &RegionInfo) -> bool {
        match self {
            Step::TransferLeader { to, .. } => region.leader_store() == Some(to),
            // A peer that lags far behind cannot replace the one that will be removed.
            Step::AddPeer { peer, .. } => self.is_applied(region) && !region.is_pending(peer),
            Step::RemovePeer { store } => region.peer_on(store).is_none(),
            // A region that is merged sends no more heartbeats.
            Step::Merge { .. } => false,
            Step::Split { version } => region.epoch().version > version,
        }
    }

    /// Adds the effect of the step to the loads of the stores, unless the region already shows this effect.
    pub fn apply_to(self, loads: &mut BTreeMap<StoreId, Load>, region: &RegionInfo) {
        if self.is_done(region) || self.is_applied(region) {
            return;
        }
        let mut change = |store: StoreId, change: fn(&mut Load, u64)| {
            loads.entry(store).and_modify(|load| change(load, region.size_mib));
        };
        match self {
            Step::TransferLeader { from, to } => {
                let from = region.leader_store().unwrap_or(from);
                change(from, |load, _| load.leaders = load.leaders.saturating_sub(1));
                change(to, |load, _| load.leaders += 1);
            }
            Step::AddPeer { store, .. } => change(store, |load, mib| {
                load.regions += 1;
                load.region_mib += mib;
            }),
            Step::RemovePeer { store } => change(store, |load, mib| {
                load.regions = load.regions.saturating_sub(1);
                load.region_mib = load.region_mib.saturating_sub(mib);
            }),
            Step::Merge { .. } | Step::Split { .. } => {}
        }
    }

    /// Returns whether the region shows the step's membership change.
    fn is_applied(self, region: &RegionInfo) -> bool {
        match self {
            Step::TransferLeader { .. } | Step::Merge { .. } | Step::Split { .. } => false,
            Step::AddPeer { store, peer } => {
                region.peer_on(store).is_some_and(|found| found.peer_id() == peer)
            }
            Step::RemovePeer { store } => region.peer_on(store).is_none(),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::TransferLeader { from, to } => {
                write!(f, "transfer leader from store {from} to store {to}")
            }
            Step::AddPeer { store, peer } => write!(f, "add peer {peer} on store {store}"),
            Step::RemovePeer { store } => write!(f, "remove peer on store {store}"),
            Step::Merge { target } => write!(f, "merge into region {target}"),
            Step::Split { .. } => f.write_str("split for load"),
        }
    }
}

/// The purpose of an operator, as a set of flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind(u32);

impl Kind {
    /// The operator transfers the leadership.
    pub const LEADER: Kind = Kind(1);
    /// The operator adds or removes peers.
    pub const REGION: Kind = Kind(1 << 1);
    /// An administrator requested the operator.
    pub const ADMIN: Kind = Kind(1 << 2);
    /// The replica checker created the operator.
    pub const REPLICA: Kind = Kind(1 << 4);
    /// A balance scheduler created the operator.
    pub const BALANCE: Kind = Kind(1 << 5);
    /// The operator merges two regions.
    pub const MERGE: Kind = Kind(1 << 6);

    /// The names of the flags, in the order of the output.
    const FLAGS: [(Kind, &str); 6] = [
        (Kind::LEADER, "leader"),
        (Kind::REGION, "region"),
        (Kind::ADMIN, "admin"),
        (Kind::REPLICA, "replica"),
        (Kind::BALANCE, "balance"),
        (Kind::MERGE, "merge"),
    ];

    /// Returns the union of two sets.
    #[must_use]
    pub const fn union(self, other: Kind) -> Kind {
        Kind(self.0 | other.0)
    }

    /// Returns whether the sets have a common flag.
    pub const fn intersects(self, other: Kind) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns whether the set contains all flags of `other`.
    pub const fn contains(self, other: Kind) -> bool {
        self.0 & other.0 == other.0
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = Kind::FLAGS.iter().filter(|(kind, _)| self.contains(*kind));
        let names: Vec<&str> = flags.map(|(_, name)| *name).collect();
        if names.is_empty() { f.write_str("unknown") } else { f.write_str(&names.join(",")) }
    }
}

/// The priority of an operator. An operator replaces another one with a lower priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The operator balances the stores, or adds or removes a peer.
    Normal,
    /// Data is at risk, or an administrator waits for the operator.
    High,
}

/// An operator for one region.
#[derive(Clone, Debug)]
pub struct Operator {
    /// The name of the operator, such as `balance-leader`.
    pub desc: &'static str,
    /// The id of the region.
    pub region: RegionId,
    /// The epoch of the region when the operator was created.
    pub epoch: RegionEpoch,
    /// The purpose.
    pub kind: Kind,
    /// The priority.
    pub priority: Priority,
    steps: Vec<Step>,
    current: usize,
    /// The [membership changes that were still due](due_changes) at `epoch`.
    due_changes: u64,
    /// The size of the region when the operator was created.
    size_mib: u64,
    started: Option<Instant>,
}

impl Operator {
    /// Creates an operator for the region in its current state.
    pub fn new(desc: &'static str, region: &RegionInfo, kind: Kind, steps: Vec<Step>) -> Self {
        let priority = if kind.intersects(Kind::ADMIN) { Priority::High } else { Priority::Normal };
        let due_changes = due_changes(region);
        let epoch = region.epoch();
        let size_mib = region.size_mib;
        let region = region.id();
        Operator {
            desc,
            region,
            epoch,
            kind,
            priority,
            steps,
            current: 0,
            due_changes,
            size_mib,
            started: None,
        }
    }

    /// Returns the operator with a high priority.
    #[must_use]
    pub fn with_high_priority(mut self) -> Self {
        self.priority = Priority::High;
        self
    }

    /// Returns all steps, including the complete ones.
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// Returns the steps that are not complete.
    pub fn remaining_steps(&self) -> &[Step] {
        &self.steps[self.current..]
    }

    /// Returns the region into which the operator merges its region.
    pub fn merge_target(&self) -> Option<RegionId> {
        let Step::Merge { target } = self.steps.last()? else { return None };
        Some(*target)
    }

    /// Returns whether the operator still has to add a peer.
    pub fn adds_peer(&self) -> bool {
        self.remaining_steps().iter().any(|step| matches!(step, Step::AddPeer { .. }))
    }

    /// Returns the stores that send and receive the operator's next snapshot.
    pub fn next_snapshot(&self, region: &RegionInfo) -> Option<(StoreId, StoreId)> {
        let mut leader = region.leader_store()?;
        for step in self.remaining_steps() {
            match *step {
                Step::TransferLeader { to, .. } => leader = to,
                // A new peer that votes has its snapshot, even if it lags now.
                Step::AddPeer { store, .. }
                    if region.meta.voters().any(|it| it.on_store() == store) => {}
                Step::AddPeer { store, .. } => return Some((leader, store)),
                Step::RemovePeer { .. } | Step::Merge { .. } | Step::Split { .. } => {}
            }
        }
        None
    }

    /// Moves the work of the region to the stores that will do it when the operator has finished.
    pub fn shift_work(&self, loads: &mut BTreeMap<StoreId, Load>, region: &RegionInfo) {
        if region.leader_work() == 0 {
            return;
        }
        let mut leader = region.leader_store();
        let mut stores: BTreeSet<StoreId> = region.stores().collect();
        // The work is taken off the present stores, and is then added to the stores that remain after all steps.
        for &store in &stores {
            let work = region.work_on(store, leader);
            loads.entry(store).and_modify(|load| load.work = load.work.saturating_sub(work));
        }
        for step in self.remaining_steps() {
            match *step {
                Step::TransferLeader { to, .. } => leader = Some(to),
                Step::AddPeer { store, .. } => {
                    stores.insert(store);
                }
                Step::RemovePeer { store } => {
                    stores.remove(&store);
                }
                Step::Merge { .. } | Step::Split { .. } => {}
            }
        }
        for &store in &stores {
            loads.entry(store).and_modify(|load| load.work += region.work_on(store, leader));
        }
    }

    /// Returns whether the region may get another peer although this operator has not finished.
    ///
    /// This is so if the operator only waits until its new peer has caught up, and the region has an even number
    /// of peers: then one more peer does not increase the majority, and the region is no less available.
    pub fn allows_next_peer(&self, region: &RegionInfo) -> bool {
        let [step @ Step::AddPeer { .. }] = self.remaining_steps() else { return false };
        step.is_applied(region) && region.meta.peers.len().is_multiple_of(2)
    }

    /// Returns the current step, or `None` if all steps are complete.
    pub fn step(&self) -> Option<Step> {
        self.steps.get(self.current).copied()
    }

    /// Sets the start time, from which the timeout counts.
    pub fn start(&mut self, now: Instant) {
        self.started = Some(now);
    }

    /// Skips the steps that are complete, and returns the current step.
    pub fn check(&mut self, region: &RegionInfo) -> Option<Step> {
        while self.step().is_some_and(|step| step.is_done(region)) {
            self.current += 1;
        }
        self.step()
    }

    /// Counts all membership changes since the operator was created. If the operator adds peers, the leader's own
    /// changes count from the moment at which the learner is added, because the leader may make them at any time.
    pub fn changes_since_start(&self, region: &RegionInfo) -> u64 {
        let changes = region.epoch().conf_ver.saturating_sub(self.epoch.conf_ver);
        if !self.steps.iter().any(|step| matches!(step, Step::AddPeer { .. })) {
            return changes;
        }
        changes.saturating_add(due_changes(region)).saturating_sub(self.due_changes)
    }

    /// Counts the membership changes of this operator that the region shows. A new peer needs two, and a
    /// replacement four, which all count for its first step.
    pub fn conf_changes(&self, region: &RegionInfo) -> u64 {
        let mut changes = 0;
        // The leader has received no step after the current one.
        for (position, step) in self.steps.iter().enumerate().take(self.current + 1) {
            if !step.is_applied(region) {
                continue;
            }
            changes += match *step {
                // The learner is added, the region becomes joint, the old peer is demoted, and it is removed.
                Step::AddPeer { .. } if self.replaced_at(position).is_some() => 4,
                // The learner is added, and promoted.
                Step::AddPeer { .. } => 2,
                Step::RemovePeer { store } if !self.is_replaced_before(position, store) => 1,
                // The removal of a replaced peer is already counted above.
                Step::RemovePeer { .. }
                | Step::TransferLeader { .. }
                | Step::Merge { .. }
                | Step::Split { .. } => 0,
            };
        }
        changes
    }

    /// Returns the store whose peer the current step replaces.
    pub fn replaced_store(&self) -> Option<StoreId> {
        self.replaced_at(self.current)
    }

    /// Returns whether a step before `position` replaces the peer on `store`.
    fn is_replaced_before(&self, position: usize, store: StoreId) -> bool {
        (0..position).any(|earlier| self.replaced_at(earlier) == Some(store))
    }

    /// Returns the store whose peer the step at `position` replaces. A step replaces a peer if it adds one, and if
    /// the next membership change of the operator is a removal.
    fn replaced_at(&self, position: usize) -> Option<StoreId> {
        let [Step::AddPeer { .. }, later @ ..] = self.steps.get(position..)? else { return None };
        let next = later.iter().find(|step| !matches!(step, Step::TransferLeader { .. }))?;
        let Step::RemovePeer { store } = next else { return None };
        Some(*store)
    }

    /// Returns whether all steps are complete.
    pub fn is_done(&self) -> bool {
        self.current == self.steps.len()
    }

    /// Returns whether the timeout has passed.
    pub fn is_timed_out(&self, now: Instant) -> bool {
        self.has_run_for(self.timeout(), now)
    }

    /// Returns whether half of the timeout has passed, which is far more than a working store needs.
    pub fn is_overdue(&self, now: Instant) -> bool {
        self.has_run_for(self.timeout() / 2, now)
    }

    fn has_run_for(&self, time: Duration, now: Instant) -> bool {
        !self.is_done() && self.started.is_some_and(|started| now.since(started) > time)
    }

    fn timeout(&self) -> Duration {
        // A move that cannot even begin must not keep the budgets of its stores for long.
        let awaits_first_transfer =
            self.current == 0 && matches!(self.step(), Some(Step::TransferLeader { .. }));
        if self.kind.intersects(Kind::REGION) && !awaits_first_transfer {
            let copying = Duration::from_secs(self.size_mib.saturating_mul(SECONDS_PER_MIB));
            copying.max(REGION_OPERATOR_TIMEOUT)
        } else {
            LEADER_OPERATOR_TIMEOUT
        }
    }
}

/// Counts the membership changes that the leader of a region will make by itself.
fn due_changes(region: &RegionInfo) -> u64 {
    // Each learner is promoted or removed.
    let learners = region.meta.learners.len() as u64;
    match region.meta.replacement_stage() {
        // The old peer is demoted and removed.
        Some(Stage::Filling | Stage::Joint) => learners + 2,
        Some(Stage::Demoted) | None => learners,
    }
}

impl fmt::Display for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RegionEpoch { conf_ver, version } = self.epoch;
        write!(f, "{} (kind {}, region {}", self.desc, self.kind, self.region)?;
        write!(f, " at {version}.{conf_ver}):")?;
        for (position, step) in self.steps.iter().enumerate() {
            write!(f, "{} {step}", if position == 0 { "" } else { "," })?;
            f.write_str(if position < self.current { " (done)" } else { "" })?;
        }
        Ok(())
    }
}
