//! Estimates that need little memory: the number of distinct values, and how often each value
//! occurs.

use std::collections::BTreeSet;

use proto::tipb::{self, CmSketch, CmSketchRow, FmSketch};

use super::hash::hash128;
use crate::error::{Error, Result};
use crate::memory::PlanMemory;

/// The memory of one hash in the set.
const HASH_BYTES: usize = 24;

/// A Flajolet-Martin sketch, which estimates the number of distinct values.
///
/// It keeps the hashes that end with a certain number of zero bits. If there are too many, it
/// requires one more zero bit, which half of them do not have. The estimate is the number of
/// hashes, doubled for each required bit.
#[derive(Debug)]
pub(crate) struct DistinctSketch {
    mask: u64,
    hashes: BTreeSet<u64>,
    hashes_max: usize,
}

impl DistinctSketch {
    /// Creates a sketch that keeps about `hashes_max` hashes.
    pub(crate) fn new(hashes_max: usize) -> Self {
        DistinctSketch { mask: 0, hashes: BTreeSet::new(), hashes_max }
    }

    /// Adds the hash of a value. Each call requires at most one more zero bit, so there can be more
    /// hashes than the limit for a while.
    pub(crate) fn insert(&mut self, hash: u64, memory: &mut PlanMemory<'_>) -> Result<()> {
        if hash & self.mask != 0 || !self.hashes.insert(hash) {
            return Ok(());
        }
        memory.take(HASH_BYTES)?;
        if self.hashes.len() > self.hashes_max {
            self.mask = self.mask << 1 | 1;
            let before = self.hashes.len();
            self.hashes.retain(|hash| hash & self.mask == 0);
            memory.release(HASH_BYTES * (before - self.hashes.len()));
        }
        Ok(())
    }

    /// Returns the sketch as a message.
    pub(crate) fn into_message(self) -> FmSketch {
        FmSketch { mask: self.mask, hashset: self.hashes.into_iter().collect() }
    }
}

/// A count-min sketch, which estimates how often a value occurs.
///
/// Each row counts the values with a different hash. Different values can share a counter, so a
/// counter is never too small. The smallest counter of a value is the best estimate.
#[derive(Debug)]
pub(crate) struct CountSketch {
    rows: Vec<Vec<u32>>,
}

impl CountSketch {
    pub(super) fn new(depth: i32, width: i32, memory: &mut PlanMemory<'_>) -> Result<Self> {
        let (Ok(depth), Ok(width)) = (usize::try_from(depth), usize::try_from(width)) else {
            return Err(Error::invalid("a sketch of a negative size"));
        };
        let row_bytes = size_of::<Vec<u32>>() + width.saturating_mul(size_of::<u32>());
        memory.take(depth.saturating_mul(row_bytes))?;
        Ok(CountSketch { rows: vec![vec![0; width]; depth] })
    }

    /// Counts a value.
    pub(super) fn insert(&mut self, value: &[u8]) {
        let (mut hash, step) = hash128(value);
        for row in &mut self.rows {
            let width = row.len() as u64;
            if let Some(position) = hash.checked_rem(width) {
                let position =
                    usize::try_from(position).expect("the position is below the sketch width");
                row[position] = row[position].wrapping_add(1);
            }
            hash = hash.wrapping_add(step);
        }
    }

    /// Returns the sketch as a message.
    pub(super) fn into_message(self) -> CmSketch {
        let rows = self.rows.into_iter().map(|counters| CmSketchRow { counters }).collect();
        tipb::CmSketch { rows, top_n: Vec::new(), default_value: 0 }
    }
}

#[cfg(test)]
mod tests {
    use storage::Unlimited;

    use super::*;
    use crate::analyze::hash::hash64;
    use crate::datum::DatumRef;

    fn sketch(hashes_max: usize, hashes: impl IntoIterator<Item = u64>) -> FmSketch {
        let mut sketch = DistinctSketch::new(hashes_max);
        let mut memory = PlanMemory::new(1 << 20, &Unlimited);
        for hash in hashes {
            sketch.insert(hash, &mut memory).unwrap();
        }
        sketch.into_message()
    }

    #[test]
    fn hashes_are_dropped_one_bit_at_a_time() {
        let cases: [(&[u64], u64, &[u64]); 4] = [
            (&[1, 2, 4], 1, &[2, 4]),
            (&[2, 4, 8], 1, &[2, 4, 8]),
            (&[2, 4, 8, 16], 3, &[4, 8, 16]),
            (&[2, 4, 8, 16, 12], 7, &[8, 16]),
        ];
        for (hashes, mask, kept) in cases {
            let expected = FmSketch { mask, hashset: kept.to_vec() };
            assert_eq!(sketch(2, hashes.iter().copied()), expected, "{hashes:?}");
        }
    }

    #[test]
    fn estimates_match_go_tinykv() {
        let of = |hashes_max: usize, values: &mut dyn Iterator<Item = i64>| {
            let hashes = values.map(|value| {
                let mut encoded = Vec::new();
                DatumRef::Int(value).encode_value(&mut encoded);
                hash64(&encoded)
            });
            let sketch = sketch(hashes_max, hashes);
            (sketch.mask + 1) * sketch.hashset.len() as u64
        };
        let odd = |i: i64| {
            let position = i - 1000;
            i + i64::from(position % 3 == 0) + 2 * i64::from(position % 5 == 0)
        };
        assert_eq!(of(1000, &mut (1000..10_000).map(odd)), 6232);
        assert_eq!(of(1000, &mut (0..100_000)), 100_480);
    }

    #[test]
    fn sketch_size_is_validated() {
        let mut memory = PlanMemory::new(1 << 20, &Unlimited);
        for (depth, width) in [(0, 5), (5, 0), (0, 0)] {
            let mut sketch = CountSketch::new(depth, width, &mut memory).unwrap();
            sketch.insert(b"value");
            assert_eq!(sketch.into_message().rows.len(), usize::try_from(depth).unwrap());
        }
        for (depth, width) in [(-1, 5), (5, -1), (i32::MAX, i32::MAX), (i32::MAX, 0)] {
            assert!(CountSketch::new(depth, width, &mut memory).is_err(), "{depth} {width}");
        }
    }
}
