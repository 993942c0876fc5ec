//! Checks each result of a key-value service when it returns.
//!
//! The check keeps every state in which a single store could be after the operations so far. An operation takes effect
//! between its beginning and its return, so the states are extended only when one returns.

use std::collections::{BTreeMap, BTreeSet};

use test_support::property::{Property, Verdict};

use crate::service::{ClientId, Key, Operation, Value};

static LINEARIZABLE: Property = Property {
    name: "each operation takes effect once, between its beginning and its return",
    source: "Herlihy and Wing, Linearizability, 1990",
};

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    values: BTreeMap<Key, Value>,
    /// The results of the operations that have taken effect, and have not returned.
    results: BTreeMap<ClientId, Value>,
}

impl State {
    fn after(&self, client: ClientId, operation: Operation) -> State {
        let (Operation::Get(key) | Operation::Put(key, _) | Operation::Add(key, _)) = operation;
        let mut next = self.clone();
        let value = next.values.entry(key).or_default();
        match operation {
            Operation::Get(_) => {}
            Operation::Put(_, new) => *value = new.into(),
            Operation::Add(_, amount) => *value += Value::from(amount),
        }
        next.results.insert(client, *value);
        next
    }
}

#[derive(Debug)]
pub(crate) struct Linearizable {
    pending: BTreeMap<ClientId, Operation>,
    states: BTreeSet<State>,
}

impl Linearizable {
    pub(crate) fn new() -> Self {
        Linearizable { pending: BTreeMap::new(), states: BTreeSet::from([State::default()]) }
    }

    /// Returns the operation that a client has begun, unless it has returned.
    pub(crate) fn pending(&self, client: ClientId) -> Option<Operation> {
        self.pending.get(&client).copied()
    }

    pub(crate) fn begin(&mut self, client: ClientId, operation: Operation) {
        self.pending.insert(client, operation);
    }

    pub(crate) fn end(&mut self, client: ClientId, result: Value) -> Verdict {
        let Some(operation) = self.pending(client) else {
            let detail =
                format!("Client {client} returns {result}, but has no operation in progress.");
            return Err(LINEARIZABLE.violated(detail));
        };
        self.extend();
        self.pending.remove(&client);
        let mut possible = BTreeSet::new();
        for mut state in std::mem::take(&mut self.states) {
            let Some(value) = state.results.remove(&client) else { continue };
            possible.insert(value);
            if value == result {
                self.states.insert(state);
            }
        }
        LINEARIZABLE.require(!self.states.is_empty(), || {
            format!(
                "{operation:?} of client {client} returns {result}, but a single store could return only {possible:?}."
            )
        })
    }

    /// Adds the states in which further pending operations have taken effect, in any order.
    fn extend(&mut self) {
        let mut unvisited: Vec<State> = self.states.iter().cloned().collect();
        while let Some(state) = unvisited.pop() {
            let open =
                self.pending.iter().filter(|(client, _)| !state.results.contains_key(client));
            for next in open.map(|(client, operation)| state.after(*client, *operation)) {
                if self.states.insert(next.clone()) {
                    unvisited.push(next);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether two reads, one after the other, may return these values while an addition of 5 is in progress.
    fn may_read(first: Value, second: Value) -> bool {
        let mut check = Linearizable::new();
        check.begin(11, Operation::Add(0, 5));
        [first, second].into_iter().all(|value| {
            check.begin(12, Operation::Get(0));
            check.end(12, value).is_ok()
        })
    }

    #[test]
    fn an_operation_in_progress_takes_effect_once_and_stays() {
        assert!(may_read(0, 0) && may_read(0, 5) && may_read(5, 5));
        assert!(!may_read(5, 0) && !may_read(5, 10));
    }

    #[test]
    fn an_operation_that_has_returned_is_visible_and_returns_only_once() {
        let mut check = Linearizable::new();
        check.begin(11, Operation::Put(0, 7));
        assert!(check.end(11, 7).is_ok());
        assert!(check.end(11, 7).is_err());
        check.begin(12, Operation::Get(0));
        assert!(check.end(12, 0).is_err());
    }
}
