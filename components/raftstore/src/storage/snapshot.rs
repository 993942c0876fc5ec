//! Snapshots of a region: requesting one for followers, and accepting one from the leader.
//!
//! # Accepting a snapshot
//!
//! A snapshot replaces the log and the data of a region. These are in two engines and in files, and a crash may come
//! between any two writes. So the store works in this order:
//!
//! ```text
//! 1. sync the files and their directory                by the receiver of the files
//! 2. write the applying state                          kv engine, synced, by the apply worker
//! 3. replace the log                                   raft engine, synced, in one batch
//! 4. Raft may acknowledge the snapshot
//! 5. clear the old data, ingest the files              kv engine, one column family after the other
//! 6. write the states, remove the applying state       kv engine, synced, in one batch
//! 7. delete the files
//! ```
//!
//! Before step 2, nothing has changed. After step 2, a start continues with step 3. If the raft engine says that the
//! log already follows this snapshot, the start continues with step 5, which can be repeated.

use engine::{Cf, Durability, WriteBatch};
use prost::Message;
use proto::RegionId;
use proto::eraftpb::{HardState, Snapshot};
use proto::metapb::Region;
use proto::raft_serverpb::{RaftApplyState, RaftLocalState, RaftSnapshotData, RaftTruncatedState};
use raft::{Ready, StorageError};

use super::PeerStorage;
use crate::error::{Error, Result};
use crate::snapshot::Offer;
use crate::state::{self, ApplyingState};
use crate::{keys, region_index::Reservation};

/// The snapshot for followers: requested, being built, or built.
#[derive(Debug, Default)]
pub(crate) struct SnapshotRequest {
    is_wanted: bool,
    is_being_built: bool,
    /// The built snapshot, and the guard that keeps its files.
    built: Option<(Snapshot, Offer)>,
    /// Ticks since a follower has requested or received the snapshot.
    idle_ticks: u32,
}

impl SnapshotRequest {
    /// Returns the built snapshot if it contains the entry `at_least`. Otherwise drops it and requests a new one, also
    /// during a build, which may fail. Returning the snapshot resets `idle_ticks`.
    pub(super) fn ask(&mut self, at_least: u64) -> Result<Snapshot, StorageError> {
        match &self.built {
            Some((snapshot, _)) if snapshot.index() >= at_least => {
                self.idle_ticks = 0;
                Ok(snapshot.clone())
            }
            Some(_) | None => {
                self.built = None;
                self.is_wanted = true;
                Err(StorageError::SnapshotPending)
            }
        }
    }
}

/// Returns the record of the snapshot before the first log entry.
fn base_of(snapshot: &Snapshot) -> RaftTruncatedState {
    RaftTruncatedState { index: snapshot.index(), term: snapshot.term() }
}

/// Returns the region of a snapshot.
pub(crate) fn region_of(snapshot: &Snapshot) -> Option<Region> {
    RaftSnapshotData::decode(snapshot.data.clone()).ok()?.region
}

impl PeerStorage {
    /// Whether the store must begin to build a snapshot now.
    pub(crate) fn take_snapshot_request(&mut self) -> bool {
        let request = &mut self.snapshot;
        let begin = request.is_wanted && !request.is_being_built;
        if begin {
            request.is_wanted = false;
            request.is_being_built = true;
        }
        begin
    }

    /// Takes a built snapshot; `None` if it could not be built. The snapshot is useless if the region has
    /// changed since. A new member would not find itself in it. And a store that already has the right part
    /// of a split would wait forever for the range of the whole region.
    pub(crate) fn snapshot_built(&mut self, snapshot: Option<(Snapshot, Offer)>) {
        self.snapshot.is_being_built = false;
        self.snapshot.idle_ticks = 0;
        let Some((snapshot, offer)) = snapshot else {
            self.snapshot.built = None;
            return;
        };
        let built_epoch = region_of(&snapshot).map(|region| region.epoch());
        if built_epoch != Some(self.region.epoch()) {
            util::mark!("a snapshot of an earlier epoch");
            self.snapshot.built = None;
            return;
        }
        self.snapshot.built = Some((snapshot, offer));
        // Raft has repeated its request after each heartbeat during the build. This snapshot answers those requests,
        // and if it is too old, Raft's next request begins another build.
        self.snapshot.is_wanted = false;
    }

    /// Drops the built snapshot, which is corrupt or shows an old state of the region.
    pub(crate) fn forget_snapshot(&mut self) {
        self.snapshot.built = None;
    }

    /// Whether a build was requested, and has not ended.
    pub(crate) fn is_building_snapshot(&self) -> bool {
        self.snapshot.is_being_built
    }

    /// Whether there is a built snapshot.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.snapshot.built.is_some()
    }

    /// Counts a tick. A snapshot that no follower has requested for `ticks_max` ticks is dropped, because
    /// other regions need the space.
    pub(crate) fn tick_snapshot(&mut self, is_being_sent: bool, ticks_max: u32) {
        let request = &mut self.snapshot;
        request.idle_ticks = if is_being_sent { 0 } else { request.idle_ticks + 1 };
        if request.idle_ticks >= ticks_max {
            request.built = None;
        }
    }

    /// Returns the applying state of step 2 for the snapshot of `ready`: the snapshot, its region, and the raft
    /// state of a log that ends with it and is committed up to there. The range to clear is left out, because it
    /// may still change while earlier entries are being applied. The term and the vote are those of `ready`, or the
    /// saved ones if it has no hard state.
    pub(crate) fn applying_state(&self, ready: &Ready) -> ApplyingState {
        let snapshot = ready.snapshot.clone().unwrap_or_default();
        let hard_state = ready.hard_state.unwrap_or_else(|| self.hard_state());
        // Entries after the snapshot are written later, so they must not count as committed yet.
        let without_entries = HardState { commit: snapshot.index(), ..hard_state };
        let raft_state = RaftLocalState {
            hard_state: Some(without_entries),
            last_index: snapshot.index(),
            last_term: snapshot.term(),
        };
        let region = region_of(&snapshot);
        let raft_state = Some(raft_state);
        let snapshot = Some(snapshot);
        ApplyingState { raft_state, snapshot, region, ..ApplyingState::default() }
    }

    /// Step 3: replaces the log by the snapshot of `ready`, and saves its entries and its hard state. `applying` is
    /// on disk, so the data will follow.
    pub(crate) fn accept_snapshot(
        &mut self,
        ready: &Ready,
        applying: &ApplyingState,
        batch: &mut WriteBatch,
    ) {
        self.replace_log(applying, batch);
        // Entries after the snapshot are written like all entries, together with the new hard state.
        let mut after = self.append(&ready.entries, batch);
        after.hard_state = ready.hard_state.or(after.hard_state);
        self.put_state(&after, batch);
    }

    /// Returns the range that the install of `region` clears.
    pub(crate) fn cleared_by(&self, region: &Region) -> Reservation {
        let old = if self.is_initialized() { Some(&self.region) } else { None };
        cleared_by(old, region)
    }

    /// Adds step 3 to `batch`: the old log is cleared, and the raft state of `applying` and the record `raft_base`
    /// are written. Also updates the records in memory.
    fn replace_log(&mut self, applying: &ApplyingState, batch: &mut WriteBatch) {
        let id = self.region_id();
        let snapshot = applying.snapshot.clone().unwrap_or_default();
        assert_eq!(
            applying.region.as_ref().map(Region::region_id),
            Some(id),
            "a snapshot must be of this region"
        );
        let raft_state = applying.raft_state.unwrap_or_default();
        state::clear_raft(batch, id);
        state::put_raft_state(batch, id, &raft_state);
        batch.put(Cf::Local, keys::raft_base(id), base_of(&snapshot).encode_to_vec());
        self.set_snapshot_state(applying, raft_state);
    }

    fn set_snapshot_state(&mut self, applying: &ApplyingState, raft_state: RaftLocalState) {
        let snapshot = applying.snapshot.clone().unwrap_or_default();
        self.raft_state = raft_state;
        self.apply_state = installed_apply_state(&snapshot);
        self.applied_term = snapshot.term();
        self.region = applying.region.clone().unwrap_or_default();
        self.owner = None;
        self.snapshot = SnapshotRequest::default();
    }

    /// Creates the storage of a region whose applying state was found at the start. Executes step 3 if that is not
    /// done yet, and keeps a vote from after the snapshot. The caller continues with step 5.
    pub(crate) fn recover(engines: engine::Engines, applying: &ApplyingState) -> Result<Self> {
        let (Some(region), Some(snapshot)) = (&applying.region, &applying.snapshot) else {
            return Err(Error::corrupt(
                "applying state",
                RegionId::new(0),
                "it has no region or no snapshot",
            ));
        };
        let id = region.region_id();
        let base: Option<RaftTruncatedState> =
            state::load(&*engines.raft, &keys::raft_base(id), "raft base", id)?;
        let saved = state::raft_state(&*engines.raft, id)?;
        let nothing = RaftLocalState::default();
        let apply_state = RaftApplyState::default();
        let mut storage = Self::with(engines, region.clone(), nothing, apply_state, 0);
        // `raft_base` is written in the same batch as the new log, so it shows whether step 3 was done. If so, the
        // peer may have acknowledged further entries since, and replacing the log again would lose them.
        match (base, saved) {
            (Some(base), Some(saved)) if base == base_of(snapshot) => {
                storage.set_snapshot_state(applying, saved);
            }
            (_, saved) => {
                // The peer may have voted since the snapshot was made.
                let mut applying = applying.clone();
                merge_hard_state(&mut applying, saved);
                let mut batch = WriteBatch::new();
                storage.replace_log(&applying, &mut batch);
                storage.engines.raft.write(&batch, Durability::Synced)?;
            }
        }
        Ok(storage)
    }
}

/// Returns the range that an install clears: the old range of the region, if it had data, and the new one.
pub(crate) fn cleared_by(old: Option<&Region>, region: &Region) -> Reservation {
    let Some(old) = old else {
        return Reservation { start: region.start_key.clone(), end: region.end_key.clone() };
    };
    let start = old.start_key.clone().min(region.start_key.clone());
    let is_within = proto::region::ends_within(&old.end_key, &region.end_key);
    let end = if is_within { &region.end_key } else { &old.end_key };
    Reservation { start, end: end.clone() }
}

/// Keeps a term and a vote that are newer than those of the applying state.
fn merge_hard_state(applying: &mut ApplyingState, saved: Option<RaftLocalState>) {
    let saved = saved.and_then(|saved| saved.hard_state).unwrap_or_default();
    if let Some(state) = &mut applying.raft_state {
        let mut hard_state = state.hard_state.unwrap_or_default();
        if saved.term > hard_state.term {
            hard_state.term = saved.term;
            hard_state.vote = saved.vote;
        } else if saved.term == hard_state.term && hard_state.vote == 0 {
            hard_state.vote = saved.vote;
        }
        state.hard_state = Some(hard_state);
    }
}

/// Returns the apply state after the install of a snapshot.
fn installed_apply_state(snapshot: &Snapshot) -> RaftApplyState {
    let data = RaftSnapshotData::decode(snapshot.data.clone()).unwrap_or_default();
    RaftApplyState {
        applied_index: snapshot.index(),
        truncated_state: Some(base_of(snapshot)),
        range_deletes: data.range_deletes,
        range_deleted_at: data.range_deleted_at,
        deleted_ranges: data.deleted_ranges,
    }
}

/// Adds the records of step 6 to a batch that must be synced: the region and its apply state, in place of the
/// applying state.
pub(crate) fn finish_install(applying: &ApplyingState, batch: &mut WriteBatch) {
    let region = applying.region.clone().unwrap_or_default();
    let snapshot = applying.snapshot.clone().unwrap_or_default();
    state::put_region(batch, &region);
    state::put_apply_state(batch, region.region_id(), &installed_apply_state(&snapshot));
    batch.delete(Cf::Local, keys::applying_state(region.region_id()));
}
