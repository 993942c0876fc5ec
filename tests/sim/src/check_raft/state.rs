//! A state of the model, in which machines and histories are interned as numbers.

use super::message_set::MessageSet;
use super::scope::Limits;

/// The maximum number of machines.
pub(crate) const MACHINES_MAX: usize = 4;

/// A state of the model. The tables in [`StateSpace`](super::state_space::StateSpace) contain the objects behind
/// the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) cluster: ClusterState,
    pub(crate) enabled: EnabledEvents,
}

/// The state of the machines, and their history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ClusterState {
    pub(crate) machines: [u32; MACHINES_MAX],
    pub(crate) history: u32,
    /// The number of membership changes that were proposed.
    pub(crate) changes: u8,
}

/// The events that may still occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EnabledEvents {
    pub(crate) left: Limits,
    /// The messages that were sent and can still have an effect.
    pub(crate) in_transit: MessageSet,
}

impl EnabledEvents {
    /// Returns whether all events that `other` allows are allowed here as well.
    pub(crate) fn include(&self, other: &EnabledEvents) -> bool {
        self.left.include(other.left) && self.in_transit.includes(&other.in_transit)
    }
}
