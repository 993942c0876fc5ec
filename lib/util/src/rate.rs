//! Limits the rate of work that competes with clients for a disk or a network, such as snapshots and backups.
//!
//! All tasks share one limit: each reserves the time that its bytes need at this rate, and the next reservation begins after it.

use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::Instant;
use crate::units::ByteSize;

/// A limit in bytes per second.
pub struct RateLimiter(Mutex<Reserved>);

struct Reserved {
    bytes_per_second: f64,
    /// When the last reserved chunk is complete.
    free_at: Instant,
}

impl RateLimiter {
    /// Returns a limiter for this rate.
    pub fn new(rate: ByteSize) -> Self {
        let bytes_per_second = as_number(rate);
        let free_at = Instant::default();
        RateLimiter(Mutex::new(Reserved { bytes_per_second, free_at }))
    }

    /// Changes the rate of the chunks that follow.
    pub fn set_rate(&self, rate: ByteSize) {
        self.0.lock().bytes_per_second = as_number(rate);
    }

    /// Reserves the time for some bytes. Returns how long it is from `now` until that time begins, and until it ends.
    #[expect(clippy::cast_precision_loss, reason = "chunks are small")]
    pub fn reserve(&self, bytes: usize, now: Instant) -> Range<Duration> {
        let mut reserved = self.0.lock();
        let duration = Duration::from_secs_f64(bytes as f64 / reserved.bytes_per_second);
        let start = reserved.free_at.max(now);
        reserved.free_at = start + duration;
        start.since(now)..reserved.free_at.since(now)
    }
}

#[expect(clippy::cast_precision_loss, reason = "beyond 2^53 bytes a second nothing waits")]
fn as_number(rate: ByteSize) -> f64 {
    rate.get().max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_tasks_share_one_rate_and_idle_time_is_not_saved() {
        let limiter = RateLimiter::new(ByteSize::mib(1));
        let at = |seconds| Instant::from_start(Duration::from_secs(seconds));
        let half = Duration::from_millis(500);
        assert_eq!(limiter.reserve(512 << 10, at(10)).start, Duration::ZERO);
        assert_eq!(limiter.reserve(512 << 10, at(10)).start, half);
        assert_eq!(limiter.reserve(512 << 10, at(10)).start, 2 * half);
        assert_eq!(
            limiter.reserve(1 << 20, at(20)).start,
            Duration::ZERO,
            "earlier chunks are sent"
        );
        assert_eq!(limiter.reserve(1, at(20)).start, 2 * half);
        limiter.set_rate(ByteSize::mib(2));
        assert_eq!(limiter.reserve(2 << 20, at(30)).start, Duration::ZERO);
        assert_eq!(limiter.reserve(1, at(30)).start, 2 * half);
    }
}
