//! A machine: a node, its disk, its state machine, its clock, and the state of its driver.

use std::collections::VecDeque;

use proto::eraftpb::{Entry, Snapshot};
use raft::{Index, NodeId, Position, RawNode, Ready, Term};

use super::check::lease::DriverLease;
use super::disk::Disk;
use super::state::State;

/// The maximum number of machines in one run. An id is never used again.
pub(crate) const MACHINES_MAX: usize = 12;

/// Returns the array index of the machine with this id.
pub(crate) fn slot(id: NodeId) -> usize {
    usize::try_from(id - 1).expect("machines are few")
}

/// The state of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MachineState {
    /// The machine does not exist yet.
    Absent,
    /// The machine runs.
    Up,
    /// The machine has crashed.
    Down,
    /// The machine was removed from the group and stopped. Checks still read its disk.
    Gone,
}

/// A job for the state machine.
pub(crate) enum Job {
    Entry(Entry),
    Snapshot(Box<Snapshot>),
}

/// A read that waits for its confirmation.
pub(crate) struct PendingRead {
    /// The id of the read.
    pub(crate) name: u64,
    /// The highest index that clients had seen when the read began.
    pub(crate) floor: Index,
}

/// A confirmed read that waits for the state machine.
pub(crate) struct ConfirmedRead {
    pub(crate) index: Index,
    pub(crate) floor: Index,
}

/// The last observed state of a node. A comparison shows what a call has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Observed {
    pub(crate) commit: Index,
    pub(crate) term: Term,
    pub(crate) is_leader: bool,
    pub(crate) last: Position,
    pub(crate) round: u64,
}

/// A machine; see the [module](self).
pub(crate) struct Machine {
    pub(crate) id: NodeId,
    pub(crate) phase: MachineState,
    /// The node with its disk, while the machine runs.
    pub(crate) node: Option<RawNode<Disk>>,
    /// The disk, while the machine does not run.
    pub(crate) disk: Disk,
    /// `Ready`s that are not on disk yet.
    pub(crate) writing: VecDeque<Ready>,
    /// The jobs of the state machine.
    pub(crate) applying: VecDeque<Job>,
    /// The state machine.
    pub(crate) state: State,
    /// The last saved state of the state machine.
    pub(crate) saved: State,
    /// The number of calls since the last `Ready`, and the number at which the driver takes the
    /// next one.
    pub(crate) inputs: u64,
    pub(crate) batch: u64,
    /// The time between two ticks, in thousandths of a tick.
    pub(crate) period: u64,
    pub(crate) next_tick: u64,
    pub(crate) lease: Option<DriverLease>,
    /// The time at which each round of heartbeats of this term was sent.
    pub(crate) rounds: VecDeque<(u64, u64)>,
    pub(crate) pending_reads: Vec<PendingRead>,
    pub(crate) confirmed: Vec<ConfirmedRead>,
    /// Proposals that are not acknowledged yet.
    pub(crate) proposals: VecDeque<Position>,
    pub(crate) observed: Observed,
    /// The number of starts.
    pub(crate) starts: u64,
}

impl Machine {
    pub(crate) fn new(id: NodeId) -> Self {
        Machine {
            id,
            phase: MachineState::Absent,
            node: None,
            disk: Disk::default(),
            writing: VecDeque::new(),
            applying: VecDeque::new(),
            state: State::default(),
            saved: State::default(),
            inputs: 0,
            batch: 1,
            period: 1000,
            next_tick: 0,
            lease: None,
            rounds: VecDeque::new(),
            pending_reads: Vec::new(),
            confirmed: Vec::new(),
            proposals: VecDeque::new(),
            observed: Observed::default(),
            starts: 0,
        }
    }

    /// Returns the disk.
    pub(crate) fn disk(&self) -> &Disk {
        self.node.as_ref().map_or(&self.disk, RawNode::storage)
    }

    pub(crate) fn disk_mut(&mut self) -> &mut Disk {
        match &mut self.node {
            Some(node) => node.storage_mut(),
            None => &mut self.disk,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.phase == MachineState::Up
    }

    /// Returns whether the node believes that it is the leader.
    pub(crate) fn leads(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.raft().is_leader())
    }

    /// Removes all state that is not on disk. The node must already be removed.
    pub(crate) fn forget(&mut self) {
        self.writing.clear();
        self.applying.clear();
        self.lease = None;
        self.rounds.clear();
        self.pending_reads.clear();
        self.confirmed.clear();
        self.proposals.clear();
        self.observed = Observed::default();
        self.inputs = 0;
    }

    /// Returns when a round was sent, if the machine still knows it.
    pub(crate) fn sent_at(&self, round: u64) -> Option<u64> {
        let find = self.rounds.iter().rev().find(|(number, _)| *number == round);
        find.map(|(_, sent)| *sent)
    }
}
