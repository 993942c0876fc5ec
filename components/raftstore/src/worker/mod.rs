//! The workers of a store. Each is a struct with a step function, which a thread or the simulation calls.
//!
//! | worker | owns | receives |
//! |---|---|---|
//! | [`raft`] | all peers, and the index of regions | [`Inbound`](crate::router::Inbound) messages, [`Completion`](crate::message::Completion)s, ticks |
//! | [`apply`] | the state machines of all regions, and the region states in the kv engine | [`ApplyTask`](crate::ApplyTask)s |
//! | [`region`] | nothing; it does slow work on the data of regions | [`RegionTask`](crate::RegionTask)s |
//! | [`scheduler`] | nothing; it sends requests to the scheduler | [`SchedulerTask`](crate::SchedulerTask)s |
//!
//! The other modules are the parts of the raft worker. Each owns its state, and none of them knows the loop:
//!
//! | module | owns |
//! |---|---|
//! | `peers` | the peers, and which of them have changed |
//! | `dispatch`, `reports` | the queues of the other workers |
//! | `hibernate`, `sweep` | which peers get ticks, and the periodic tasks of the others |
//! | `log_write`, `early_log_gc` | the write of the log that is in progress; when to truncate logs before a flush |
//! | `merge` | the steps of merges, which depend on two peers |
//! | `reservations` | the ranges and files of incoming snapshots |
//! | `backlog` | the rejection of writes while a disk stalls |
//! | `eviction` | the leader transfers of a store that is unfit or almost full |
//! | `probe` | the proof that the store makes progress |
//! | `pending_votes` | vote requests that wait for a split |
//! | `restart_wait` | how long a restarted peer must not vote |
//! | `entry_memory` | the memory for log entries, which all regions share |

pub mod apply;
mod backlog;
mod dispatch;
mod early_log_gc;
mod entry_memory;
mod eviction;
pub(crate) mod hibernate;
pub(crate) mod log_write;
mod merge;
mod peers;
mod pending_votes;
mod probe;
pub mod raft;
pub mod region;
mod reports;
mod reservations;
mod restart_wait;
pub mod scheduler;
mod sweep;
