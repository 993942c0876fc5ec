//! The records of a store about its regions: reading, checking and writing them.
//!
//! To change a record, the store changes a copy, writes the copy, and uses it only after the write. So the
//! state in memory is never ahead of the disk.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::{Cf, Durability, Engine, WriteBatch};
use prost::Message;
use proto::RegionId;
use proto::Timestamp;
use proto::eraftpb::{HardState, Snapshot};
use proto::metapb::{Region, RegionEpoch, StoreEpoch};
use proto::raft_serverpb::{
    PeerState, RaftApplyState, RaftLocalState, RaftTruncatedState, RegionLocalState, StoreIdent,
};
use proto::tinykvext::RecordsCopy;

use crate::error::{Error, Result};
use crate::keys;

/// The index at which the log of a new region begins. A peer that a message creates begins at zero, so it
/// needs a snapshot and gets the region's initial data.
pub const INITIAL_INDEX: u64 = 5;

/// The term of [`INITIAL_INDEX`].
pub const INITIAL_TERM: u64 = 5;

/// The record of a snapshot that is being installed.
///
/// The snapshot is accepted as soon as the applying state is on disk, whatever the raft engine contains. The last
/// step of the install removes the applying state. A start that finds the applying state continues the install.
#[derive(Clone, PartialEq, Message)]
pub struct ApplyingState {
    /// The state that the raft engine must have before the data is replaced.
    #[prost(message, optional, tag = "1")]
    pub raft_state: Option<RaftLocalState>,
    /// The snapshot. Its files are in the directory of snapshots.
    #[prost(message, optional, tag = "2")]
    pub snapshot: Option<Snapshot>,
    /// The region of the snapshot.
    #[prost(message, optional, tag = "3")]
    pub region: Option<Region>,
    /// The start of the range that the store clears first.
    #[prost(bytes = "bytes", tag = "4")]
    pub clear_start: bytes::Bytes,
    /// The end of this range; empty for infinity.
    #[prost(bytes = "bytes", tag = "5")]
    pub clear_end: bytes::Bytes,
    /// Whether the install has failed because of the files. [`crate::recover`] does not wait for such a snapshot.
    #[prost(bool, tag = "6")]
    pub is_corrupt: bool,
}

/// Reads a record, if it exists.
pub(crate) fn load<M: Message + Default>(
    engine: &dyn Engine,
    key: &[u8],
    record: &'static str,
    region: RegionId,
) -> Result<Option<M>> {
    let Some(bytes) = engine.get(Cf::Local, key)? else { return Ok(None) };
    match M::decode(bytes) {
        Ok(message) => Ok(Some(message)),
        Err(error) => Err(Error::corrupt(record, region, error.to_string())),
    }
}

/// Returns the ids of the cluster and the store.
pub fn store_ident(kv: &dyn Engine) -> Result<Option<StoreIdent>> {
    load(kv, keys::STORE_IDENT, "store ident", RegionId::INVALID)
}

/// Returns the store's copy of the scheduler's metadata.
pub fn metadata_copy(kv: &dyn Engine) -> Result<Option<RecordsCopy>> {
    load(kv, keys::METADATA_COPY, "copy of the scheduler's metadata", RegionId::INVALID)
}

/// Returns the epoch of the data directory.
pub fn store_epoch(raft: &dyn Engine) -> Result<StoreEpoch> {
    let saved = load(raft, keys::STORE_EPOCH, "epoch", RegionId::INVALID)?;
    Ok(saved.unwrap_or(StoreEpoch { previous: 0, current: 1 }))
}

/// Writes the epoch of the data directory, and syncs it.
pub fn save_store_epoch(raft: &dyn Engine, epoch: StoreEpoch) -> Result<()> {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Local, keys::STORE_EPOCH, epoch.encode_to_vec());
    Ok(raft.write(&batch, Durability::Synced)?)
}

/// Returns the [safe point](crate::safe_point) on disk; zero on a new disk.
pub fn safe_point(kv: &dyn Engine) -> Result<Timestamp> {
    let Some(bytes) = kv.get(Cf::Local, keys::SAFE_POINT)? else { return Ok(Timestamp::ZERO) };
    let safe_point = crate::safe_point::parse(keys::SAFE_POINT, &bytes);
    safe_point.ok_or_else(|| Error::corrupt("safe point", RegionId::new(0), "it is not a number"))
}

/// Returns the [vote guard](keys::VOTE_GUARD); zero on a new disk.
pub(crate) fn vote_guard(raft: &dyn Engine) -> Result<Duration> {
    let Some(bytes) = raft.get(Cf::Local, keys::VOTE_GUARD)? else { return Ok(Duration::ZERO) };
    let micros = <[u8; 8]>::try_from(&bytes[..]).map(u64::from_be_bytes);
    let corrupt = |_| Error::corrupt("vote guard", RegionId::new(0), "it is not a number");
    micros.map(Duration::from_micros).map_err(corrupt)
}

/// Writes the [vote guard](keys::VOTE_GUARD).
pub(crate) fn put_vote_guard(batch: &mut WriteBatch, duration: Duration) {
    let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    batch.put(Cf::Local, keys::VOTE_GUARD, micros.to_be_bytes().to_vec());
}

/// Returns the state of a region.
pub fn region_state(kv: &dyn Engine, region: RegionId) -> Result<Option<RegionLocalState>> {
    load(kv, &keys::region_state(region), "region state", region)
}

/// Returns the applied index of a region, and the start of its log.
pub fn apply_state(kv: &dyn Engine, region: RegionId) -> Result<Option<RaftApplyState>> {
    load(kv, &keys::apply_state(region), "apply state", region)
}

/// Returns the term and the vote of a region's peer, and the end of its log.
pub fn raft_state(raft: &dyn Engine, region: RegionId) -> Result<Option<RaftLocalState>> {
    load(raft, &keys::raft_state(region), "raft state", region)
}

/// Returns the states of all regions, in the order of their ids.
pub fn region_states(kv: &dyn Engine) -> Result<Vec<(RegionId, RegionLocalState)>> {
    let (start, end) = keys::region_states();
    let snapshot = kv.snapshot()?;
    let mut cursor = snapshot.cursor(Cf::Local, engine::KeyRange::new(&start, &end))?;
    let mut states = Vec::new();
    let mut is_valid = cursor.seek_to_first()?;
    while is_valid {
        if let Some(region) = keys::region_of_state(cursor.key()) {
            let state = RegionLocalState::decode(cursor.value())
                .map_err(|error| Error::corrupt("region state", region, error.to_string()))?;
            states.push((region, state));
        }
        is_valid = cursor.next()?;
    }
    Ok(states)
}

/// Returns the regions that have data in the engine, in key order.
pub fn live_regions(kv: &dyn Engine) -> Result<Vec<Region>> {
    let states = region_states(kv)?.into_iter().filter(|(_, state)| !is_tombstone(state));
    let mut regions: Vec<_> = states.map(|(_, state)| region_of(&state)).collect();
    // An install begins again at the next start, so the old data of its region is dead.
    let installing = applying_states(kv)?;
    regions.retain(|region| {
        !region.is_uninitialized() && !installing.contains_key(&region.region_id())
    });
    regions.sort_by(|left, right| left.start_key.cmp(&right.start_key));
    Ok(regions)
}

/// Writes the state of an existing region.
pub(crate) fn put_region(batch: &mut WriteBatch, region: &Region) {
    let state = RegionLocalState { state: PeerState::Normal.into(), region: Some(region.clone()) };
    batch.put(Cf::Local, keys::region_state(region.region_id()), state.encode_to_vec());
}

/// Writes a tombstone: this store's peer of the region is removed forever. `region` is the last known state
/// of the region, and contains the removed peer.
pub(crate) fn put_tombstone(batch: &mut WriteBatch, region: &Region) {
    let state =
        RegionLocalState { state: PeerState::Tombstone.into(), region: Some(region.clone()) };
    batch.put(Cf::Local, keys::region_state(region.region_id()), state.encode_to_vec());
}

/// Returns the batch that writes the tombstone of a peer, and deletes its data. The log is deleted afterwards, by the
/// next start at the latest.
pub(crate) fn removal(kv: &dyn Engine, id: RegionId, tombstone: &Region) -> Result<WriteBatch> {
    assert!(!tombstone.peers.is_empty(), "a tombstone contains the removed peer");
    let mut batch = WriteBatch::new();
    let mut tombstone = tombstone.clone();
    // The record on disk has the present range and version of the peer, which a split or a merge may just have changed.
    if let Some(found) = region_state(kv, id)? {
        let covered = region_of(&found);
        if let Some(epoch) = &mut tombstone.region_epoch {
            epoch.version = epoch.version.max(covered.epoch().version);
        }
        if !is_tombstone(&found) && !covered.is_uninitialized() {
            clear_data(&mut batch, &covered.start_key, &covered.end_key);
        }
    }
    // A corrupt snapshot may be installed in part.
    if let Some(applying) = applying_state(kv, id)? {
        clear_data(&mut batch, &applying.clear_start, &applying.clear_end);
        batch.delete(Cf::Local, keys::applying_state(id));
    }
    put_tombstone(&mut batch, &tombstone);
    batch.delete(Cf::Local, keys::apply_state(id));
    Ok(batch)
}

/// Writes the applied index of a region, and the start of its log.
pub(crate) fn put_apply_state(batch: &mut WriteBatch, region: RegionId, state: &RaftApplyState) {
    batch.put(Cf::Local, keys::apply_state(region), state.encode_to_vec());
}

/// Writes the term and the vote of a region's peer, and the end of its log.
pub(crate) fn put_raft_state(batch: &mut WriteBatch, region: RegionId, state: &RaftLocalState) {
    batch.put(Cf::Local, keys::raft_state(region), state.encode_to_vec());
}

/// Deletes all records of a region from the raft engine.
pub(crate) fn clear_raft(batch: &mut WriteBatch, region: RegionId) {
    let (start, end) = keys::raft_range(region);
    batch.delete_range(Cf::Local, start, end);
}

/// Deletes all data in a range of keys.
pub(crate) fn clear_data(batch: &mut WriteBatch, start: &bytes::Bytes, end: &bytes::Bytes) {
    for cf in Cf::DATA {
        batch.delete_range(cf, start.clone(), end.clone());
    }
}

/// The apply state of a region that was created by the bootstrap or by a split.
pub(crate) fn initial_apply_state() -> RaftApplyState {
    RaftApplyState {
        applied_index: INITIAL_INDEX,
        truncated_state: Some(RaftTruncatedState { index: INITIAL_INDEX, term: INITIAL_TERM }),
        ..RaftApplyState::default()
    }
}

/// The raft state of such a region.
pub(crate) fn initial_raft_state() -> RaftLocalState {
    RaftLocalState {
        hard_state: Some(HardState::new(INITIAL_TERM, 0, INITIAL_INDEX)),
        last_index: INITIAL_INDEX,
        last_term: INITIAL_TERM,
    }
}

/// Whether the record is a tombstone.
pub(crate) fn is_tombstone(state: &RegionLocalState) -> bool {
    state.state == i32::from(PeerState::Tombstone)
}

/// Returns the region of a record, or an empty region if the record has none.
pub(crate) fn region_of(state: &RegionLocalState) -> Region {
    state.region.clone().unwrap_or_default()
}

/// Returns the region as a tombstone records it. `ended_by` is the epoch in which the peer was removed, if
/// that is known. If this epoch is newer than the one that the peer knew, the present members are unknown.
/// Then the tombstone contains only the removed peer, so that no present member is mistaken for a removed one.
pub(crate) fn tombstone_region(
    region: &Region,
    peer: proto::metapb::Peer,
    ended_by: RegionEpoch,
) -> Region {
    let known = region.epoch();
    let epoch = RegionEpoch {
        conf_ver: known.conf_ver.max(ended_by.conf_ver),
        version: known.version.max(ended_by.version),
    };
    let mut region = region.clone();
    region.region_epoch = Some(epoch);
    if known.conf_ver < epoch.conf_ver {
        region.peers.clear();
        region.learners.clear();
        region.replacement = None;
    }
    if region.peer_on_store(peer.on_store()).is_none() {
        region.peers.push(peer);
    }
    region
}

/// Whether a tombstone contains the members of the region. A region always keeps a member, so there is
/// another peer beside the removed one.
pub(crate) fn knows_members(tombstone: &Region) -> bool {
    tombstone.peers.len() > 1
}

/// Returns the snapshot that is being installed for a region.
pub fn applying_state(kv: &dyn Engine, region: RegionId) -> Result<Option<ApplyingState>> {
    load(kv, &keys::applying_state(region), "applying state", region)
}

/// Returns all snapshots that are being installed.
pub fn applying_states(kv: &dyn Engine) -> Result<BTreeMap<RegionId, ApplyingState>> {
    let (start, end) = keys::region_records();
    let snapshot = kv.snapshot()?;
    let mut cursor = snapshot.cursor(Cf::Local, engine::KeyRange::new(&start, &end))?;
    let mut applying_states = BTreeMap::new();
    let mut is_valid = cursor.seek_to_first()?;
    while is_valid {
        if let Some(region) = keys::region_of_install(cursor.key()) {
            let applying = ApplyingState::decode(cursor.value())
                .map_err(|error| Error::corrupt("applying state", region, error.to_string()))?;
            applying_states.insert(region, applying);
        }
        is_valid = cursor.next()?;
    }
    Ok(applying_states)
}
