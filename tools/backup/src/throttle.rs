//! Rate limiting for backups.
//!
//! A backup reads as fast as it can, unless it has a limit. With a limit it also uses smaller pages, because the
//! requests of other clients queue behind a large one.

use util::clock::{Clock as _, SystemClock};
use util::rate::RateLimiter;
use util::units::ByteSize;

use crate::pages::PAGE_BYTES;

/// The smallest page.
const PAGE_MIN: usize = 64 << 10;

/// The concurrency and the rate of reads.
pub(crate) struct Throttle {
    /// Bytes per second over all readers, or `None` without a limit.
    limit: Option<u64>,
    limiter: Option<RateLimiter>,
}

impl Throttle {
    pub(crate) fn new(limit: Option<u64>) -> Self {
        let limit = limit.filter(|limit| *limit > 0);
        Throttle { limit, limiter: limit.map(ByteSize::new).map(RateLimiter::new) }
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    /// Returns the number of regions that are read concurrently.
    pub(crate) fn readers(&self) -> usize {
        if self.is_limited() { 2 } else { 8 }
    }

    /// Returns the size of a page that a reader aims at.
    pub(crate) fn page_bytes(&self) -> usize {
        let Some(limit) = self.limit else { return PAGE_BYTES };
        usize::try_from(limit / 100).unwrap_or(PAGE_BYTES).clamp(PAGE_MIN, PAGE_BYTES)
    }

    /// Accounts for bytes that were read, and sleeps to stay within the rate limit.
    pub(crate) async fn consume(&self, bytes: usize) {
        if let Some(limiter) = &self.limiter {
            tokio::time::sleep(limiter.reserve(bytes, SystemClock.now()).end).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    async fn all_readers_together_keep_the_rate() {
        let throttle = Throttle::new(Some(1000));
        let start = Instant::now();
        tokio::join!(throttle.consume(50), throttle.consume(100), throttle.consume(50));
        assert!(start.elapsed() >= Duration::from_millis(200), "{:?}", start.elapsed());
        for unlimited in [None, Some(0)] {
            Throttle::new(unlimited).consume(usize::MAX).await;
        }
    }
}
