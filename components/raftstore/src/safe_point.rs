//! The GC safe point of a store. Versions that a read below it needs may be deleted.
//!
//! A safe point holds for the whole cluster, so a store keeps only the highest one that it has seen in any region.
//! Splits and merges do not affect it.
//!
//! Invariant: a store's safe point, on disk and in its [`Router`](crate::Router), is at least the safe point under
//! which its data was garbage-collected. Data reaches a store in two ways:
//!
//! ```text
//!   log entry   safe point, deletes    the apply worker writes both in one batch
//!   snapshot    safe point, files      the apply worker writes the safe point with the applying state
//! ```
//!
//! So a store that cannot reach the scheduler still rejects the reads that it would serve wrongly.

use engine::{Cf, Engine, WriteBatch};
use prost::Message as _;
use proto::Timestamp;
use proto::eraftpb::Snapshot;
use proto::raft_serverpb::RaftSnapshotData;

use crate::error::Result;
use crate::{keys, state};

/// Adds a safe point to a batch. In a [`Command::Write`](crate::Command::Write), it raises the safe point of each store
/// that applies the command.
pub fn put(batch: &mut WriteBatch, safe_point: Timestamp) {
    batch.put(Cf::Local, keys::SAFE_POINT, safe_point.get().to_be_bytes().to_vec());
}

/// Returns the safe point in a record of the column family `local`, if it is one.
pub(crate) fn parse(key: &[u8], value: &[u8]) -> Option<Timestamp> {
    let bytes = value.try_into().ok()?;
    (key == keys::SAFE_POINT).then_some(u64::from_be_bytes(bytes).into())
}

/// Returns the safe point of the store that has built a snapshot.
pub(crate) fn of_snapshot(snapshot: &Snapshot) -> Timestamp {
    RaftSnapshotData::decode(snapshot.data.clone()).map_or(0, |data| data.safe_point).into()
}

/// Adds a safe point to the next batch for `kv`, unless another region has brought a higher one.
pub(crate) fn raise(kv: &dyn Engine, batch: &mut WriteBatch, safe_point: Timestamp) -> Result<()> {
    if !safe_point.is_zero() && safe_point > state::safe_point(kv)? {
        put(batch, safe_point);
    }
    Ok(())
}
