//! The interfaces to other stores and to the scheduler.
//!
//! This crate defines the traits, so that it does not depend on gRPC or the network. The server implements
//! them, and so do the tests and the simulation.

use proto::metapb::{Peer, Region, Store};
use proto::raft_serverpb::RaftMessage;
use proto::schedulerpb::{PeerStats, StoreStats};
use proto::{PeerId, RegionId};

/// The connections to other stores.
///
/// The raft thread calls these methods, so they must not block. A transport drops messages that it cannot
/// take immediately; Raft sends them again.
pub trait Transport: Send + Sync {
    /// Takes a message for the store in `message.to_peer`. The transport sends the files of a snapshot
    /// together with its message. The other store reports the snapshot by [`Router::snapshot_arrived`], and
    /// the transport passes the result to [`Router::snapshot_sent`].
    ///
    /// [`Router::snapshot_arrived`]: crate::Router::snapshot_arrived
    /// [`Router::snapshot_sent`]: crate::Router::snapshot_sent
    fn send(&self, message: RaftMessage) -> Result<(), Unsent>;

    /// Marks the end of an iteration. The transport may have collected messages until now, and must send them.
    fn flush(&self) {}
}

/// The transport has dropped a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message could not be sent: {why}")]
pub struct Unsent {
    /// The reason, for the log.
    pub why: &'static str,
}

/// A region heartbeat, which the leader sends.
#[derive(Clone, Debug, PartialEq)]
pub struct RegionHeartbeat {
    /// The region.
    pub region: Region,
    /// The leader.
    pub leader: Peer,
    /// The leader's term.
    pub term: u64,
    /// Peers that have not responded for a long time, even if their stores send heartbeats.
    pub down_peers: Vec<PeerStats>,
    /// Learners, and peers that lag or need a snapshot.
    pub pending_peers: Vec<Peer>,
    /// The approximate size of the region in bytes.
    pub approximate_size: u64,
    /// The store's `region-size-split`, or zero until the store has measured the region.
    pub split_size: u64,
    /// The region hibernates, so its next heartbeat may take minutes.
    pub is_hibernated: bool,
}

/// The RPCs of the scheduler. A worker of its own sends them, so they may block.
///
/// A response of the scheduler to a heartbeat does not come back through this trait. It arrives as a command
/// through the router.
pub trait SchedulerClient: Send + Sync {
    /// Returns a new id for a store, a region or a peer.
    fn alloc_id(&self) -> Result<u64, SchedulerError>;

    /// Whether the cluster has its first region.
    fn is_bootstrapped(&self) -> Result<bool, SchedulerError>;

    /// Bootstraps the cluster with this store. Returns `false` if another store was first.
    fn bootstrap(&self, store: &Store, region: &Region) -> Result<bool, SchedulerError>;

    /// Registers the store with its address.
    fn put_store(&self, store: &Store) -> Result<(), SchedulerError>;

    /// Sends a store heartbeat.
    fn store_heartbeat(&self, stats: &StoreStats) -> Result<(), SchedulerError>;

    /// Sends a region heartbeat.
    fn region_heartbeat(&self, heartbeat: RegionHeartbeat) -> Result<(), SchedulerError>;

    /// Returns an id for the right part of a split, and one for each of its peers.
    fn ask_split(&self, region: &Region) -> Result<(RegionId, Vec<PeerId>), SchedulerError>;

    /// Returns the region that contains a key, as the scheduler knows it.
    fn region_at(&self, key: &[u8]) -> Result<Option<Region>, SchedulerError>;

    /// Returns a region as the scheduler knows it.
    fn region(&self, id: RegionId) -> Result<Option<Region>, SchedulerError>;
}

/// A request to the scheduler has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SchedulerError(pub String);
