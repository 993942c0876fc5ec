//! The bucket counts of a latency histogram.
//!
//! The upper bounds of the buckets double from 10 µs, which is shorter than a switch between threads, to 10 s, which is
//! longer than any client waits. The counts of several processes can be added up, and their percentiles cannot.

use std::ops::AddAssign;
use std::time::Duration;

/// The upper bound of the first bucket.
pub(super) const FIRST_NANOS: u64 = 10_000;

/// The number of buckets with an upper bound.
pub(super) const BOUNDED: usize = 21;

/// The number of buckets. The last one has no upper bound.
pub(super) const BUCKETS: usize = BOUNDED + 1;

/// The number of durations in each bucket of a [`Latency`](super::Latency).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts(pub(super) [u64; BUCKETS]);

impl Counts {
    /// Returns the counts in a response of another process. Missing ones are zero.
    pub fn from_slice(numbers: &[u64]) -> Self {
        let mut counts = Counts::default();
        for (count, number) in counts.0.iter_mut().zip(numbers) {
            *count = *number;
        }
        counts
    }

    /// Returns the number of durations in each bucket, the shortest first.
    pub fn as_slice(&self) -> &[u64] {
        &self.0
    }

    /// Returns the increase since an earlier sample of the same process. A count that has decreased shows that the
    /// process has restarted; then everything is new.
    #[must_use]
    pub fn since(self, earlier: &Counts) -> Counts {
        let mut new = self;
        for (count, old) in new.0.iter_mut().zip(earlier.0) {
            let Some(difference) = count.checked_sub(old) else { return self };
            *count = difference;
        }
        new
    }

    /// Returns the number of all durations.
    pub fn total(&self) -> u64 {
        self.0.iter().fold(0, |total, count| total.saturating_add(*count))
    }

    /// Returns a percentile. It is an estimate, because the
    /// durations in a bucket are assumed to be uniformly distributed. `None` if there are no durations.
    pub fn percentile(&self, percent: u64) -> Option<Duration> {
        let mut rank = self.total().saturating_mul(percent).div_ceil(100);
        if rank == 0 {
            return None;
        }
        let mut start = 0;
        for (power, count) in self.0.iter().take(BOUNDED).enumerate() {
            let end = FIRST_NANOS << power;
            if rank <= *count {
                let part = u128::from(end - start) * u128::from(rank) / u128::from(*count);
                return Some(Duration::from_nanos(start + u64::try_from(part).unwrap_or(end)));
            }
            rank -= count;
            start = end;
        }
        Some(Duration::from_nanos(start))
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        for (count, number) in self.0.iter_mut().zip(other.0) {
            *count = count.saturating_add(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_has_restarted_counts_from_zero() {
        let cases: [([u64; 2], [u64; 2], [u64; 2]); 4] = [
            ([0, 0], [3, 4], [3, 4]),
            ([3, 4], [3, 9], [0, 5]),
            ([3, 4], [1, 0], [1, 0]),
            ([3, 4], [9, 1], [9, 1]),
        ];
        for (earlier, now, new) in cases {
            let [earlier, now, new] = [earlier, now, new].map(|counts| Counts::from_slice(&counts));
            assert_eq!(now.since(&earlier), new);
        }
    }

    #[test]
    fn a_percentile_lies_within_its_bucket() {
        let micros = |counts: &[u64], percent| {
            let found = Counts::from_slice(counts).percentile(percent);
            found.map(|duration| duration.as_micros())
        };
        assert_eq!(micros(&[], 99), None);
        assert_eq!(micros(&[1], 99), Some(10));
        assert_eq!(micros(&[100], 50), Some(5));
        assert_eq!(micros(&[98, 0, 2], 50), Some(5));
        assert_eq!(micros(&[98, 0, 2], 99), Some(30));
        let mut too_long = [0; BUCKETS];
        too_long[BOUNDED] = 1;
        assert_eq!(micros(&too_long, 99), Some(10_485_760));
        assert_eq!(micros(&[u64::MAX; BUCKETS], 99), Some(0), "nothing overflows");
    }
}
