//! The store's own keys, all in the column family `local` of one of the two engines.
//!
//! | engine | key | value |
//! |---|---|---|
//! | kv | `01 01` | [`Region`](proto::metapb::Region): the first region, until the scheduler has confirmed it |
//! | kv | `01 02` | [`StoreIdent`](proto::raft_serverpb::StoreIdent): cluster id and store id |
//! | kv | `01 gc-safe-point` | the [safe point](crate::safe_point), which Go TinyKV does not have |
//! | raft | `01 04` | the vote guard: how long a restarted peer must not vote, in microseconds |
//! | raft | `01 store-epoch` | [`StoreEpoch`](proto::metapb::StoreEpoch): tells this directory from its older copies |
//! | raft | `01 02 region 01 index` | [`Entry`](proto::eraftpb::Entry): the log |
//! | raft | `01 02 region 02` | [`RaftLocalState`](proto::raft_serverpb::RaftLocalState): term, vote, and the end of the log |
//! | raft | `01 02 region 04` | [`Region`](proto::metapb::Region): the uninitialized peer that owns this Raft state |
//! | raft | `01 02 region 06` | [`RaftTruncatedState`](proto::raft_serverpb::RaftTruncatedState): the snapshot before the first entry of the log |
//! | kv | `01 02 region 03` | [`RaftApplyState`](proto::raft_serverpb::RaftApplyState): the applied index, and the start of the log |
//! | kv | `01 02 region 05` | [`ApplyingState`](crate::state::ApplyingState): the snapshot that is being installed |
//! | kv | `01 03 region 01` | [`RegionLocalState`](proto::raft_serverpb::RegionLocalState): the region, or its tombstone |
//!
//! Numbers have eight bytes, big-endian, so the keys are in the order of region and index. The keys that end
//! with `04`, `05` or `06` exist only here; Go TinyKV has all the others.

use bytes::Bytes;
use proto::RegionId;

/// The first byte of every local key.
const LOCAL: u8 = 0x01;
/// The second byte of the keys for the log of a region.
const REGION_RAFT: u8 = 0x02;
/// The second byte of the keys for the state of a region.
const REGION_META: u8 = 0x03;

const RAFT_LOG: u8 = 0x01;
const RAFT_STATE: u8 = 0x02;
const APPLY_STATE: u8 = 0x03;
const RAFT_OWNER: u8 = 0x04;
const INSTALL: u8 = 0x05;
const RAFT_BASE: u8 = 0x06;
const REGION_STATE: u8 = 0x01;

/// The first region of a cluster, until the scheduler has confirmed the bootstrap.
pub const PREPARE_BOOTSTRAP: &[u8] = &[LOCAL, 0x01];

/// The ids of the cluster and the store.
pub const STORE_IDENT: &[u8] = &[LOCAL, 0x02];

/// The vote guard: the longest election timeout on which a lease that this store has supported may be based.
pub const VOTE_GUARD: &[u8] = &[LOCAL, 0x04];

/// The [safe point](crate::safe_point) of the store.
pub const SAFE_POINT: &[u8] = b"\x01gc-safe-point";

/// The timestamp and the bounds of a [range delete](crate::range_deletes). This key exists only in log entries.
pub const RANGE_DELETED_AT: &[u8] = b"\x01range-deleted-at";

/// The copy from which lost metadata of the scheduler is rebuilt.
pub const METADATA_COPY: &[u8] = b"\x01records-copy";

/// The epoch of the data directory.
pub const STORE_EPOCH: &[u8] = b"\x01store-epoch";

/// The key that a probe of the disks deletes in both engines. It never has a value.
pub const PROBE: &[u8] = b"\x01probe";

fn region_key(kind: u8, region: RegionId, suffix: u8) -> Vec<u8> {
    let mut key = Vec::with_capacity(19);
    key.extend([LOCAL, kind]);
    key.extend(region.get().to_be_bytes());
    key.push(suffix);
    key
}

/// Returns the key of a log entry.
pub fn raft_log(region: RegionId, index: u64) -> Bytes {
    let mut key = region_key(REGION_RAFT, region, RAFT_LOG);
    key.extend(index.to_be_bytes());
    key.into()
}

/// Returns the key of the raft state: term, vote, and the end of the log.
pub fn raft_state(region: RegionId) -> Bytes {
    region_key(REGION_RAFT, region, RAFT_STATE).into()
}

/// Returns the key of the record that names the uninitialized peer that owns this Raft state.
pub fn raft_owner(region: RegionId) -> Bytes {
    region_key(REGION_RAFT, region, RAFT_OWNER).into()
}

/// Returns the key of the record that names the snapshot before this log.
pub fn raft_base(region: RegionId) -> Bytes {
    region_key(REGION_RAFT, region, RAFT_BASE).into()
}

/// Returns the key of the apply state: the applied index, and the start of the log.
pub fn apply_state(region: RegionId) -> Bytes {
    region_key(REGION_RAFT, region, APPLY_STATE).into()
}

/// Returns the key of the applying state.
pub fn applying_state(region: RegionId) -> Bytes {
    region_key(REGION_RAFT, region, INSTALL).into()
}

/// Returns the key of the region's state, or of its tombstone.
pub fn region_state(region: RegionId) -> Bytes {
    region_key(REGION_META, region, REGION_STATE).into()
}

/// Returns the range of the states of all regions.
pub fn region_states() -> (Bytes, Bytes) {
    (Bytes::from_static(&[LOCAL, REGION_META]), Bytes::from_static(&[LOCAL, REGION_META + 1]))
}

/// Returns the range of the apply states and applying state of all regions.
pub fn region_records() -> (Bytes, Bytes) {
    (Bytes::from_static(&[LOCAL, REGION_RAFT]), Bytes::from_static(&[LOCAL, REGION_META]))
}

/// Returns the range of all keys of a region in the raft engine.
pub fn raft_range(region: RegionId) -> (Bytes, Bytes) {
    (region_key(REGION_RAFT, region, 0).into(), region_key(REGION_RAFT, region, u8::MAX).into())
}

/// Returns the region if the key is that of a region's state.
pub fn region_of_state(key: &[u8]) -> Option<RegionId> {
    let [LOCAL, REGION_META, number @ .., REGION_STATE] = key else { return None };
    Some(RegionId::new(u64::from_be_bytes(number.try_into().ok()?)))
}

/// Returns the region if the key is that of an applying state.
pub fn region_of_install(key: &[u8]) -> Option<RegionId> {
    let [LOCAL, REGION_RAFT, number @ .., INSTALL] = key else { return None };
    Some(RegionId::new(u64::from_be_bytes(number.try_into().ok()?)))
}

/// Returns the index if the key is that of a log entry.
pub fn index_of_entry(key: &[u8]) -> Option<u64> {
    let [LOCAL, REGION_RAFT, numbers @ ..] = key else { return None };
    let (_region, rest) = numbers.split_first_chunk::<8>()?;
    let [RAFT_LOG, index @ ..] = rest else { return None };
    Some(u64::from_be_bytes(index.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGION: RegionId = RegionId::new(0x0102);

    #[test]
    fn keys_match_go_tinykv() {
        let number = [0, 0, 0, 0, 0, 0, 1, 2];
        let with = |head: &[u8], tail: &[u8]| [head, &number, tail].concat();
        assert_eq!(
            raft_log(REGION, 7),
            [with(&[1, 2], &[1]), vec![0, 0, 0, 0, 0, 0, 0, 7]].concat()
        );
        assert_eq!(raft_log(REGION, 7).len(), 19);
        assert_eq!(raft_state(REGION), with(&[1, 2], &[2]));
        assert_eq!(apply_state(REGION), with(&[1, 2], &[3]));
        assert_eq!(region_state(REGION), with(&[1, 3], &[1]));
        assert_eq!((PREPARE_BOOTSTRAP, STORE_IDENT), (&[1, 1][..], &[1, 2][..]));
    }

    #[test]
    fn keys_round_trip_and_fall_into_their_ranges() {
        assert_eq!(region_of_state(&region_state(REGION)), Some(REGION));
        assert_eq!(index_of_entry(&raft_log(REGION, 9)), Some(9));
        assert_eq!(region_of_state(&raft_state(REGION)), None);
        assert_eq!(index_of_entry(&raft_state(REGION)), None);
        for junk in [&b""[..], b"\x01", b"\x01\x03", b"\x01\x03short\x01"] {
            assert_eq!((region_of_state(junk), index_of_entry(junk)), (None, None), "{junk:?}");
        }

        let (start, end) = region_states();
        let state = region_state(RegionId::new(u64::MAX));
        assert!(start <= state && state < end);
        let (start, end) = raft_range(REGION);
        for key in [
            raft_log(REGION, 0),
            raft_log(REGION, u64::MAX),
            raft_state(REGION),
            raft_owner(REGION),
        ] {
            assert!(start <= key && key < end, "{key:?}");
        }
        assert!(end < raft_log(RegionId::new(0x0103), 0));
    }
}
