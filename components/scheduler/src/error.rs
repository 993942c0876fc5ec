//! The errors of the scheduler. Each variant exists because callers handle it differently.

use std::io;

use proto::metapb::RegionEpoch;
use proto::{RegionId, StoreId};
use security::CredentialsError;
use server_common::ListenError;
use util::fatal::{Fatal, Fault};

/// The result of a request to the scheduler.
pub type Result<T> = std::result::Result<T, Error>;

/// The reason for which a request is rejected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster has no stores. A store then bootstraps the cluster.
    #[error("cluster is not bootstrapped")]
    NotBootstrapped,
    /// Another store has bootstrapped the cluster. The store then joins it.
    #[error("cluster is already bootstrapped")]
    AlreadyBootstrapped,
    /// No store has this id.
    #[error("invalid store ID {0}, not found")]
    StoreNotFound(StoreId),
    /// The store has been removed. Its id cannot be used again.
    #[error(
        "store {0} is tombstone and cannot come back; start a store with an empty directory instead"
    )]
    StoreTombstone(StoreId),
    /// The store has already run on a newer state of its data directory.
    #[error(
        "the data directory is an older copy of that of store {0}, and lacks votes and writes that the store has \
         acknowledged; start the store on its current directory, or if that is lost, run `tinykv-ctl store forget {0}` and \
         start on an empty directory (see docs/operate/recover.md)"
    )]
    StoreOutdated(StoreId),
    /// There is no region with this id, or at this key.
    #[error("region not found{}", .0.map_or_else(String::new, |id| format!(": {id}")))]
    RegionNotFound(Option<RegionId>),
    /// The epoch in the heartbeat or request is older than the known epoch.
    #[error("region {region} is stale: {reported:?} was reported, {known:?} is known")]
    Stale {
        /// The region's id.
        region: RegionId,
        /// The epoch in the heartbeat or request.
        reported: RegionEpoch,
        /// The known epoch.
        known: RegionEpoch,
    },
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// This scheduler is not the leader.
    #[error("not leader")]
    NotLeader,
    /// The metadata cannot be written or read.
    #[error("the scheduler's metadata cannot be written: {0}")]
    Metadata(String),
    /// The metadata in etcd does not match its checksum.
    #[error("the metadata in etcd is corrupt; see docs/operate/recover.md")]
    MetadataDamaged,
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] engine::Error),
}

/// A request to etcd has failed.
impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        Error::Metadata(status.to_string())
    }
}

impl Error {
    /// Returns the error for an invalid request.
    pub fn invalid(reason: impl Into<String>) -> Self {
        Error::Invalid(reason.into())
    }

    /// Returns the error for a request that needs more ids than are reserved.
    pub fn no_ids() -> Self {
        Error::Metadata("no ids are left".to_owned())
    }
}

/// The reason why a scheduler cannot serve.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory is read-only, or belongs to another user.
    #[error(transparent)]
    Directory(#[from] server_common::DirectoryError),
    /// A file in the scheduler's own directory is corrupt.
    #[error(
        "{0}; if other schedulers run, run `tinykv-ctl members replace NAME`, move the data directory away, and start this \
         scheduler with -join; otherwise rebuild the metadata, as docs/operate/recover.md explains"
    )]
    Corrupt(String),
    /// The data cannot be used.
    #[error(transparent)]
    Scheduler(Error),
    /// The data directory belongs to another cluster, or its metadata is elsewhere.
    #[error(
        "the data directory belongs to {found}, not to {wanted}; keep it, and start with \
         the settings that it was created with"
    )]
    Foreign {
        /// The cluster that owns the directory.
        found: String,
        /// The cluster that the settings require.
        wanted: String,
    },
    /// An address cannot be used.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The certificates cannot be used.
    #[error(transparent)]
    Certificates(#[from] CredentialsError),
    /// Other machines would reach a port without encryption.
    #[error("{0}")]
    Exposed(security::ExposureError),
    /// The system cannot create a thread or a signal handler.
    #[error("the process cannot run: {0}")]
    System(#[from] io::Error),
    /// etcd cannot be used.
    #[error("etcd cannot be used: {0}")]
    Etcd(String),
    /// A member of etcd accepts the cluster's certificates.
    #[error(
        "the etcd at {0} serves everybody who has a certificate of this cluster, so a viewer could \
         make itself an administrator; let etcd require certificates of a separate CA, \
         and set etcd.ca, etcd.certificate and etcd.key (see docs/operate/security.md)"
    )]
    EtcdExposed(String),
    /// An error while serving, after which the state would be uncertain.
    #[error("the scheduler had to stop: {0}")]
    Failed(#[from] Fatal),
    /// The transport failed.
    #[error("serving failed: {0}")]
    Transport(#[from] tonic::transport::Error),
}

impl From<&Error> for Fatal {
    fn from(error: &Error) -> Self {
        let fault = if let Error::Engine(error) = error { error.fault() } else { None };
        Fatal::new(error, fault)
    }
}

impl From<NodeError> for Fatal {
    fn from(error: NodeError) -> Self {
        let fault = match &error {
            NodeError::Corrupt(_) => Some(Fault::Corrupt),
            NodeError::Scheduler(error) => Fatal::from(error).fault,
            NodeError::System(error) => Fault::of_write(error),
            NodeError::Failed(error) => error.fault,
            NodeError::Directory(_)
            | NodeError::Foreign { .. }
            | NodeError::Listen(_)
            | NodeError::Certificates(_)
            | NodeError::Exposed(_)
            | NodeError::Etcd(_)
            | NodeError::EtcdExposed(_)
            | NodeError::Transport(_) => None,
        };
        Fatal::new(&error, fault)
    }
}

impl From<Error> for NodeError {
    fn from(error: Error) -> Self {
        if matches!(&error, Error::Engine(error) if error.is_corrupt()) {
            return NodeError::Corrupt(error.to_string());
        }
        NodeError::Scheduler(error)
    }
}

impl From<engine::Error> for NodeError {
    fn from(error: engine::Error) -> Self {
        Error::from(error).into()
    }
}
