//! Decides whether a short read should try the block cache before it goes to the read pool.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// The limit of the score, so that a long run of misses is soon forgotten.
const SCORE_MAX: u32 = 32;

/// Reads skip the cache above this score.
const SCORE_TO_SKIP: u32 = SCORE_MAX / 2;

/// One in this many reads tries the cache all the same, because only an attempt shows whether the cache has become useful.
const SAMPLE_EVERY: u32 = 16;

/// Whether most of the recent reads have missed the cache.
///
/// Threads may overwrite each other's updates. That only delays a decision, and either decision gives the same response.
#[derive(Default)]
pub(super) struct MissRate {
    /// Each miss adds one, and each hit subtracts one.
    score: AtomicU32,
    /// The reads that have arrived while the score was high.
    arrived: AtomicU32,
}

impl MissRate {
    pub(super) fn should_skip_cache(&self) -> bool {
        if self.score.load(Relaxed) <= SCORE_TO_SKIP {
            return false;
        }
        let is_sample = self.arrived.fetch_add(1, Relaxed).is_multiple_of(SAMPLE_EVERY);
        !is_sample
    }

    /// Counts the outcome of an attempt.
    pub(super) fn record(&self, has_missed: bool) {
        let old = self.score.load(Relaxed);
        let new = if has_missed { SCORE_MAX.min(old + 1) } else { old.saturating_sub(1) };
        // While all reads hit, the threads only read the score, and do not contend for its cache line.
        if new != old {
            self.score.store(new, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use util::Rng;

    use super::*;

    #[test]
    fn skipping_follows_the_share_of_misses_in_both_directions() {
        let rate = MissRate::default();
        let mut rng = Rng::new(1);
        for (miss_percent, expected) in [(20, 0..10), (80, 900..950), (20, 0..10), (100, 930..940)]
        {
            let mut read = || {
                let is_skipped = rate.should_skip_cache();
                if !is_skipped {
                    rate.record(rng.below(100) < miss_percent);
                }
                is_skipped
            };
            let skipped: Vec<bool> = (0..2000).map(|_| read()).collect();
            let settled = skipped[1000..].iter().filter(|is_skipped| **is_skipped).count();
            assert!(expected.contains(&settled), "{settled} of 1000 at {miss_percent} % misses");
        }
    }
}
