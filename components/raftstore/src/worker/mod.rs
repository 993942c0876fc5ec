//! The workers of a store. Each is a struct with a step function; a thread or the simulation calls it.
//!
//! | worker | owns | receives |
//! |---|---|---|
//! | [`raft`] | all peers, and the index of regions | [`Inbound`](crate::router::Inbound) messages, [`Completion`](crate::message::Completion)s, ticks |
//! | [`apply`] | the state machines of all regions, and the kv engine's records of regions | [`ApplyTask`](crate::ApplyTask)s |
//! | [`region`] | nothing; it does slow work on the data of regions | [`RegionTask`](crate::RegionTask)s |
//! | [`scheduler`] | nothing; it calls the scheduler | [`SchedulerTask`](crate::SchedulerTask)s |
//!
//! The raft thread never waits for another worker. If a worker's queue is full, the raft thread offers the task
//! again in a later turn, or drops it if the task will be requested again.
//!
//! [`raft`] contains the loop of the raft thread. The files below contain the rest of [`RaftWorker`](raft::RaftWorker),
//! by subject. They use `raft`, and `raft` calls their methods:
//!
//! | file | handles |
//! |---|---|
//! | `store` | messages for regions that this store does not have |
//! | `persist` | the end of a turn, and the writes of the log |
//! | `slow_disk` | what a store does while one of its disks is slow |
//! | `probe` | what a store shows to prove that it makes progress |
//! | `merge` | the steps of merges, which depend on two peers |
//! | `sleep` | ticks for the peers that are awake, and waking the others |
//! | `entry_memory` | the memory for log entries, which all regions share |
//! | `sweep` | the periodic work of leaders that sleep |
//! | `status` | questions of tools, tests and the simulation |

pub mod apply;
mod entry_memory;
pub(crate) mod hibernate;
mod merge;
mod pending_votes;
pub(crate) mod persist;
mod probe;
pub mod raft;
pub mod region;
mod reports;
pub mod scheduler;
mod slow_disk;
mod status;
mod store;
mod sweep;
