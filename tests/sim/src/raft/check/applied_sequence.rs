//! All state machines apply the same entries in the same order, each entry once (State Machine
//! Safety, paper, Figure 3). Each state machine keeps a hash of everything that it has applied. Two
//! state machines with the same applied index must have the same hash, and a snapshot must contain
//! the state at its index.

use raft::NodeId;

use super::super::state::State;
use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "all state machines apply the same entries in the same order, each entry once",
    source: "State Machine Safety, Raft paper, Figure 3",
};

/// The state at each index, as the first state machine has reached it.
#[derive(Default)]
pub(crate) struct Applied {
    states: Vec<State>,
}

impl Applied {
    /// Sets the state from which all state machines start.
    pub(crate) fn start(&mut self, first: State) {
        let idx = usize::try_from(first.index).expect("logs are short");
        self.states = vec![first; idx + 1];
    }

    /// Checks that node `id` may reach `state`. Returns whether it is the first node to do so.
    pub(crate) fn reached(&mut self, id: NodeId, state: State) -> Verdict<bool> {
        let idx = usize::try_from(state.index).expect("logs are short");
        match self.states.get(idx) {
            Some(known) if *known == state => Ok(false),
            Some(known) => Err(PROPERTY.violated(format!(
                "node {id} has the state {state:?}, but another node had {known:?} at this index"
            ))),
            None if idx == self.states.len() => {
                self.states.push(state);
                Ok(true)
            }
            None => Err(PROPERTY
                .violated(format!("node {id} has skipped entries and is at {}", state.index))),
        }
    }

    /// Returns the state with the highest index.
    pub(crate) fn newest(&self) -> State {
        self.states.last().copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_different_history_is_detected() {
        let at = |index, hash| State { index, hash, ..State::default() };
        let mut applied = Applied::default();
        applied.start(at(5, 0));
        assert!(applied.reached(1, at(6, 1)).is_ok());
        assert!(applied.reached(2, at(6, 1)).is_ok());
        assert!(applied.reached(3, at(6, 2)).is_err());
        assert!(applied.reached(3, at(8, 2)).is_err());
        assert_eq!(applied.newest(), at(6, 1));
    }
}
