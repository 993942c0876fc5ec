//! A model checker for the Raft core. It explores all runs within given bounds.
//!
//! ```text
//!   Start ──► a state ──► all states after one step ──► all states after two steps ──► ...
//!                 │
//!                 ├─ ClusterState   the machines, and what they have observed of each other
//!                 └─ EnabledEvents  messages in transit, and how often other events may still occur
//! ```
//!
//! A *step* is one event on one machine: a message arrives, a node campaigns, a leader receives a
//! command, a membership change is applied, the power fails. The machine is the real `RawNode` with
//! a lazy driver and a lazy disk (`machine.rs`). The search
//! visits no state twice. So the first violation that it finds is a shortest one. If no state is
//! left to visit, there is no violation within the [`Scope`].
//!
//! Three optimizations reduce the number of states. None of them hides a run:
//!
//! - The search calls the core only once for each machine and event, and stores the result
//!   (`state_space.rs`).
//! - A message stays in transit after it has arrived. So a lost, late or repeated message needs no
//!   extra step, and a state with more messages allows everything that the same state with fewer
//!   messages allows ([`search`](fn@search)).
//! - A node that only responds to a message, and does not change, responds in the same step (`StateSpace::respond`).
//!
//! The model does not include time: an election timeout may pass at any moment, and a lease never
//! expires. It also does not include several calls before one `Ready`, reads, and everything beyond
//! the bounds. The simulation in [`raft`](crate::raft) includes all of these.

mod event;
mod machine;
mod message_set;
mod scope;
mod search;
mod start;
mod state;
mod state_space;
mod table;
mod trace;

pub use scope::{Change, Limits, SCOPES, Scope, Start};
pub use search::{Counterexample, Report, search};
