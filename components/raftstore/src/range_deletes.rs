//! What a region remembers about deleted ranges of transactional keys.
//!
//! A range delete leaves no record for each key, and it also removes old versions. A backup would miss both, so it
//! compares the number of range deletes before and after it runs, and their last timestamp with its own. Both are part
//! of the apply state.

use engine::{Cf, WriteBatch};
use prost::Message as _;
use proto::raft_serverpb::RaftApplyState;

use crate::{RegionSnapshot, keys};

/// The range deletes of a region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeDeletes {
    /// Their number.
    pub count: u64,
    /// The timestamp of the last one, or zero.
    pub last_ts: u64,
}

/// Returns the range deletes of a region, or `None` if its apply state is missing or corrupt.
pub fn of_region(view: &RegionSnapshot) -> engine::Result<Option<RangeDeletes>> {
    let bytes = view.snapshot.get(Cf::Local, &keys::apply_state(view.region.region_id()))?;
    let state = bytes.and_then(|bytes| RaftApplyState::decode(bytes).ok());
    Ok(state.map(|it| RangeDeletes { count: it.range_deletes, last_ts: it.range_deleted_at }))
}

/// Adds the timestamp of a range delete to the batch of a [`Command::Write`](crate::Command::Write).
pub fn put_ts(batch: &mut WriteBatch, ts: u64) {
    batch.put(Cf::Local, keys::RANGE_DELETED_AT, ts.to_be_bytes().to_vec());
}

/// Returns the timestamp in a record of the column family `local`, if it is one.
pub(crate) fn parse_ts(key: &[u8], value: &[u8]) -> Option<u64> {
    let bytes = value.try_into().ok()?;
    (key == keys::RANGE_DELETED_AT).then_some(u64::from_be_bytes(bytes))
}
