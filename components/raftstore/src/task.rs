//! The tasks that the raft thread hands to the other workers of its store.

use bytes::Bytes;
use proto::RegionId;
use proto::eraftpb::Entry;
use proto::metapb::{Peer, Region};
use proto::raft_serverpb::{RaftApplyState, RaftMessage};
use proto::schedulerpb::StoreStats;
use util::reply::Reply;

use crate::message::{Proposal, RegionSnapshot, SnapshotAccepted};
use crate::ports::RegionHeartbeat;
use crate::state::ApplyingState;

/// A task of the apply worker. The worker executes its tasks in order.
#[derive(Debug)]
pub enum ApplyTask {
    /// Begins to apply entries of a region.
    Register {
        /// This store's peer.
        peer: Peer,
        /// The region as of the last applied entry.
        region: Region,
        /// The applied index, and the start of the log.
        state: RaftApplyState,
        /// The term of the last applied entry.
        term: u64,
    },
    /// Applies committed entries. They are on disk in this store's log.
    Entries {
        /// The region.
        region: RegionId,
        /// The entries, in order.
        entries: Vec<Entry>,
        /// The clients of this store that wait for some of the entries.
        proposals: Vec<Proposal>,
    },
    /// Ends the applying of a region whose data a snapshot will replace, and writes the applying state. The raft
    /// thread does not write the applying state itself, because it must not wait for the disk of the data.
    Stop {
        /// The region.
        region: RegionId,
        /// Whether the region has data, and so was registered.
        has_data: bool,
        /// The applying state, without the range that the store will clear.
        applying: Box<ApplyingState>,
    },
    /// Destroys a peer for which no log entry does so.
    Destroy {
        /// The region.
        region: RegionId,
        /// The peer.
        peer: Peer,
        /// The region as the tombstone records it.
        tombstone: Region,
    },
    /// Writes and syncs without an effect, to show that the worker and its disk make progress.
    Probe,
}

/// A slow task on the data or the log of a region.
#[derive(Debug)]
pub enum RegionTask {
    /// Builds a snapshot of a region for its followers.
    BuildSnapshot(RegionId),
    /// Reads the files of a received snapshot, and verifies their checksums.
    CheckSnapshot {
        /// The message with the snapshot.
        message: Box<RaftMessage>,
        /// The reply to the sender.
        taken: Reply<SnapshotAccepted>,
    },
    /// Replaces the data of a region by a snapshot.
    Install(Box<ApplyingState>),
    /// Deletes log entries, after the data that they have produced is synced.
    DeleteLog {
        /// The region.
        region: RegionId,
        /// The index of the first entry that remains.
        end: u64,
    },
    /// Determines the size of a region, and the split key if the region is too large.
    CheckSize {
        /// The region.
        region: Region,
        /// The number of written bytes that may not be in files yet.
        written: u64,
    },
    /// Computes a hash of a region's data at a log entry.
    Hash {
        /// The index of the entry.
        index: u64,
        /// The data at the entry.
        data: RegionSnapshot,
    },
    /// Deletes old snapshots.
    CollectSnapshots,
}

/// A request to the scheduler.
#[derive(Debug)]
pub enum SchedulerTask {
    /// Sends a region heartbeat.
    Heartbeat(Box<RegionHeartbeat>),
    /// Sends a store heartbeat.
    StoreHeartbeat(Box<StoreStats>),
    /// Requests the ids for a split.
    AskSplit {
        /// The region.
        region: Region,
        /// The split key.
        key: Bytes,
    },
    /// Asks whether a peer without a leader is still a member of its region, which begins at this key.
    AskMembership(RegionId, Bytes),
}
