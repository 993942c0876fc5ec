//! What a region remembers about deleted ranges of transactional keys.
//!
//! A range delete leaves no record for each key, and it also removes old versions. A backup would miss both, so it
//! compares the number of range deletes before and after it runs, and their last timestamp with its own. Both are part
//! of the apply state.
//!
//! A watch also needs to know *where* they were. The apply state is written with every batch, so it has room for only a
//! few ranges. They may cover too much, and never too little.

use bytes::Bytes;
use codec::varint;
use engine::{Cf, KeyRange, Op, WriteBatch};
use prost::Message as _;
use proto::Timestamp;
use proto::raft_serverpb::{DeletedRange, DeletedRanges, RaftApplyState};
use proto::region::is_before_end;

use crate::{RegionSnapshot, keys};

/// Maximum number of ranges. Beyond it, the closest ones are joined.
const RANGES_MAX: usize = 16;

/// Only this many bytes of a key are recorded.
const PREFIX_BYTES: usize = 128;
const LAST_PREFIX: &[u8] = &[u8::MAX; PREFIX_BYTES];

/// The range deletes of a region.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeDeletes {
    /// Their number.
    pub count: u64,
    /// The timestamp of the last one, or zero.
    pub last_ts: u64,
    places: DeletedRanges,
}

impl RangeDeletes {
    /// Returns the timestamp of the last one that may have deleted a key in a range of encoded keys, or zero.
    pub fn last_in(&self, range: KeyRange<'_>) -> u64 {
        let overlaps = |it: &&DeletedRange| {
            prefix(range.start) <= it.last && is_before_end(&it.first, range.end)
        };
        let overlapping = self.places.ranges.iter().filter(overlaps);
        overlapping.map(|it| it.deleted_at).fold(self.places.floor, u64::max)
    }

    fn of(state: &RaftApplyState) -> Self {
        RangeDeletes {
            count: state.range_deletes,
            last_ts: state.range_deleted_at,
            places: places(state),
        }
    }
}

/// Returns the range deletes of a region, or `None` if its apply state is missing or corrupt.
pub fn of_region(view: &RegionSnapshot) -> engine::Result<Option<RangeDeletes>> {
    let bytes = view.snapshot.get(Cf::Local, &keys::apply_state(view.region.region_id()))?;
    let state = bytes.and_then(|bytes| RaftApplyState::decode(bytes).ok());
    Ok(state.as_ref().map(RangeDeletes::of))
}

fn prefix(key: &[u8]) -> &[u8] {
    &key[..key.len().min(PREFIX_BYTES)]
}

fn places(state: &RaftApplyState) -> DeletedRanges {
    let anywhere = DeletedRanges { floor: state.range_deleted_at, ranges: Vec::new() };
    state.deleted_ranges.clone().unwrap_or(anywhere)
}

fn range(first: &[u8], last: &[u8], deleted_at: u64) -> DeletedRange {
    let first = Bytes::copy_from_slice(prefix(first));
    let last = Bytes::copy_from_slice(prefix(last));
    DeletedRange { first, last, deleted_at }
}

/// Records the place and the time of a range delete.
pub(crate) fn record(state: &mut RaftApplyState, range: &DeletedRange) {
    add(state, DeletedRanges { floor: 0, ranges: vec![range.clone()] });
    state.range_deleted_at = state.range_deleted_at.max(range.deleted_at);
}

/// Adds the range deletes of a region that is merged into this one.
pub(crate) fn merge(state: &mut RaftApplyState, source: &RaftApplyState) {
    add(state, places(source));
    state.range_deletes += source.range_deletes;
    state.range_deleted_at = state.range_deleted_at.max(source.range_deleted_at);
}

/// Forgets where the deletes up to the safe point were. No watch can be that far behind.
pub(crate) fn forget_until(state: &mut RaftApplyState, safe_point: Timestamp) {
    let Some(DeletedRanges { floor, ranges }) = &mut state.deleted_ranges else { return };
    let old = ranges.extract_if(.., |it| it.deleted_at <= safe_point.get());
    *floor = old.map(|it| it.deleted_at).fold(*floor, u64::max);
}

fn add(state: &mut RaftApplyState, more: DeletedRanges) {
    let DeletedRanges { floor, mut ranges } = places(state);
    ranges.extend(more.ranges);
    ranges.sort_by(|left, right| left.first.cmp(&right.first));
    while ranges.len() > RANGES_MAX {
        let closest =
            (1..ranges.len()).max_by_key(|&index| closeness(&ranges[index - 1], &ranges[index]));
        let closest = closest.expect("there are several ranges");
        let right = ranges.remove(closest);
        let left = &mut ranges[closest - 1];
        left.last = right.last.max(left.last.clone());
        left.deleted_at = right.deleted_at.max(left.deleted_at);
    }
    state.deleted_ranges = Some(DeletedRanges { floor: floor.max(more.floor), ranges });
}

/// Returns the length of the prefix that all keys between two neighbours share.
fn closeness(left: &DeletedRange, right: &DeletedRange) -> usize {
    if right.first <= left.last {
        return usize::MAX;
    }
    left.last.iter().zip(&right.first).take_while(|(left, right)| left == right).count()
}

/// Adds the timestamp and the bounds of a range delete to its batch, for a [`Command::Write`](crate::Command::Write). A
/// replica could not derive the bounds, because the entry may contain other writes too.
pub fn put_ts(batch: &mut WriteBatch, ts: u64) {
    let keys = batch.ops().iter().flat_map(|op| match op {
        Op::Put { .. } => vec![],
        Op::Delete { key, .. } => vec![prefix(key)],
        Op::DeleteRange { start, end, .. } if end.is_empty() => vec![prefix(start), LAST_PREFIX],
        Op::DeleteRange { start, end, .. } => vec![prefix(start), prefix(end)],
    });
    let mut value = ts.to_be_bytes().to_vec();
    for bound in [keys.clone().min(), keys.max()] {
        varint::encode_compact(&mut value, bound.unwrap_or_default());
    }
    batch.put(Cf::Local, keys::RANGE_DELETED_AT, value);
}

/// Returns the range delete in a record of the column family `local`, if it is one.
pub(crate) fn parse(key: &[u8], value: &[u8]) -> Option<DeletedRange> {
    let (ts, mut bounds) = value.split_first_chunk().filter(|_| key == keys::RANGE_DELETED_AT)?;
    // A record without bounds covers all keys.
    let first = varint::decode_compact(&mut bounds).unwrap_or_default();
    let last = varint::decode_compact(&mut bounds).unwrap_or(LAST_PREFIX);
    Some(range(first, last, u64::from_be_bytes(*ts)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn trimmed_queues_do_not_cover_the_keys_between_them() {
        let mut state = RaftApplyState { range_deleted_at: 5, ..RaftApplyState::default() };
        for ts in 100..200 {
            for queue in ["a", "queue"] {
                let key = format!("{queue}/{ts}");
                record(&mut state, &range(key.as_bytes(), key.as_bytes(), ts));
            }
        }
        assert_eq!(places(&state).ranges.len(), RANGES_MAX);
        assert_eq!(RangeDeletes::of(&state).last_in(KeyRange::new(b"config/", b"config0")), 5);
    }

    proptest! {
        #[test]
        fn no_delete_is_forgotten(
            shared in PREFIX_BYTES - 2..=PREFIX_BYTES,
            deletes in prop::collection::vec((any::<[u16; 3]>(), 1..100_u64, any::<bool>()), 0..60),
            safe_point in 0..30_u64,
        ) {
            let sorted = |mut numbers: [u16; 3]| {
                numbers.sort_unstable();
                numbers.map(|number| [vec![7; shared], number.to_be_bytes().to_vec()].concat())
            };
            let mut state = RaftApplyState::default();
            let mut source = RaftApplyState::default();
            for &(keys, ts, is_source) in &deletes {
                let [first, _, last] = sorted(keys);
                record(if is_source { &mut source } else { &mut state }, &range(&first, &last, ts));
            }
            forget_until(&mut source, safe_point.into());
            merge(&mut state, &source);
            for &(keys, ts, _) in &deletes {
                for key in sorted(keys) {
                    let end = [&key[..], &[0]].concat();
                    prop_assert!(RangeDeletes::of(&state).last_in(KeyRange::new(&key, &end)) >= ts);
                }
            }
        }
    }
}
