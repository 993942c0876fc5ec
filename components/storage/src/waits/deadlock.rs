//! Finds deadlocks in the wait-for graph.
//!
//! The victim of a cycle is its youngest transaction. All stores that see the cycle come to the same
//! result, so they need no agreement.

use std::collections::BTreeSet;

use proto::tinykvext::WaitFor;

/// The edges: the start timestamps of the waiter and the holder.
pub(super) struct Graph(BTreeSet<(u64, u64)>);

impl Graph {
    pub(super) fn new(waits: impl Iterator<Item = WaitFor>) -> Self {
        Graph(waits.map(|wait| (wait.waiter, wait.holder)).collect())
    }

    /// Returns whether a path of older transactions leads from the holder back to the waiter.
    pub(super) fn is_victim(&self, wait: WaitFor) -> bool {
        let mut open = vec![wait.holder];
        let mut seen = BTreeSet::new();
        while let Some(txn) = open.pop() {
            if txn == wait.waiter {
                return true;
            }
            if txn < wait.waiter && seen.insert(txn) {
                open.extend(self.0.range((txn, 0)..=(txn, u64::MAX)).map(|(_, holder)| *holder));
            }
        }
        false
    }
}
