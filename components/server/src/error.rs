//! The errors that stop a node.

use std::io;
use std::path::PathBuf;

use proto::StoreId;
use security::CredentialsError;
use server_common::ListenError;
use util::fatal::{Fatal, Fault};

/// Why a node stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory is read-only, or belongs to another user.
    #[error(transparent)]
    Directory(#[from] server_common::DirectoryError),
    /// The data directory is a copy of that of a running store.
    #[error(
        "the data directory is a clone of that of store {store}, which is running at {original}; to add a store, start \
         it on an empty directory; to move the store, stop it before you copy its directory"
    )]
    Cloned {
        /// The id of the store.
        store: StoreId,
        /// The address of the running store.
        original: String,
    },
    /// The store no longer belongs to the cluster.
    #[error("the store was removed from the cluster")]
    Removed,
    /// The store cannot open its files, or cannot run with them.
    #[error(
        "{0}; this store is too corrupt to run, so replace it like a lost machine: run `tinykv-ctl store forget` with its \
         id from `tinykv-ctl stores`, which checks that the others have its data, and start a new store on a sound disk; \
         keep this directory until `tinykv-ctl status` says healthy"
    )]
    TooCorrupt(Box<NodeError>),
    /// The store cannot run as long as a read fails.
    #[error(
        "{0}; the store keeps trying; if its disk is broken, stop it, and replace it like a lost machine"
    )]
    Retrying(Box<NodeError>),
    /// The data of a standalone node is corrupt.
    #[error("{0}; a standalone node has no replicas, so restore its whole directory from a copy")]
    OnlyCopy(engine::Error),
    /// The engine cannot open the data.
    #[error(transparent)]
    Engine(#[from] engine::Error),
    /// The node cannot listen on an address.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The certificates cannot be used.
    #[error(transparent)]
    Certificates(#[from] CredentialsError),
    /// Other machines would reach a port without encryption.
    #[error("{0}")]
    Exposed(security::ExposureError),
    /// There is no address at which other machines reach the store.
    #[error("{0}")]
    Unreachable(String),
    /// The data belongs to a store of a cluster.
    #[error(
        "{} belongs to a store of a cluster; start it without --standalone, or choose another \
         directory with -path",
        path.display()
    )]
    BelongsToCluster {
        /// The directory.
        path: PathBuf,
    },
    /// The regions cannot start.
    #[error(transparent)]
    Regions(#[from] raftstore::Error),
    /// A thread or a signal handler could not be started.
    #[error("the process cannot run: {0}")]
    System(#[from] io::Error),
    /// The storage cannot start.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// An internal error stopped the node.
    #[error("the node had to stop: {0}")]
    Failed(#[from] Fatal),
    /// The gRPC server failed.
    #[error("serving failed: {0}")]
    Transport(#[from] tonic::transport::Error),
}

impl NodeError {
    /// Returns the fault of the disk behind this error.
    pub(crate) fn fault(&self) -> Option<Fault> {
        match self {
            NodeError::TooCorrupt(_) => Some(Fault::Corrupt),
            NodeError::Retrying(_) => Some(Fault::Unreadable),
            NodeError::OnlyCopy(error)
            | NodeError::Engine(error)
            | NodeError::Storage(storage::Error::Engine(error)) => error.fault(),
            NodeError::Regions(error) => error.fault(),
            NodeError::System(error) => Fault::of_write(error),
            NodeError::Failed(error) => error.fault,
            NodeError::Directory(_)
            | NodeError::Cloned { .. }
            | NodeError::Removed
            | NodeError::Listen(_)
            | NodeError::Certificates(_)
            | NodeError::Exposed(_)
            | NodeError::Unreachable(_)
            | NodeError::BelongsToCluster { .. }
            | NodeError::Storage(_)
            | NodeError::Transport(_) => None,
        }
    }
}

impl From<NodeError> for Fatal {
    fn from(error: NodeError) -> Self {
        Fatal::new(&error, error.fault())
    }
}
