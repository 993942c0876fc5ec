//! Checks each result of a key-value service when it returns.
//!
//! The check keeps every state in which a single store could be after the operations so far. An operation takes effect
//! between its beginning and its return, so the states are extended only when one returns. Their number grows
//! exponentially with the operations in progress, so each key is checked alone, which linearizability allows.

use std::collections::{BTreeMap, BTreeSet};

use test_support::property::{Property, Verdict};

use crate::service::{ClientId, Key, Operation, Value};

static LINEARIZABLE: Property = Property {
    name: "each operation takes effect once, between its beginning and its return",
    source: "Herlihy and Wing, Linearizability, 1990",
};

/// A state of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    value: Value,
    /// The results of the operations that have taken effect, and have not returned.
    results: BTreeMap<ClientId, Value>,
}

impl State {
    fn after(&self, client: ClientId, operation: Operation) -> State {
        let mut next = self.clone();
        match operation {
            Operation::Get(_) => {}
            Operation::Put(_, new) => next.value = new.into(),
            Operation::Add(_, amount) => next.value += Value::from(amount),
        }
        next.results.insert(client, next.value);
        next
    }
}

pub(crate) fn key_of(operation: Operation) -> Key {
    let (Operation::Get(key) | Operation::Put(key, _) | Operation::Add(key, _)) = operation;
    key
}

#[derive(Debug, Default)]
pub(crate) struct Linearizable {
    pending: BTreeMap<ClientId, Operation>,
    /// The possible states of each key on which an operation has returned.
    states: BTreeMap<Key, BTreeSet<State>>,
}

impl Linearizable {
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
        let key = key_of(operation);
        let states = self.take_extended(key);
        self.pending.remove(&client);
        let mut possible = BTreeSet::new();
        for mut state in states {
            let Some(value) = state.results.remove(&client) else { continue };
            possible.insert(value);
            if value == result {
                self.states.entry(key).or_default().insert(state);
            }
        }
        LINEARIZABLE.require(possible.contains(&result), || {
            format!(
                "{operation:?} of client {client} returns {result}, but a single store could return only {possible:?}."
            )
        })
    }

    /// Removes the states of a key. Returns them with those in which further pending operations have taken effect, in any order.
    fn take_extended(&mut self, key: Key) -> BTreeSet<State> {
        let mut states = self.states.remove(&key).unwrap_or_else(|| [State::default()].into());
        let mut unvisited: Vec<State> = states.iter().cloned().collect();
        while let Some(state) = unvisited.pop() {
            let open = self.pending.iter().filter(|(client, operation)| {
                key_of(**operation) == key && !state.results.contains_key(client)
            });
            for next in open.map(|(client, operation)| state.after(*client, *operation)) {
                if states.insert(next.clone()) {
                    unvisited.push(next);
                }
            }
        }
        states
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether two reads, one after the other, may return these values while an addition of 5 is in progress.
    fn may_read(first: Value, second: Value) -> bool {
        let mut check = Linearizable::default();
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
        let mut check = Linearizable::default();
        check.begin(11, Operation::Put(0, 7));
        assert!(check.end(11, 7).is_ok());
        assert!(check.end(11, 7).is_err());
        check.begin(12, Operation::Get(0));
        assert!(check.end(12, 0).is_err());
    }
}
