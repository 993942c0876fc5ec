//! The size of a region, and the key at which to split it.
//!
//! The size includes all data column families; their keys have one common order. The check first estimates the size
//! from the files of the range and from the recently written bytes. It scans the keys only if the estimate
//! is near the limit, or so small that the region may be merged.
//!
//! The split key is an encoded user key without a timestamp, so that all versions of a key stay together, and so
//! that TinySQL can decode it. But no encoded key divides raw keys of text that share eight bytes. Two splits first
//! fence such keys off from all transactional data. Only the region between the fences is split at raw keys:
//!
//! ```text
//!   other keys  |  user0000001 .. user0000499  |  user0000500 .. user0000999  |  other keys
//!          1. encoded                       3. raw                       2. encoded
//! ```

use bytes::Bytes;
use codec::boundary;
use engine::{Cf, Cursor, Engine, KeyRange};
use proto::metapb::Region;
use util::progress::ProgressTracker;

use crate::error::Result;

/// The limits in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Size at which a region is split.
    pub max: u64,
    /// Approximate size of the left part.
    pub split: u64,
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitCheckResult {
    /// The size. If the region is too large, its size may be greater.
    pub size: u64,
    /// The split key, if the region is too large.
    pub split_key: Option<Bytes>,
}

/// Checks whether `region` is too large. `written` is the approximate number of written bytes that may not be
/// in files yet.
pub fn check(
    kv: &dyn Engine,
    region: &Region,
    written: u64,
    limits: Limits,
    progress: &ProgressTracker,
) -> Result<SplitCheckResult> {
    let range = KeyRange::new(&region.start_key, &region.end_key);
    let mut estimate = written;
    for cf in Cf::DATA {
        estimate += kv.approximate_size(cf, range)?;
    }
    // The engine does not know to which range a blob file belongs, so all of them may be in this one.
    let blobs = kv.statistics().map_or(0, |found| found.blob_bytes);
    // Files may be compressed, so an estimate of half the limit counts as near.
    let may_need_split = estimate + blobs >= limits.max / 2;
    let may_be_merged = estimate < limits.max / 8;
    if !may_need_split && !may_be_merged {
        return Ok(SplitCheckResult { size: estimate, split_key: None });
    }
    let snapshot = kv.snapshot()?;
    let mut cursors = Vec::new();
    for cf in Cf::DATA {
        let mut cursor = snapshot.uncached_cursor(cf, range)?;
        cursor.seek_to_first()?;
        cursors.push((cf, cursor));
    }
    count(&mut cursors, region, limits, progress)
}

/// Adds up keys and values, in order, until the limit is reached.
fn count(
    cursors: &mut [(Cf, Box<dyn Cursor + '_>)],
    region: &Region,
    limits: Limits,
    progress: &ProgressTracker,
) -> Result<SplitCheckResult> {
    let mut found = SplitCheckResult { size: 0, split_key: None };
    let mut last_transactional = Vec::new();
    // The first encoded key after a raw key in the middle. It is the best split key if few bytes are in between.
    let mut preferred: Option<Vec<u8>> = None;
    loop {
        // The cursor with the smallest key is next, so that all column families are read in one common order.
        let valid = cursors.iter_mut().filter(|(_, cursor)| cursor.is_valid());
        let Some((cf, next)) = valid.min_by(|a, b| a.1.key().cmp(b.1.key())) else { break };
        let (key, value) = next.entry();
        progress.next_step();
        if found.size <= limits.split.midpoint(limits.max)
            && let Some(cut) = preferred.take_if(|cut| cut.as_slice() <= key)
        {
            found.split_key = Some(cut.into());
        }
        found.size += (key.len() + value.len()) as u64;
        if !cf.has_raw_keys() {
            key.clone_into(&mut last_transactional);
        }
        if found.size > limits.split && found.split_key.is_none() {
            let cut = boundary::shorten(key);
            let mut cuts = vec![cut.to_vec()];
            if cf.has_raw_keys() && boundary::user_key(cut).is_none() {
                // No encoded key divides the raw keys here. The fences around them are tried first, and the raw
                // key itself only if the scan has seen no transactional data.
                let [lower, upper] = fences(key, &last_transactional);
                preferred = Some(upper.clone());
                cuts = vec![lower, upper];
                if last_transactional.is_empty() {
                    cuts.push(key.to_vec());
                }
            }
            // If the versions of one key fill the left part, the region is split at the next key. TinySQL would
            // take the empty user key for the end of the key space.
            let fits = |cut: &Vec<u8>| region.contains_inside(cut) && *cut != boundary::at(b"");
            found.split_key = cuts.into_iter().find(fits).map(Bytes::from);
        }
        if found.size >= limits.max && found.split_key.is_some() {
            return Ok(found);
        }
        next.next()?;
    }
    // The scan has reached the end: the region is below the limit, or has no key at which it can be split.
    found.split_key = None;
    Ok(found)
}

/// Returns encoded keys closely before and after a raw key. Both are after the record `last_transactional`.
pub fn fences(raw_key: &[u8], last_transactional: &[u8]) -> [Vec<u8>; 2] {
    let upper = boundary::first_key(raw_key).max(vec![0]);
    let mut lower = upper.clone();
    if let Some(last @ 1..) = lower.pop() {
        lower.extend([last - 1, u8::MAX]);
    }
    let free = boundary::first_key(&[last_transactional, &[0]].concat());
    [boundary::at(&lower.max(free)), boundary::at(&upper)]
}

#[cfg(test)]
mod tests {
    use engine::{Durability, Layout, MemoryEngine, WriteBatch};
    use proto::RegionId;

    use super::*;

    fn engine(rows: &[(Cf, Vec<u8>, usize)]) -> MemoryEngine {
        let engine = MemoryEngine::new(Layout::Kv);
        let mut batch = WriteBatch::new();
        for (cf, key, size) in rows {
            batch.put(*cf, key.clone(), vec![b'v'; *size]);
        }
        engine.write(&batch, Durability::Unsynced).unwrap();
        engine
    }

    fn version(key: &str, ts: u64) -> Vec<u8> {
        let mut encoded = Vec::new();
        codec::bytes::encode(&mut encoded, key.as_bytes());
        encoded.extend((!ts).to_be_bytes());
        encoded
    }

    fn whole() -> Region {
        Region::new(RegionId::new(1), "", "")
    }

    const LIMITS: Limits = Limits { max: 100, split: 50 };

    fn check(kv: &dyn Engine, region: &Region, written: u64) -> Result<SplitCheckResult> {
        super::check(kv, region, written, LIMITS, &ProgressTracker::default())
    }

    #[test]
    fn all_versions_of_a_key_stay_together() {
        let rows: Vec<_> = [("k1", 2), ("k1", 1), ("k2", 2), ("k2", 1), ("k3", 3)]
            .map(|(key, ts)| (Cf::Default, version(key, ts), 5))
            .into();
        let found = check(&engine(&rows), &whole(), 0).unwrap();
        assert_eq!(found.split_key.as_deref(), Some(&version("k2", 0)[..9]));
        assert_eq!(found.size, 110);
    }

    #[test]
    fn all_column_families_count() {
        let rows = [
            (Cf::Default, b"a".to_vec(), 39),
            (Cf::Lock, b"b".to_vec(), 19),
            (Cf::Write, b"c".to_vec(), 39),
        ];
        let found = check(&engine(&rows), &whole(), 0).unwrap();
        assert_eq!((found.size, found.split_key), (100, Some("b".into())));
        let found = check(&engine(&rows[..2]), &whole(), 1000).unwrap();
        assert_eq!((found.size, found.split_key), (60, None), "not large enough");
    }

    #[test]
    fn region_with_one_large_key_is_not_split() {
        let rows: Vec<_> = (1..9).map(|ts| (Cf::Write, version("k", ts), 100)).collect();
        let mut region = whole();
        region.start_key = version("k", 0)[..9].to_vec().into();
        assert_eq!(check(&engine(&rows), &region, 0).unwrap().split_key, None);
    }

    #[test]
    fn raw_keys_are_divided_by_an_encoded_key_if_one_is_near_the_middle() {
        let rows = b"abcde".map(|key| (Cf::Raw, vec![key], 19));
        let found = check(&engine(&rows), &whole(), 1000).unwrap();
        assert_eq!(found.split_key.unwrap(), boundary::at(b"c"));
    }

    #[test]
    fn raw_keys_with_common_prefix_are_isolated_before_splitting() {
        let cases: [(&[u8], &[u8]); 2] =
            [(b"a", b"user000/\xff"), (b"user000/\xffz", b"user000/\xffz\0")];
        for (locked, lower) in cases {
            let row = |number| (Cf::Raw, format!("user0000{number}").into_bytes(), 11);
            let mut rows: Vec<_> = (1..=6).map(row).collect();
            rows.extend([
                (Cf::Lock, boundary::at(locked), 1),
                (Cf::Write, version("user00003", 1), 1),
            ]);
            let engine = engine(&rows);
            let mut region = whole();
            let cut = |region: &Region| check(&engine, region, 1000).unwrap().split_key.unwrap();
            region.start_key = cut(&region);
            assert_eq!(region.start_key, boundary::at(lower));
            region.end_key = cut(&region);
            assert_eq!(region.end_key, boundary::at(b"user0000"));
            assert_eq!(cut(&region), "user00003");
        }
    }

    #[test]
    fn far_from_the_limit_nothing_is_counted() {
        let rows = [(Cf::Default, b"a".to_vec(), 9)];
        let found = check(&engine(&rows), &whole(), 7).unwrap();
        assert!(found.size >= 7 && found.split_key.is_none(), "{found:?}");
        assert_eq!(found.size, 17);
        assert_eq!(
            check(&engine(&rows), &whole(), 1).unwrap().size,
            10,
            "a tiny region must be scanned"
        );
    }
}
