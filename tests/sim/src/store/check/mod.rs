//! The properties of whole stores that must always hold. Each property has its own file, which
//! names its source.
//!
//! | property | file | when it is checked |
//! |---|---|---|
//! | no store stops without a fault or violates its own invariants | `test_support::stores` | after each event |
//! | a region has at most one leader in a term | `leaders` | after each step of the raft thread |
//! | a key has at most one lease | `leaders` | after each step of the raft thread |
//! | the regions of a store do not overlap, epochs never go back, tombstones remain | `region_states` | after each change of the disk |
//! | a sealed merge is never rolled back, and its source never returns | `merges` | after each change of the disk |
//! | the newest regions cover all keys | `cover` | periodically, and at the end |
//! | replicas with the same applied index have the same data | `replicas` | after each change of the disk unless stores ingest, and at the end |
//! | a snapshot is sent only in the epoch that it contains | `test_support::stores` | when its files arrive |
//! | a command gets one response, in the epoch of its request | `responses` | at each response, and at the end |
//! | each key is a linearizable register | `test_support::registers` | at the end |
//! | appended values remain, once, in the same order for all readers | `lists` | at each read, and at the end |
//! | no removal of a peer costs a region its majority | `majority` | at each removal by the real scheduler |
//! | no move changes the number of votes | `votes` | at each command of the real scheduler |
//! | a damaged store gets no peer, and loses none before a comparison | `store::damage` | at each command of the real scheduler |
//! | a tombstone store has no voter | `emptied` | when the real scheduler declares a tombstone |
//! | the cluster works again after all faults are repaired | `liveness` | at the end |

pub(crate) mod cover;
pub(crate) mod emptied;
pub(crate) mod leaders;
pub(crate) mod lists;
pub(crate) mod liveness;
pub(crate) mod majority;
pub(crate) mod merges;
pub(crate) mod region_states;
pub(crate) mod replicas;
pub(crate) mod responses;
pub(crate) mod votes;

pub use test_support::property::{Property, Verdict, Violation};
pub(crate) use test_support::stores::STORES;

/// The data that the checks keep between events.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    pub(crate) leaders: leaders::Leaders,
    pub(crate) region_states: region_states::RegionStates,
    pub(crate) replicas: replicas::Replicas,
    pub(crate) registers: test_support::registers::Registers,
    pub(crate) lists: lists::Lists,
}
