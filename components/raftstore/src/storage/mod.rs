//! The log of a region, as Raft reads it.
//!
//! [`PeerStorage`] reads the log from the raft engine, and keeps the records about the log in memory. It does
//! not write by itself: [`append`] adds the entries of a [`Ready`](raft::Ready) to a batch that all regions
//! share. The records in memory include that batch, because the next Ready builds on it. Raft keeps each entry
//! until the store reports that it is on disk, so Raft never reads an unwritten one from here.
//!
//! Invariants:
//!
//! - **Ordered indexes:** `truncated <= applied <= last`.
//! - **No gap:** the raft engine contains, after its pending writes, every entry after `truncated` up to `last`.
//! - **Fixed id:** no entry and no snapshot changes the id of the region.

mod append;
mod snapshot;

use bytes::Bytes;
use engine::{Cf, Engines, KeyRange};
use prost::Message;
use proto::RegionId;
use proto::eraftpb::{ConfState, Entry, HardState, Snapshot};
use proto::metapb::Region;
use proto::raft_serverpb::{RaftApplyState, RaftLocalState, RaftTruncatedState};
use raft::{Storage, StorageError};

pub(crate) use snapshot::{SnapshotRequest, cleared_by, finish_install};

use crate::error::{Error, Result};
use crate::{keys, state};

/// The durable state of one region's Raft node.
pub struct PeerStorage {
    engines: Engines,
    region: Region,
    raft_state: RaftLocalState,
    apply_state: RaftApplyState,
    /// The term of the last applied entry.
    applied_term: u64,
    /// The peer for which a message created this log. It is written together with the first state of the log.
    owner: Option<Region>,
    snapshot: SnapshotRequest,
}

impl PeerStorage {
    /// Loads the storage of a region from disk.
    ///
    /// A region without a raft state begins with the initial one: the process has ended before the peer of a
    /// new region wrote anything. If a message created the peer before the split was applied, there is a raft
    /// state with a vote, but without a log. The storage keeps this term and vote.
    pub fn load(engines: Engines, region: Region) -> Result<Self> {
        let saved = state::raft_state(&*engines.raft, region.region_id())?;
        Self::load_with(engines, region, saved)
    }

    /// Like `load`, with a raft state that may not be on disk yet.
    pub(crate) fn load_with(
        engines: Engines,
        region: Region,
        saved: Option<RaftLocalState>,
    ) -> Result<Self> {
        let id = region.region_id();
        if region.is_uninitialized() {
            let raft_state = saved.unwrap_or_default();
            if raft_state.last_index != 0 {
                let why = "there is a log, but nothing is known of the region";
                return Err(Error::corrupt("raft state", id, why));
            }
            return Ok(Self::with(engines, region, raft_state, RaftApplyState::default(), 0));
        }
        let Some(apply_state) = state::apply_state(&*engines.kv, id)? else {
            return Err(Error::corrupt("apply state", id, "it is missing"));
        };
        Self::of_records(engines, region, saved, apply_state)
    }

    /// Creates the storage of a region with data from its records.
    pub(crate) fn of_records(
        engines: Engines,
        region: Region,
        saved: Option<RaftLocalState>,
        apply_state: RaftApplyState,
    ) -> Result<Self> {
        let id = region.region_id();
        let truncated = apply_state.truncated_state.unwrap_or_default();
        let mut raft_state = saved.unwrap_or_else(state::initial_raft_state);
        let mut hard_state = raft_state.hard_state.unwrap_or_default();
        if raft_state.last_index < truncated.index {
            if raft_state.last_index != 0 {
                let why = format!(
                    "the log ends at {} but was cut at {}: the raft engine has lost its newest part",
                    raft_state.last_index, truncated.index
                );
                return Err(Error::corrupt("raft state", id, why));
            }
            raft_state.last_index = truncated.index;
            raft_state.last_term = truncated.term;
            hard_state.term = hard_state.term.max(truncated.term);
        }
        if raft_state.last_index < apply_state.applied_index {
            let why = format!(
                "the log ends at {} but the data holds {}: the raft engine has lost its newest part",
                raft_state.last_index, apply_state.applied_index
            );
            return Err(Error::corrupt("raft state", id, why));
        }
        // The commit index is not written by itself, but all applied entries are committed.
        hard_state.commit = hard_state.commit.max(apply_state.applied_index);
        raft_state.hard_state = Some(hard_state);
        let mut storage = Self::with(engines, region, raft_state, apply_state, 0);
        storage.applied_term = storage
            .term(storage.apply_state.applied_index)
            .map_err(|error| Error::corrupt("log", id, error.to_string()))?;
        Ok(storage)
    }

    /// Creates a storage with the given records.
    pub(crate) fn with(
        engines: Engines,
        region: Region,
        raft_state: RaftLocalState,
        apply_state: RaftApplyState,
        applied_term: u64,
    ) -> Self {
        let snapshot = SnapshotRequest::default();
        PeerStorage {
            engines,
            region,
            raft_state,
            apply_state,
            applied_term,
            owner: None,
            snapshot,
        }
    }

    /// Sets the peer that is written together with the first state of the log.
    pub(crate) fn set_owner(&mut self, owner: Region) {
        self.owner = Some(owner);
    }

    /// Returns the region as of the last applied entry.
    pub fn region(&self) -> &Region {
        &self.region
    }

    /// Replaces the region, after the change is on disk.
    pub(crate) fn set_region(&mut self, region: Region) {
        assert_eq!(region.id, self.region.id, "a region keeps its id");
        self.region = region;
    }

    /// Returns the id of the region.
    pub fn region_id(&self) -> RegionId {
        self.region.region_id()
    }

    /// Whether the peer has data, and knows more of its region than the id.
    pub fn is_initialized(&self) -> bool {
        !self.region.is_uninitialized()
    }

    /// Returns the index of the last applied entry.
    pub fn applied_index(&self) -> u64 {
        self.apply_state.applied_index
    }

    /// Returns the term of the last applied entry.
    pub fn applied_term(&self) -> u64 {
        self.applied_term
    }

    /// Returns the last entry that is compacted.
    pub fn truncated(&self) -> RaftTruncatedState {
        self.apply_state.truncated_state.unwrap_or_default()
    }

    /// Returns the state with which an applier begins. From then on, only the applier counts range deletes.
    pub(crate) fn apply_state(&self) -> RaftApplyState {
        self.apply_state.clone()
    }

    /// Sets the applied index, after the changes are written.
    pub(crate) fn set_applied(&mut self, index: u64, term: u64) {
        assert!(
            index >= self.apply_state.applied_index,
            "the applied index must not go back to {index}"
        );
        assert!(index <= self.raft_state.last_index, "{index} is applied and not in the log");
        self.apply_state.applied_index = index;
        self.applied_term = term;
    }

    /// Sets the start of the log, after it is written.
    pub(crate) fn set_truncated(&mut self, index: u64, term: u64) {
        assert!(
            index <= self.apply_state.applied_index,
            "entry {index} is truncated but not applied"
        );
        self.apply_state.truncated_state = Some(RaftTruncatedState { index, term });
    }

    fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> StorageError {
        StorageError::Failed(error.into())
    }

    fn entry(&self, index: u64) -> Result<Entry, StorageError> {
        let key = keys::raft_log(self.region_id(), index);
        let bytes = self.engines.raft.get(Cf::Local, &key).map_err(Self::failed)?;
        Entry::decode(bytes.ok_or(StorageError::Unavailable)?).map_err(Self::failed)
    }
}

impl Storage for PeerStorage {
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError> {
        let members = self.region.conf_state();
        Ok((self.raft_state.hard_state.unwrap_or_default(), members))
    }

    fn first_index(&self) -> u64 {
        self.truncated().index + 1
    }

    fn last_index(&self) -> u64 {
        self.raft_state.last_index
    }

    /// The entry before the first one has its term in the truncated state, and the last one in the raft state. An
    /// earlier entry is `Compacted`, and a later one `Unavailable`.
    fn term(&self, index: u64) -> Result<u64, StorageError> {
        let truncated = self.truncated();
        if index == truncated.index {
            return Ok(truncated.term);
        }
        if index < truncated.index {
            return Err(StorageError::Compacted);
        }
        if index > self.raft_state.last_index {
            return Err(StorageError::Unavailable);
        }
        if index == self.raft_state.last_index {
            return Ok(self.raft_state.last_term);
        }
        Ok(self.entry(index)?.term)
    }

    /// Returns the entries from `low` up to, but without, `high`: as many as fit into `bytes_max`, but at least one. An
    /// entry counts with its encoded length. The errors for indexes outside the log are those of `term`.
    fn entries(&self, low: u64, high: u64, bytes_max: u64) -> Result<Vec<Entry>, StorageError> {
        if low <= self.truncated().index {
            return Err(StorageError::Compacted);
        }
        if high > self.raft_state.last_index + 1 {
            return Err(StorageError::Unavailable);
        }
        let start = keys::raft_log(self.region_id(), low);
        let end = keys::raft_log(self.region_id(), high);
        let snapshot = self.engines.raft.snapshot().map_err(Self::failed)?;
        let range = KeyRange::new(&start, &end);
        let mut cursor = snapshot.cursor(Cf::Local, range).map_err(Self::failed)?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut is_valid = cursor.seek_to_first().map_err(Self::failed)?;
        for index in low..high {
            // A cursor would silently pass over a hole in the log.
            let found = is_valid.then(|| keys::index_of_entry(cursor.key())).flatten();
            if found != Some(index) {
                return Err(Self::failed(format!("entry {index} is not in the log")));
            }
            let value = Bytes::copy_from_slice(cursor.value());
            bytes += value.len() as u64;
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            let entry = Entry::decode(value).map_err(Self::failed)?;
            if entry.index != index {
                return Err(Self::failed(format!("entry {index} has the index {}", entry.index)));
            }
            entries.push(entry);
            is_valid = cursor.next().map_err(Self::failed)?;
        }
        Ok(entries)
    }

    fn snapshot(&mut self, at_least: u64) -> Result<Snapshot, StorageError> {
        self.snapshot.ask(at_least)
    }
}
