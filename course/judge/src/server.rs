//! A machine, with its node, its service, its disk and its clock.

use std::collections::VecDeque;

use crate::clock::Timer;
use crate::node::{Apply, Node, Status};
use crate::service::{ClientId, Service};
use crate::verdict::Machine;
use crate::view::View;

/// A machine, whether its node runs or not.
pub(crate) struct Server<N: Node, S> {
    pub(crate) node: Option<N>,
    pub(crate) starts: u64,
    pub(crate) timer: Timer,
    /// Whether the next `Ready` of the node is put off.
    pub(crate) is_busy: bool,
    pub(crate) service: S,
    /// The inputs that wait for the service, if it lags.
    pub(crate) backlog: Option<VecDeque<Apply>>,
    /// The index up to which the service has all commands.
    pub(crate) applied: u64,
    /// What the node has handed out for applying.
    pub(crate) machine: Machine,
    /// The number of commands in the last snapshot that this machine has made or installed.
    pub(crate) compacted: usize,
    pub(crate) disk: N::Disk,
    /// The number of times that the disk was saved.
    pub(crate) saves: usize,
    /// The node at its last `Ready`. While it is down, this is its disk.
    pub(crate) memory: View,
    pub(crate) saved: View,
}

impl<N: Node, S: Service> Server<N, S> {
    pub(crate) fn new() -> Self {
        Server {
            node: None,
            starts: 0,
            timer: Timer::new(),
            is_busy: false,
            service: S::default(),
            backlog: None,
            applied: 0,
            machine: Machine::default(),
            compacted: 0,
            disk: N::Disk::default(),
            saves: 0,
            memory: View::default(),
            saved: View::default(),
        }
    }

    /// Returns the status of the node, unless it is down.
    pub(crate) fn status(&self) -> Option<Status> {
        self.node.is_some().then_some(self.memory.status)
    }

    /// Returns the number of commands that are applied, and in no snapshot.
    pub(crate) fn uncompacted(&self) -> usize {
        self.machine.count - self.compacted
    }

    /// Returns whether the node, `machine` and the service agree on what is applied, as a snapshot needs it.
    pub(crate) fn is_settled(&self) -> bool {
        !self.is_busy && self.backlog.as_ref().is_none_or(VecDeque::is_empty)
    }

    pub(crate) fn node(&mut self) -> &mut N {
        self.node.as_mut().expect("the node runs")
    }

    /// Loses all that is in memory.
    pub(crate) fn crash(&mut self) {
        self.node = None;
        self.is_busy = false;
        self.service = S::default();
        self.backlog = None;
        self.applied = 0;
        self.machine = Machine::default();
        self.compacted = 0;
        self.memory = self.saved.clone();
    }

    /// Gives an input to the service, and returns its response.
    pub(crate) fn execute(&mut self, input: Apply) -> Option<(ClientId, S::Response)> {
        self.applied = self.applied.max(input.index());
        match input {
            Apply::Command { command, .. } => self.service.apply(command),
            Apply::Snapshot { state, .. } => {
                self.service.restore(Machine::without_header(&state));
                None
            }
        }
    }

    /// Advances `applied` over the entries without a command, which never reach the service.
    pub(crate) fn skip_empty_entries(&mut self, commit: u64) {
        if self.backlog.as_ref().is_none_or(VecDeque::is_empty) {
            self.applied = self.applied.max(commit);
        }
    }
}
