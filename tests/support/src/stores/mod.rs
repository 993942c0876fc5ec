//! A cluster of real raftstores in one thread and in simulated time. The simulations, the course's tests of clusters
//! and the allocation gate all run on this [`SimulatedCluster`].
//!
//! | part | what it is |
//! |---|---|
//! | `machine` | a store with its workers, disks that lose unsynced data, and a clock |
//! | [`Network`] | links that lose, duplicate, delay and reorder messages |
//! | [`snapshot_files`] | the transfer of snapshot files, on a real file system |
//! | [`scheduler`] | a scheduler that follows the test's instructions |
//! | `events` | one queue, ordered by time |
//!
//! The stores use the production structs, which the simulation calls step by step instead of using
//! threads. One iteration of the raft thread is one event, so a crash occurs between iterations.
//! But a disk may also fail at its nth write, and then the crash occurs between two writes. The
//! other workers do their work at one event and report it to the raft thread at a later one. So a
//! region may split while its snapshot is built.

mod cluster;
mod counts;
mod events;
mod machine;
mod network;
mod outbox;
mod pairs;
pub mod scheduler;
pub mod settings;
mod slow;
mod snapshot_epoch;
pub mod snapshot_files;
mod stall;
mod trace;

use engine::Engines;
use proto::metapb::{Peer, Region, Store};
use proto::raft_serverpb::RaftMessage;
use proto::{RegionId, StoreId};
use raftstore::SchedulerClient as _;

pub use self::cluster::{EventOutcome, SimulatedCluster};
pub use self::counts::Counts;
pub use self::events::Worker;
pub use self::network::Network;
pub use self::pairs::Pairs;
use self::scheduler::Scripted;
use crate::property::Property;

/// The id of the cluster.
const CLUSTER_ID: u64 = 1;

/// The assertions of the stores themselves, and errors without a fault.
pub static STORES: Property = Property {
    name: "no store stops without a fault",
    source: "the invariants in components/raftstore",
};

/// Returns the stores of the sender and of the receiver of a message.
pub fn ends(message: &RaftMessage) -> (u64, u64) {
    (message.from_peer.unwrap_or_default().store_id, message.to_peer.unwrap_or_default().store_id)
}

/// Bootstraps the stores 1, 2, ... on empty engines, and returns their scheduler. Region 1 gets a peer on each of the
/// first `members` stores, with the id of the store.
pub fn bootstrap(engines: &[Engines], members: u64) -> raftstore::Result<Scripted> {
    let peers = (1..=members).map(|id| Peer { id, store_id: id });
    let region = Region::new(RegionId::new(1), "", "").with_peers(peers);
    let scheduler = Scripted::new(engines.len() as u64 + 1);
    let store = |id: u64| Store { id, address: format!("store-{id}"), ..Store::default() };
    let rejected = |error: raftstore::SchedulerError| raftstore::Error::Scheduler(error.0);
    scheduler.bootstrap(&store(1), &region).map_err(rejected)?;
    for (id, engines) in (1..).zip(engines) {
        raftstore::bootstrap::bootstrap_store(engines, CLUSTER_ID, StoreId::new(id))?;
        if id <= members {
            raftstore::bootstrap::write_initial_region(engines, &region, false)?;
        }
        scheduler.put_store(&store(id)).map_err(rejected)?;
    }
    Ok(scheduler)
}
