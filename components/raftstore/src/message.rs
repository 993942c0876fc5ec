//! The messages to a store: commands of clients, Raft messages, and results of the store's own workers.
//!
//! Each queue of the raft thread has one enum. [`PeerMsg`] and [`StoreMsg`] come from outside; when their queue is
//! full, commands are rejected and Raft messages are dropped. [`Completion`]s come from the store's workers. Their
//! number is limited by the work that the raft thread has handed out, and none is ever dropped.

use std::sync::Arc;

use bytes::Bytes;
use engine::{Snapshot, WriteBatch};
use proto::eraftpb::ConfChangeType;
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_cmdpb::MergeRequest;
use proto::raft_serverpb::{RaftMessage, RaftTruncatedState};
use proto::{PeerId, RegionId, ReplicaHash};
use util::fatal::Fatal;
use util::reply::{Abandoned, Reply};

use crate::error::RegionError;
use crate::snapshot::{Offer, SnapKey};
use crate::state::ApplyingState;

/// The region that a command is for, as its client knows it. The leader checks all fields before it proposes the
/// command. Every replica checks the epoch again when it applies the command.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Header {
    /// The region.
    pub region: RegionId,
    /// The peer that the client believes to be the leader; `None` accepts any leader.
    pub peer: Option<Peer>,
    /// The epoch of the region.
    pub epoch: RegionEpoch,
    /// The term of the snapshot from which the command was computed. Zero is not checked.
    pub term: u64,
}

/// A command to one region.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Makes all changes of a batch, or none. Each change puts or deletes one key of a column family for data.
    /// The batch may also contain a [safe point](crate::safe_point::put), and the
    /// [timestamp of a range delete](crate::range_deletes::put_ts).
    Write(WriteBatch),
    /// Reads the newest state, without a log entry.
    Read,
    /// Reads the state at a log entry, as Go TinyKV does. Only tests read in this way.
    #[cfg(any(test, feature = "testing"))]
    LogRead {
        /// The keys that the client is going to read. They must be in the region.
        keys: Vec<Bytes>,
    },
    /// Changes the region.
    Admin(Admin),
}

/// A change of the region itself.
#[derive(Clone, Debug, PartialEq)]
pub enum Admin {
    /// Adds or removes a peer.
    ChangePeer {
        /// Whether the peer is added or removed.
        change: ConfChangeType,
        /// The peer.
        peer: Peer,
    },
    /// Adds a learner that will replace a voter. The leader does the rest.
    ReplacePeer {
        /// The voter.
        old: Peer,
        /// The new peer.
        new: Peer,
    },
    /// Splits the region in two. The left part keeps the id.
    Split {
        /// The first key of the right part.
        key: Bytes,
        /// The id of the right part.
        new_region: RegionId,
        /// The ids of the right part's peers, in the order of the region's peers.
        new_peers: Vec<PeerId>,
    },
    /// Freezes the region. The stores then merge it into its left neighbour, or roll back.
    PrepareMerge {
        /// The left neighbour.
        target: Box<Region>,
    },
    /// A later step of a merge, which only the store itself proposes.
    ContinueMerge(Box<MergeRequest>),
    /// Deletes the beginning of the log.
    CompactLog {
        /// The index of the last deleted entry.
        index: u64,
        /// The term of the last deleted entry.
        term: u64,
    },
    /// Every peer computes a hash of its data at the same log entry, so that the hashes can be compared.
    ComputeHash,
    /// Transfers the leadership. This command has no log entry.
    TransferLeader {
        /// The transferee.
        to: Peer,
    },
}

/// The successful result of a command.
#[derive(Clone, Debug)]
pub enum CommandResponse {
    /// All changes are made.
    Written,
    /// The state that was read.
    Read(RegionSnapshot),
    /// The region is changed, or the leader transfer has begun.
    Admin(AdminResponse),
}

/// The successful result of a change of the region.
#[derive(Clone, Debug, PartialEq)]
pub enum AdminResponse {
    /// The region with its new peers.
    ChangePeer(Region),
    /// Both parts, the left one first.
    Split(Vec<Region>),
    /// The region after a step of a merge. The merge may still be rolled back.
    Merge(Region),
    /// The beginning of the log is, or will be, deleted.
    CompactLog,
    /// Every peer computes its hash at this entry.
    ComputeHash {
        /// The index of the entry.
        index: u64,
    },
    /// The leader has begun the transfer.
    TransferLeader,
}

/// A snapshot of the store's data, together with the region that may be read from it.
#[derive(Clone)]
pub struct RegionSnapshot {
    /// The region at the time of the snapshot.
    pub region: Arc<Region>,
    /// The term of the leader that served the snapshot.
    pub term: u64,
    /// The data of the whole store. The reader must not read keys outside the region.
    pub snapshot: Arc<dyn Snapshot>,
}

impl std::fmt::Debug for RegionSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RegionSnapshot(region {} at term {})", self.region.id, self.term)
    }
}

/// The result of a command, which its client receives once.
#[derive(Clone, Debug)]
pub struct CommandResult(pub Result<CommandResponse, RegionError>);

/// Gives all clients the same response.
pub(crate) fn respond_to_all(replies: Vec<Reply<CommandResult>>, response: CommandResult) {
    let mut replies = replies.into_iter();
    let Some(first) = replies.next() else { return };
    for reply in replies {
        reply.respond(response.clone());
    }
    first.respond(response);
}

/// The clients that wait for a log entry: one client, or several whose writes share the entry.
///
/// Index *and* term identify the entry, because another leader may replace it by an entry with the same index. A
/// reply that is dropped tells its client that the outcome is unknown.
#[derive(Debug)]
pub struct Proposal {
    /// The index of the entry.
    pub index: u64,
    /// The term of the entry.
    pub term: u64,
    /// The replies to the clients.
    pub replies: Vec<Reply<CommandResult>>,
}

impl Abandoned for CommandResult {
    /// The command may have been applied.
    fn abandoned() -> Self {
        CommandResult(Err(RegionError::StaleCommand))
    }
}

/// A message from outside to a peer of this store.
#[derive(Debug)]
pub enum PeerMsg {
    /// A Raft message from a peer on another store.
    Raft(Box<RaftMessage>),
    /// A Raft message with a snapshot whose files have arrived.
    Snapshot {
        /// The message.
        message: Box<RaftMessage>,
        /// Gets its response when the store has read all files.
        taken: Reply<SnapshotAccepted>,
    },
    /// A command from a client of this store.
    Command {
        /// The region that the command is for.
        header: Header,
        /// The command.
        command: Command,
        /// The reply to the client.
        reply: Reply<CommandResult>,
    },
    /// The transport could not reach another peer.
    Unreachable {
        /// The id of that peer.
        peer: PeerId,
    },
    /// The transport has sent another chunk of a snapshot.
    SnapshotProgress {
        /// The id of the receiving peer.
        to: PeerId,
    },
    /// The transport has sent a snapshot, or has given up.
    SnapshotSent {
        /// The id of the receiving peer.
        to: PeerId,
        /// The snapshot.
        key: SnapKey,
        /// Whether the receiver has accepted the complete snapshot.
        delivered: bool,
    },
    /// A request for the status of the peer.
    Status(Reply<PeerStatusResult>),
}

/// Whether a region has accepted a snapshot that arrived for it. If not, the leader sends the snapshot again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotAccepted(pub bool);

impl Abandoned for SnapshotAccepted {
    fn abandoned() -> Self {
        SnapshotAccepted(false)
    }
}

/// The status of a peer; `None` if the store has no such peer.
#[derive(Debug)]
pub struct PeerStatusResult(pub Option<Box<PeerStatus>>);

impl Abandoned for PeerStatusResult {
    fn abandoned() -> Self {
        PeerStatusResult(None)
    }
}

/// Whether a probe has passed both disks of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probed(pub bool);

impl Abandoned for Probed {
    fn abandoned() -> Self {
        Probed(false)
    }
}

/// A page of the replicas of a store; `None` if the store is overloaded or stopping.
#[derive(Debug)]
pub struct ReplicaPage(pub Option<proto::tinykvext::ListReplicasResponse>);

impl Abandoned for ReplicaPage {
    fn abandoned() -> Self {
        ReplicaPage(None)
    }
}

/// The status of a peer at one moment, for tools.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// The region of the peer.
    pub region: Region,
    /// The peer.
    pub peer: Peer,
    /// The leader, as far as the peer knows.
    pub leader: Option<Peer>,
    /// The status of the Raft node.
    pub raft: raft::Status,
    /// The term of the last log entry.
    pub last_term: u64,
    /// The last entry that is deleted from the log.
    pub truncated: RaftTruncatedState,
    /// The approximate size of the region in bytes, once it is known.
    pub size: Option<u64>,
    /// The last hash of the data.
    pub hash: Option<StateHash>,
    /// While a later hash is queued or running, a number that grows as long as its worker makes progress.
    pub hash_progress: Option<u64>,
}

/// A hash of a region's data at one log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    /// The index of the entry. It is zero for a peer whose snapshot is corrupt, which applies no entries.
    pub index: u64,
    /// The hash, or the reason why there is none.
    pub hash: ReplicaHash,
}

/// A message from outside to the store itself.
#[derive(Debug)]
pub enum StoreMsg {
    /// A Raft message for a region that this store does not have.
    Raft(Box<RaftMessage>),
    /// A request for a probe of the disks.
    Probe(Reply<Probed>),
    /// A request for the progress of the replicas, from this region on.
    ListReplicas(RegionId, Reply<ReplicaPage>),
    /// The store is going to stop. It reports itself as busy, so that the scheduler gives it no leaders and no peers.
    PrepareToStop,
    /// The store stops after this iteration.
    Stop,
}

/// The result of a worker's task, for the raft thread.
#[derive(Debug)]
pub enum Completion {
    /// The [log write](crate::LogWrite) in progress is synced.
    Persisted,
    /// The apply worker has synced a probe.
    Probed,
    /// Entries are applied and written. One completion covers all regions of a batch.
    Applied(Vec<Applied>),
    /// The apply worker has written the applying state of a snapshot, and applies no more entries of the region.
    ApplierStopped {
        /// The region.
        region: RegionId,
        /// The applying state.
        applying: Box<ApplyingState>,
    },
    /// The tombstone of a peer is on disk, and its data is deleted.
    Destroyed {
        /// The region.
        region: RegionId,
        /// The peer. The store may already have a newer peer of the same region.
        peer: Peer,
    },
    /// An entry requests a hash of the region.
    HashWanted {
        /// The index of the entry.
        index: u64,
        /// The data at the entry.
        data: RegionSnapshot,
    },
    /// A hash is computed.
    Hashed {
        /// The region.
        region: RegionId,
        /// The hash.
        found: StateHash,
    },
    /// A snapshot is built, or cannot be built now.
    SnapshotBuilt {
        /// The region.
        region: RegionId,
        /// The snapshot for Raft, and its files.
        snapshot: Option<(proto::eraftpb::Snapshot, Offer)>,
    },
    /// The region worker has read the files of a received snapshot. Raft has not seen the snapshot yet.
    SnapshotChecked {
        /// The message with the snapshot.
        message: Box<RaftMessage>,
        /// Whether the files match their checksums.
        is_intact: bool,
        /// The reply to the sender.
        taken: Reply<SnapshotAccepted>,
    },
    /// A snapshot is installed, or its files are corrupt.
    SnapshotInstalled {
        /// The region.
        region: RegionId,
        /// Whether the snapshot is in the data.
        installed: bool,
    },
    /// The size of a region is known.
    SizeKnown {
        /// The region.
        region: RegionId,
        /// The epoch of the region when its size was determined.
        epoch: RegionEpoch,
        /// The size in bytes, or an upper bound.
        size: u64,
        /// The key at which the region must be split, if it is too large.
        split_key: Option<Bytes>,
    },
    /// The size of a region could not be determined.
    SizeUnknown {
        /// The region.
        region: RegionId,
    },
    /// The scheduler has responded to a request for the ids of a split, or has failed.
    SplitIds {
        /// The region.
        region: RegionId,
        /// The epoch of the region when the ids were requested.
        epoch: RegionEpoch,
        /// The split key.
        key: Bytes,
        /// The ids of the new region and of its peers.
        ids: Option<(RegionId, Vec<PeerId>)>,
    },
    /// The scheduler has responded to a peer without a leader.
    Membership {
        /// The region.
        region: RegionId,
        /// The region as the scheduler knows it, or else the region that has its first key.
        current: Option<Region>,
    },
    /// A disk has failed, so the store must stop.
    Failed(Fatal),
}

/// The result of applying entries of one region.
#[derive(Debug)]
pub struct Applied {
    /// The region.
    pub region: RegionId,
    /// The index of the last applied entry.
    pub index: u64,
    /// The term of the last applied entry.
    pub term: u64,
    /// The approximate number of bytes written.
    pub bytes_written: u64,
    /// An estimate of the number of bytes deleted.
    pub bytes_deleted: u64,
    /// The other effects of the entries, in order.
    pub effects: Vec<Effect>,
}

/// An effect of a committed entry beside the changes of the data.
#[derive(Debug)]
pub enum Effect {
    /// The region has other peers.
    PeersChanged {
        /// The change, for Raft.
        change: proto::eraftpb::ConfChange,
        /// The region after the change.
        region: Region,
        /// The peer that was added or removed.
        peer: Peer,
        /// The index of the entry.
        index: u64,
    },
    /// The region was split.
    Split {
        /// The left part, which keeps the id and the peers.
        left: Region,
        /// The right part.
        right: Region,
        /// Whether this store has the right part. It has not if the peer of the right part was removed before
        /// this store applied the split.
        is_right_here: bool,
    },
    /// A step of a merge was applied.
    Merge {
        /// The region after the step.
        region: Region,
        /// The source, if the step has committed the merge. Its tombstone is on disk.
        absorbed: Option<RegionId>,
    },
    /// Entries at the beginning of the log are no longer needed.
    LogTruncated {
        /// The index of the last of them.
        index: u64,
        /// Its term.
        term: u64,
    },
    /// This peer was removed. Its tombstone is on disk, and its data is deleted.
    Destroyed,
}
