//! Finds deadlocks in the wait-for graph.
//!
//! The victim of a cycle is its youngest transaction. All stores that see the cycle come to the same
//! result, so they need no agreement.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use proto::tinykvext::WaitFor;

/// The edges: the start timestamps of the waiter and the holder.
pub(super) struct Graph(BTreeSet<(u64, u64)>);

impl Graph {
    pub(super) fn new(waits: impl Iterator<Item = WaitFor>) -> Self {
        Graph(waits.map(|wait| (wait.waiter, wait.holder)).collect())
    }

    /// Returns a path of older transactions from the holder back to the waiter, which is then the victim.
    pub(super) fn cycle(&self, wait: WaitFor) -> Option<Vec<u64>> {
        // Each transaction that was reached, with the one that waits for it.
        let mut reached = BTreeMap::from([(wait.holder, None)]);
        let mut open = vec![wait.holder];
        while let Some(txn) = open.pop() {
            if txn == wait.waiter {
                // The search is back at the waiter. `reached` leads from here to the holder, against the edges.
                let mut path: Vec<u64> = successors(Some(txn), |txn| reached[txn]).collect();
                path.reverse();
                return Some(path);
            }
            if txn > wait.waiter {
                // A cycle through a younger transaction has another victim, and is found from that victim's wait.
                continue;
            }
            for &(_, holder) in self.0.range((txn, 0)..=(txn, u64::MAX)) {
                if let Entry::Vacant(entry) = reached.entry(holder) {
                    entry.insert(Some(txn));
                    open.push(holder);
                }
            }
        }
        None
    }
}
