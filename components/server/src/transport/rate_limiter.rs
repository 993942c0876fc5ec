//! Limits the rate at which a store sends snapshots.
//!
//! A snapshot is as large as a region, and uses the same disk and network as the requests of clients. All
//! snapshots share one limit: each chunk reserves the time that its bytes need at this rate, and the next
//! chunk starts after it.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use util::clock::{Clock, Instant, SystemClock};
use util::units::ByteSize;

/// A limit in bytes per second.
pub(crate) struct RateLimiter(Mutex<Reserved>);

struct Reserved {
    bytes_per_second: f64,
    /// When the last reserved chunk is complete.
    free_at: Instant,
}

impl RateLimiter {
    /// Returns a limiter for this rate.
    pub(crate) fn new(rate: ByteSize) -> Self {
        let bytes_per_second = as_number(rate);
        let free_at = Instant::default();
        RateLimiter(Mutex::new(Reserved { bytes_per_second, free_at }))
    }

    /// Changes the rate of the chunks that follow.
    pub(crate) fn set_rate(&self, rate: ByteSize) {
        self.reserved().bytes_per_second = as_number(rate);
    }

    /// Waits until these bytes may be sent.
    pub(crate) async fn acquire(&self, bytes: usize) {
        let wait = self.reserve(bytes, SystemClock.now());
        if wait > Duration::ZERO {
            tokio::time::sleep(wait).await;
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "chunks are small")]
    fn reserve(&self, bytes: usize, now: Instant) -> Duration {
        let mut reserved = self.reserved();
        let duration = Duration::from_secs_f64(bytes as f64 / reserved.bytes_per_second);
        let start = reserved.free_at.max(now);
        reserved.free_at = start + duration;
        start.since(now)
    }

    fn reserved(&self) -> MutexGuard<'_, Reserved> {
        self.0.lock()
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
    fn all_snapshots_share_one_rate_and_idle_time_is_not_saved() {
        let limiter = RateLimiter::new(ByteSize::mib(1));
        let at = |seconds| Instant::from_start(Duration::from_secs(seconds));
        let half = Duration::from_millis(500);
        assert_eq!(limiter.reserve(512 << 10, at(10)), Duration::ZERO);
        assert_eq!(limiter.reserve(512 << 10, at(10)), half);
        assert_eq!(limiter.reserve(512 << 10, at(10)), 2 * half);
        assert_eq!(limiter.reserve(1 << 20, at(20)), Duration::ZERO, "earlier chunks are sent");
        assert_eq!(limiter.reserve(1, at(20)), 2 * half);
        limiter.set_rate(ByteSize::mib(2));
        assert_eq!(limiter.reserve(2 << 20, at(30)), Duration::ZERO);
        assert_eq!(limiter.reserve(1, at(30)), 2 * half);
    }
}
