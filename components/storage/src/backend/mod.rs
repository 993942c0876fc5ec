//! The interface between the commands and the storage backends.
//!
//! A command gets a [`Reader`], computes, and returns [`Changes`]. The storage writes them to an
//! engine, or to the log of a Raft group. Both calls are asynchronous, and both can fail with the
//! error of a region.
//!
//! # The contract
//!
//! - **A reader does not change.** It shows everything that was acknowledged before the call to
//!   [`Storage::snapshot`], and no later write.
//! - **Changes are atomic.** When a write is acknowledged, all later readers see all of it.
//! - **A write contains the term and epoch of its snapshot** ([`Changes::term_epoch`]). A storage with leaders
//!   rejects changes that were computed in another term, because another leader may have executed
//!   other commands in the meantime.
//! - **The latches are held longer than the caller waits.** If a client disconnects, the future of
//!   its write is dropped, but the write may already be in flight to other stores. If the latches
//!   were released immediately, the next command could read a state without this write, and make a
//!   decision that contradicts it. Therefore [`Changes::latches`] contains the latches, and the
//!   storage drops them when the outcome of the write is known.
//! - **A failed write says whether it may have happened.** All region errors except
//!   [`RegionError::StaleCommand`] mean that nothing was written. This one means that the outcome
//!   is unknown.
//!
//! `tests/contract.rs` tests this contract on every implementation.
//!
//! [`RegionError::StaleCommand`]: crate::RegionError::StaleCommand

pub(crate) mod region_reader;
pub(crate) mod replicated;
mod safe_point;
pub(crate) mod sampler;
pub(crate) mod standalone;

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, Cursor, KeyRange, Op, WriteBatch};
use proto::RegionId;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::metapb::RegionEpoch;
use raftstore::range_deletes::RangeDeletes;

use crate::error::Result;
use crate::pipeline::latches::LatchGuard;

/// The result of an asynchronous call.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// Stores the data.
pub trait Storage: Send + Sync {
    /// Returns a snapshot of the region in `context`.
    fn snapshot<'a>(&'a self, context: &'a Context) -> Pending<'a, Arc<dyn Reader>>;

    /// Writes `changes` atomically. They are not empty, and contain only puts and deletes in data
    /// column families.
    fn write<'a>(&'a self, context: &'a Context, changes: Changes) -> Pending<'a, ()>;

    /// Returns whether this store still leads a region as it did for a snapshot with this term and epoch. It wakes no region.
    fn still_leads(&self, _region: RegionId, _stamp: TermEpoch) -> bool {
        true
    }

    /// Returns the column family for a raw request that names `named`, or `None` if the call has no access.
    fn raw_cf(&self, named: Cf) -> Option<Cf>;

    /// Returns the safe point. Versions that only older snapshots see may be deleted.
    fn safe_point(&self) -> Timestamp;

    /// Raises the safe point, which never decreases, and returns the new one. Other replicas learn
    /// it from [`Changes::safe_point`].
    fn raise_safe_point(&self, safe_point: Timestamp) -> Pending<'_, Timestamp>;
}

/// Returns the earlier of two ends, each of which may be empty for "no end". A range latch must end with its region,
/// or it would block the writers of other regions.
pub(crate) fn earlier_end(end: Bytes, other: Bytes) -> Bytes {
    if proto::region::ends_within(&end, &other) { end } else { other }
}

/// A snapshot of the data.
pub trait Reader: Send + Sync {
    /// Returns the term and the epoch of the snapshot.
    fn term_epoch(&self) -> TermEpoch;

    /// Returns the range deletes of the region; none for a storage without regions.
    fn range_deletes(&self) -> Result<RangeDeletes> {
        Ok(RangeDeletes::default())
    }

    /// Returns the boundary before which the region ends. Empty means no end.
    fn end(&self) -> Bytes {
        Bytes::new()
    }

    /// Fails if a key is outside the region. Regions contain raw keys as they are, and the keys of
    /// transactions in encoded form without a timestamp.
    fn check(&self, region_key: &[u8]) -> Result<()>;

    /// Returns the value of `key` in this snapshot.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>>;

    /// Returns what [`Reader::get`] returns for each of `keys`. This can be faster than single
    /// reads.
    fn get_many(&self, cf: Cf, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        keys.iter().map(|key| self.get(cf, key)).collect()
    }

    /// Returns a cursor over the keys of `range` that are in the region. Locks are ordered by user
    /// key, values and writes by encoded key.
    fn cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>>;

    /// Like [`cursor`](Self::cursor), for a long read that should not displace other data from the block cache.
    fn uncached_cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>> {
        self.cursor(cf, range)
    }
}

/// The term and the epoch of the region in which a snapshot was taken.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TermEpoch {
    /// The term of the leader that served the snapshot. It is zero for a storage without terms, and
    /// for changes that do not depend on a snapshot.
    pub term: u64,
    /// The epoch of the region in the snapshot.
    pub epoch: RegionEpoch,
}

impl TermEpoch {
    /// The term and epoch of changes that do not depend on a snapshot.
    pub const NONE: TermEpoch =
        TermEpoch { term: 0, epoch: RegionEpoch { conf_ver: 0, version: 0 } };

    /// Whether both have the same leader and the same range. The peers may differ.
    pub(crate) fn has_same_writer(self, other: TermEpoch) -> bool {
        self.term == other.term && self.epoch.version == other.epoch.version
    }
}

/// The changes that a command writes.
#[derive(Debug)]
pub struct Changes {
    /// The term and epoch of the snapshot from which they were computed.
    pub term_epoch: TermEpoch,
    /// The puts and deletes.
    pub batch: WriteBatch,
    /// Held until the outcome of the write is known.
    pub latches: Option<LatchGuard>,
    /// Set if the batch deletes versions. A replica that applies it must reject reads below this timestamp.
    pub safe_point: Option<Timestamp>,
    /// The timestamp of a transactional range delete, which the region remembers for backups.
    pub range_deleted_at: Option<Timestamp>,
}

impl Changes {
    /// Creates changes that were computed from the snapshot with this term and epoch.
    pub fn new(term_epoch: TermEpoch, batch: WriteBatch, latches: Option<LatchGuard>) -> Self {
        Changes { term_epoch, batch, latches, safe_point: None, range_deleted_at: None }
    }

    /// Creates changes that do not depend on a snapshot, and need no latches.
    pub fn blind(batch: WriteBatch) -> Self {
        Changes::new(TermEpoch::NONE, batch, None)
    }

    /// Asserts the preconditions of [`Storage::write`].
    pub(crate) fn assert_sound(&self) {
        assert!(!self.batch.is_empty(), "a write must not be empty");
        for op in self.batch.ops() {
            match op {
                Op::Put { cf, .. } | Op::Delete { cf, .. } | Op::DeleteRange { cf, .. } => {
                    assert!(Cf::DATA.contains(cf), "a command writes only data column families");
                }
            }
        }
    }
}
