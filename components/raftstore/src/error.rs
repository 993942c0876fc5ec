//! The errors of this crate. Each variant exists because a caller handles it differently.

use bytes::Bytes;
use proto::metapb::{Peer, Region};
use proto::{RegionId, StoreId};
use util::fatal::{Fatal, Fault};

/// The result of most functions of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a region did not execute a command. Clients decide by the variant whether and where to
/// retry.
///
/// All variants except [`RegionError::StaleCommand`] guarantee that the command was not executed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum RegionError {
    /// The peer is not the leader.
    #[error("region {region} is not led by this store")]
    NotLeader {
        /// The region.
        region: RegionId,
        /// The leader, if it is known.
        leader: Option<Peer>,
    },

    /// This store does not have the region.
    #[error("region {region} is not on this store")]
    NotFound {
        /// The region.
        region: RegionId,
    },

    /// A key of the request is outside the region.
    #[error("a key of the request is not in region {region}")]
    KeyNotInRegion {
        /// The key, in the encoding by which regions are split.
        key: Bytes,
        /// The region.
        region: RegionId,
        /// The first key of the region.
        start: Bytes,
        /// The first key after the region; empty for infinity.
        end: Bytes,
    },

    /// The region has changed since the client, or the snapshot, read its epoch.
    #[error("the region has changed since the request was made")]
    EpochNotMatch {
        /// The region as it is now, and its neighbours on this store.
        regions: Vec<Region>,
    },

    /// The outcome is unknown: the leader has changed, or the response was lost.
    #[error("the outcome of the command is unknown")]
    StaleCommand,

    /// The request is for another store.
    #[error("the request is for store {asked}, this is store {actual}")]
    StoreNotMatch {
        /// The store that the client has named.
        asked: StoreId,
        /// This store.
        actual: StoreId,
    },

    /// The command cannot be executed now. The client may try again a little later.
    #[error("the server is busy: {0}")]
    Busy(&'static str),

    /// The region will always reject this command.
    #[error("rejected: {0}")]
    Rejected(&'static str),
}

impl RegionError {
    /// Whether the command may have been applied, or may still be applied.
    pub fn is_undetermined(&self) -> bool {
        match self {
            RegionError::StaleCommand => true,
            RegionError::NotLeader { .. }
            | RegionError::NotFound { .. }
            | RegionError::KeyNotInRegion { .. }
            | RegionError::EpochNotMatch { .. }
            | RegionError::StoreNotMatch { .. }
            | RegionError::Busy(_)
            | RegionError::Rejected(_) => false,
        }
    }

    /// Returns the error for a key that is not in `region`.
    pub fn key_not_in_region(key: &[u8], region: &Region) -> Self {
        RegionError::KeyNotInRegion {
            key: Bytes::copy_from_slice(key),
            region: RegionId::new(region.id),
            start: region.start_key.clone(),
            end: region.end_key.clone(),
        }
    }
}

/// The reason why a store cannot start or continue. Clients never get these errors: the store reports the
/// reason and stops.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A disk failed.
    #[error(transparent)]
    Engine(#[from] engine::Error),

    /// The log of a region cannot be read.
    #[error("region {region}: {source}")]
    Raft {
        /// The region.
        region: RegionId,
        /// The error of the crate `raft`.
        source: raft::Error,
    },

    /// A record of the store cannot be decoded, or contradicts another record.
    #[error("corrupt {record} of region {region}: {reason}")]
    Corrupt {
        /// The name of the record, for example "apply state".
        record: &'static str,
        /// The region; zero for a record of the whole store.
        region: RegionId,
        /// What is wrong with the record.
        reason: String,
    },

    /// The directory belongs to another store or cluster.
    #[error(
        "the data directory belongs to store {found} of cluster {found_cluster}, not to \
         {expected}; {hint}"
    )]
    ForeignDisk {
        /// The store that owns the directory.
        found: u64,
        /// The cluster of that store.
        found_cluster: u64,
        /// The expected store or cluster.
        expected: String,
        /// What the operator can do.
        hint: &'static str,
    },

    /// The log of a peer ends before entries that the peer has acknowledged.
    #[error(
        "the log of region {region} ends at entry {last_index}, but this store has acknowledged entry {acknowledged}, so \
         its data directory is an older copy; run `tinykv-ctl store forget` for this store, and start it \
         on an empty directory (see docs/operate/recover.md)"
    )]
    LostEntries {
        /// The region.
        region: RegionId,
        /// The last entry of the log.
        last_index: u64,
        /// An entry that the leader knows to be on this store.
        acknowledged: u64,
    },

    /// The scheduler has lost its data, so it would bootstrap another cluster on the data of this one.
    #[error(
        "this store has data, but its scheduler knows no cluster {cluster}; start the scheduler with the data \
         directory that belongs to it, or restore a backup into a new cluster"
    )]
    UnknownCluster {
        /// The cluster of this store.
        cluster: u64,
    },

    /// Two regions overlap, so they cannot be recovered.
    #[error(
        "the regions {first} and {second} overlap, because an earlier recovery did not know all \
         directories; repeat it with all of them, from the copies that you made before"
    )]
    Overlap {
        /// The region that begins first.
        first: RegionId,
        /// The other region.
        second: RegionId,
    },

    /// The scheduler rejected a request that the store needs for its start.
    #[error("the scheduler rejected the request: {0}")]
    Scheduler(String),

    /// A worker of the store has failed.
    #[error(transparent)]
    Worker(#[from] Fatal),

    /// The operating system could not start a thread.
    #[error(transparent)]
    Thread(#[from] std::io::Error),

    /// The files of snapshots cannot be used.
    #[error(transparent)]
    Snapshot(#[from] crate::snapshot::Error),
}

impl Error {
    /// Returns the fault of the disk behind this error.
    pub fn fault(&self) -> Option<Fault> {
        match self {
            Error::Engine(error) => error.fault(),
            // Raft passes on the error that it has got from our storage.
            Error::Raft {
                source: raft::Error::Storage(raft::StorageError::Failed(own)), ..
            } => own.downcast_ref::<engine::Error>()?.fault(),
            Error::Corrupt { .. } => Some(Fault::Corrupt),
            Error::Worker(error) => error.fault,
            Error::Snapshot(error) => error.fault(),
            Error::Raft { .. }
            | Error::ForeignDisk { .. }
            | Error::LostEntries { .. }
            | Error::UnknownCluster { .. }
            | Error::Overlap { .. }
            | Error::Scheduler(_)
            | Error::Thread(_) => None,
        }
    }

    pub(crate) fn corrupt(
        record: &'static str,
        region: RegionId,
        reason: impl Into<String>,
    ) -> Self {
        Error::Corrupt { record, region, reason: reason.into() }
    }
}

impl From<&Error> for Fatal {
    fn from(error: &Error) -> Self {
        Fatal::new(error, error.fault())
    }
}
