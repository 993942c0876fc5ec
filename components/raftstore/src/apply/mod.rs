//! The state machine of a region: what committed entries do to the data.
//!
//! An [`Applier`] takes the entries of one region, one after the other. It adds the changes of the data to an
//! [`ApplyContext`], which all regions share whose entries are applied together, and returns everything else as
//! [`Effect`]s. The [apply worker](crate::worker::apply) writes the batch.
//!
//! Applying is deterministic, including rejections, because the result depends only on earlier entries.
//!
//! Invariants:
//!
//! - **In order:** entries come one by one, without a gap.
//! - **Atomic apply:** the applied index is written in the same batch as the changes that it covers. The one exception
//!   is [bulk data](ingest).
//! - **Region state is synced:** a batch that changes the state of a region is synced.
//! - **Write, then respond:** each client of an entry gets its response after the batch is written.
//! - **Fail-stop:** after a failure, the worker applies and writes nothing.

mod compact_log;
mod conf_change;
mod entry;
mod ingest;
mod merge;
mod read;
mod replacement;
mod split;
mod write;

use bytes::Bytes;
use engine::{Engine, WriteBatch};
use prost::Message;
use proto::eraftpb::Entry;
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_cmdpb::{AdminCmdType, RaftCmdRequest};
use proto::raft_serverpb::RaftApplyState;
use proto::{RegionId, StoreId, Timestamp};

pub(crate) use conf_change::changed;
pub(crate) use entry::{HEAD_BYTES_MAX, changes_region, encode_admin, encode_change_peer};
pub(crate) use ingest::ingest_bulk;
pub(crate) use merge::{MERGING, after_merge_step};
#[cfg(any(test, feature = "testing"))]
pub(crate) use read::encode_read;
pub(crate) use write::{encode_write, last_written};

use crate::error::{RegionError, Result};
use crate::message::{AdminResponse, Effect};
use crate::state;

/// The changes of several regions, before they are written.
#[derive(Debug, Default)]
pub(crate) struct ApplyContext {
    /// The changes on disk, which are written together.
    pub(crate) batch: WriteBatch,
    /// The batch changes the state of a region, so it must be synced before anything depends on it.
    pub(crate) must_sync: bool,
    /// The highest [safe point](crate::safe_point) in the entries. It must be written with the batch.
    pub(crate) safe_point: Timestamp,
}

/// The result of one entry, for the clients that wait for it.
#[derive(Debug)]
pub(crate) enum Executed {
    /// The changes are in the batch.
    Written,
    /// The client gets a snapshot, once the batch is written.
    Read,
    /// The region is changed.
    Admin(AdminResponse),
    /// The entry has no effect, on any replica.
    Rejected(RegionError),
}

/// The state machine of one region on one store.
#[derive(Debug)]
pub(crate) struct Applier {
    store: StoreId,
    peer: Peer,
    region: Region,
    state: RaftApplyState,
    /// The term of the last applied entry.
    term: u64,
    /// Effects that [`Applier::take_effects`] has not returned yet.
    effects: Vec<Effect>,
    bytes_written: u64,
    /// The puts into the column family `write` that the worker has not counted yet.
    pub(crate) records_written: u64,
    /// An estimate of the bytes deleted since the last apply result. Each delete is charged the size of the last value.
    pub(crate) bytes_deleted: u64,
    last_value_bytes: usize,
    is_destroyed: bool,
}

impl Applier {
    /// Creates the state machine of `region` for `peer`. `state` says which entries are applied; `term` is the term
    /// of the last of them.
    pub(crate) fn new(peer: Peer, region: Region, state: RaftApplyState, term: u64) -> Self {
        let store = StoreId::new(peer.store_id);
        let effects = Vec::new();
        Applier {
            store,
            peer,
            region,
            state,
            term,
            effects,
            bytes_written: 0,
            records_written: 0,
            bytes_deleted: 0,
            last_value_bytes: 0,
            is_destroyed: false,
        }
    }

    pub(crate) fn region(&self) -> &Region {
        &self.region
    }

    pub(crate) fn region_id(&self) -> RegionId {
        self.region.region_id()
    }

    /// Returns index and term of the last applied entry.
    pub(crate) fn applied(&self) -> (u64, u64) {
        (self.state.applied_index, self.term)
    }

    /// Whether an entry has removed the peer. No more entries may be applied then.
    pub(crate) fn is_destroyed(&self) -> bool {
        self.is_destroyed
    }

    /// Returns the effects and the number of bytes written since the last call.
    pub(crate) fn take_effects(&mut self) -> (Vec<Effect>, u64) {
        (std::mem::take(&mut self.effects), std::mem::take(&mut self.bytes_written))
    }

    /// Executes the next entry. Afterwards its index and its term are the applied ones, even if it was rejected. `kv`
    /// has the tombstones of the store; without it, a split always creates its right part.
    pub(crate) fn apply(
        &mut self,
        entry: &Entry,
        kv: Option<&dyn Engine>,
        context: &mut ApplyContext,
    ) -> Result<Executed> {
        assert!(!self.is_destroyed, "region {} is destroyed", self.region.id);
        let next = self.state.applied_index + 1;
        assert_eq!(entry.index, next, "region {} applies out of order", self.region.id);
        let executed = self.execute(entry, kv, context)?;
        self.state.applied_index = entry.index;
        self.term = entry.term;
        Ok(executed)
    }

    /// Puts the apply state into the batch, unless the peer is destroyed.
    pub(crate) fn save(&self, batch: &mut WriteBatch) {
        let truncated = self.state.truncated_state.unwrap_or_default().index;
        assert!(
            truncated <= self.state.applied_index,
            "entry {truncated} is truncated but not applied"
        );
        if !self.is_destroyed {
            state::put_apply_state(batch, self.region_id(), &self.state);
        }
    }

    fn execute(
        &mut self,
        entry: &Entry,
        kv: Option<&dyn Engine>,
        context: &mut ApplyContext,
    ) -> Result<Executed> {
        let executed = match entry.data.first() {
            // A new leader begins its term with an empty entry.
            None => Ok(Executed::Written),
            Some(_) if self.is_barred_by_merge(entry) => Err(MERGING),
            // A membership change is a protobuf message, so its first byte does not name a kind of command.
            Some(_) if entry.is_conf_change() => self.change_peer(entry, context),
            Some(&entry::WRITE) => self.write(&entry.data, context),
            Some(&entry::ADMIN) => return self.administer(entry.data.slice(1..), kv, context),
            Some(&entry::READ) => self.read(&entry.data),
            Some(_) => Err(malformed()),
        };
        Ok(executed.unwrap_or_else(Executed::Rejected))
    }

    fn administer(
        &mut self,
        command: Bytes,
        kv: Option<&dyn Engine>,
        context: &mut ApplyContext,
    ) -> Result<Executed> {
        let Ok(RaftCmdRequest { header, admin_request: Some(request), .. }) =
            RaftCmdRequest::decode(command)
        else {
            return Ok(Executed::Rejected(malformed()));
        };
        let epoch = header.unwrap_or_default().region_epoch.unwrap_or_default();
        let executed = match AdminCmdType::try_from(request.cmd_type) {
            Ok(AdminCmdType::Split) => match &request.split {
                Some(split) => return self.split(epoch, split, kv, context),
                None => Err(malformed()),
            },
            Ok(AdminCmdType::Merge) => self.merge(epoch, request.merge, context),
            Ok(AdminCmdType::CompactLog) => self.compact_log(request.compact_log.as_ref()),
            // The epoch is checked, so that all hashes of a comparison are of the same region.
            Ok(AdminCmdType::ComputeHash) => self.check_epoch(epoch).map(|()| {
                let index = self.state.applied_index + 1;
                Executed::Admin(AdminResponse::ComputeHash { index })
            }),
            Ok(
                AdminCmdType::ChangePeer
                | AdminCmdType::TransferLeader
                | AdminCmdType::InvalidAdmin,
            )
            | Err(_) => Err(malformed()),
        };
        Ok(executed.unwrap_or_else(Executed::Rejected))
    }

    /// Checks a command on keys: the region must have the same range as when the client sent the command.
    fn check_version(&self, version: u64) -> Result<(), RegionError> {
        if version != self.region.epoch().version {
            util::mark!("a command that met another epoch than it was proposed in");
            return Err(self.epoch_not_match());
        }
        Ok(())
    }

    /// Checks a change of the region: neither range nor peers may have changed since the client sent the command.
    fn check_epoch(&self, epoch: RegionEpoch) -> Result<(), RegionError> {
        if epoch != self.region.epoch() {
            return Err(self.epoch_not_match());
        }
        Ok(())
    }

    fn epoch_not_match(&self) -> RegionError {
        RegionError::EpochNotMatch { regions: vec![self.region.clone()] }
    }
}

/// Rejects a key that is not in the region, or longer than any engine accepts. The leader checks the keys of a
/// command before it proposes the command, and every replica checks them again before it applies the entry.
pub(crate) fn check_key(region: &Region, key: &[u8]) -> Result<(), RegionError> {
    if key.len() > engine::MAX_KEY_BYTES {
        return Err(RegionError::Rejected(KEY_TOO_LONG));
    }
    if !region.contains(key) {
        return Err(RegionError::key_not_in_region(key, region));
    }
    Ok(())
}

const KEY_TOO_LONG: &str = "a key is longer than the engine accepts";

/// The error for an entry that is not a command. Such an entry has no effect on any replica.
fn malformed() -> RegionError {
    util::mark!("an entry that does not parse");
    RegionError::Rejected("the command does not parse")
}
