//! The errors of this crate. A variant exists only if a caller handles it differently.

use std::error::Error as StdError;

use crate::config::Problems;
use crate::{Index, NodeId};

/// The result of most functions of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a call has failed.
///
/// `NotLeader`, `Transferring`, `ConfChangePending` and `Busy` guarantee that *nothing was proposed*. After
/// `Malformed` and `ProtocolViolation`, the node has dropped a message or a request. `Config` and `Storage` concern
/// the node itself.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Only a leader accepts proposals and reads.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// A leader transfer is in progress, and the leader accepts no proposals until the transfer is over.
    #[error("leader transfer in progress to node {to}")]
    Transferring {
        /// The transferee.
        to: NodeId,
    },
    /// The previous membership change is not applied yet.
    #[error("the membership change at or below index {index} is not applied yet")]
    ConfChangePending {
        /// The index that must be applied first.
        index: Index,
    },
    /// A limit of [`Config`](crate::Config) is reached. The caller may try again later.
    #[error("the limit {limit} is reached")]
    Busy {
        /// The name of the limit.
        limit: &'static str,
    },
    /// A message that no correct node sends, or an invalid membership change. A part is missing, or
    /// the parts contradict each other.
    #[error("malformed: {0}")]
    Malformed(&'static str),
    /// A well-formed message that contradicts the state of this node. Examples are an append from a
    /// second leader of a term, and an acknowledgement of entries that do not exist.
    #[error("protocol violation by node {from}: {why}")]
    ProtocolViolation {
        /// The sender of the message.
        from: NodeId,
        /// The contradiction.
        why: &'static str,
    },
    /// The configuration, or the state in the storage at the start, is invalid.
    #[error("invalid configuration: {0}")]
    Config(#[from] Problems),
    /// The storage has failed to read the log.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The reason why a [`Storage`](crate::Storage) has not returned a result. The first three occur in
/// normal operation.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The entry has been compacted into a snapshot.
    #[error("the entry is compacted")]
    Compacted,
    /// The storage does not have this entry.
    #[error("the log does not have the entry")]
    Unavailable,
    /// The storage is still building the snapshot. The leader asks again at the follower's next
    /// heartbeat response.
    #[error("the snapshot is not ready yet")]
    SnapshotPending,
    /// The snapshot is not newer than the one in the storage.
    #[error("the snapshot is out of date")]
    SnapshotOutOfDate,
    /// The disk has failed. The driver must not use the node any more.
    #[error("the storage failed: {0}")]
    Failed(#[source] Box<dyn StdError + Send + Sync>),
}
