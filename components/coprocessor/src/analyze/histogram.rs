//! An equal-depth histogram: buckets with about the same number of values.
//!
//! The number of values is not known in advance. So each bucket starts with one value. When there
//! are too many buckets, neighbours are merged, and each bucket can contain twice as many values:
//!
//! ```text
//! at most 4 buckets    1 2 3 4 | 5: merge      [1 2] [3 4] [5]       [1 2] [3 4] [5 6] [7 8] | 9: merge
//!                                              [1 2 3 4] [5 6 7 8] [9]
//! ```
//!
//! All occurrences of a value are in the same bucket. The histogram only compares for equality, so the
//! scan must return the values in order.

use bytes::Bytes;
use proto::tipb;

use crate::error::Result;
use crate::memory::PlanMemory;

/// The memory overhead of a bucket, in addition to its bounds.
const BUCKET_BYTES: usize = 72;

/// A histogram that is being built.
#[derive(Debug)]
pub(crate) struct Histogram {
    /// The maximum number of buckets. Zero or less means that there is no limit.
    buckets_max: i64,
    /// The maximum number of values in a bucket.
    bucket_rows: i64,
    buckets: Vec<Bucket>,
    /// The number of distinct values.
    distinct: i64,
}

#[derive(Clone, Debug)]
struct Bucket {
    /// The number of values in this bucket and all buckets before it.
    count: i64,
    /// The number of occurrences of the upper bound.
    repeats: i64,
    lower: Vec<u8>,
    upper: Vec<u8>,
}

impl Histogram {
    pub(super) fn new(buckets_max: i64) -> Self {
        Histogram { buckets_max, bucket_rows: 1, buckets: Vec::new(), distinct: 0 }
    }

    /// Adds the next value.
    pub(super) fn push(&mut self, value: &[u8], memory: &mut PlanMemory<'_>) -> Result<()> {
        if let Some(last) = self.buckets.last_mut()
            && last.upper == value
        {
            last.count += 1;
            last.repeats += 1;
            return Ok(());
        }
        self.distinct += 1;
        if self.buckets.is_empty() {
            return self.open(1, value, memory);
        }
        if !self.has_room() && i64::try_from(self.buckets.len()) == Ok(self.buckets_max) {
            self.merge(memory);
        }
        let has_room = self.has_room();
        let last = self.buckets.last_mut().expect("there is a bucket");
        let count = last.count + 1;
        if !has_room {
            return self.open(count, value, memory);
        }
        memory.release(last.upper.len());
        memory.take(value.len())?;
        last.upper.clear();
        last.upper.extend_from_slice(value);
        last.count = count;
        last.repeats = 1;
        Ok(())
    }

    fn open(&mut self, count: i64, value: &[u8], memory: &mut PlanMemory<'_>) -> Result<()> {
        memory.take(BUCKET_BYTES + 2 * value.len())?;
        let lower = value.to_vec();
        let upper = value.to_vec();
        self.buckets.push(Bucket { count, repeats: 1, lower, upper });
        Ok(())
    }

    /// Returns whether another value fits into the last bucket.
    fn has_room(&self) -> bool {
        let count = |bucket: Option<&Bucket>| bucket.map_or(0, |bucket| bucket.count);
        let before = self.buckets.len().checked_sub(2).and_then(|index| self.buckets.get(index));
        count(self.buckets.last()) + 1 - count(before) <= self.bucket_rows
    }

    /// Merges pairs of buckets, and doubles the size of a bucket.
    fn merge(&mut self, memory: &mut PlanMemory<'_>) {
        let merge = |pair: &mut [Bucket]| match pair {
            [first, second] => {
                memory.release(BUCKET_BYTES + first.upper.len() + second.lower.len());
                let lower = std::mem::take(&mut first.lower);
                Bucket { lower, upper: std::mem::take(&mut second.upper), ..*second }
            }
            alone => alone[0].clone(),
        };
        self.buckets = self.buckets.chunks_mut(2).map(merge).collect();
        self.bucket_rows = self.bucket_rows.saturating_mul(2);
    }

    /// Returns the histogram as a message.
    pub(super) fn into_message(self) -> tipb::Histogram {
        let bucket = |bucket: Bucket| tipb::Bucket {
            count: bucket.count,
            lower_bound: Some(Bytes::from(bucket.lower)),
            upper_bound: Some(Bytes::from(bucket.upper)),
            repeats: bucket.repeats,
        };
        let buckets = self.buckets.into_iter().map(bucket).collect();
        tipb::Histogram { ndv: self.distinct, buckets }
    }
}

#[cfg(test)]
mod tests {
    use storage::Unlimited;

    use super::*;

    /// Count, repeats, and both bounds of a bucket.
    type BucketSummary = (i64, i64, u8, u8);

    fn built(buckets_max: i64, values: &[u8]) -> (i64, Vec<BucketSummary>) {
        let mut histogram = Histogram::new(buckets_max);
        let mut memory = PlanMemory::new(1 << 20, &Unlimited);
        for value in values {
            histogram.push(&[*value], &mut memory).unwrap();
        }
        let of = |bucket: &Bucket| (bucket.count, bucket.repeats, bucket.lower[0], bucket.upper[0]);
        (histogram.distinct, histogram.buckets.iter().map(of).collect())
    }

    #[test]
    fn neighbours_are_merged_when_there_are_too_many() {
        let cases: [(i64, &[u8], i64, &[BucketSummary]); 5] = [
            (2, &[1, 2, 3, 4, 5], 5, &[(4, 1, 1, 4), (5, 1, 5, 5)]),
            (4, &[1, 2, 3, 4, 5, 6, 7, 8, 9], 9, &[(4, 1, 1, 4), (8, 1, 5, 8), (9, 1, 9, 9)]),
            (2, &[1, 1, 2, 3, 3, 3, 4], 4, &[(6, 3, 1, 3), (7, 1, 4, 4)]),
            (0, &[1, 2, 3], 3, &[(1, 1, 1, 1), (2, 1, 2, 2), (3, 1, 3, 3)]),
            (1, &[1, 1, 2, 3], 3, &[(2, 2, 1, 1), (4, 1, 2, 3)]),
        ];
        for (buckets_max, values, distinct, buckets) in cases {
            assert_eq!(built(buckets_max, values), (distinct, buckets.to_vec()), "{values:?}");
        }
    }
}
