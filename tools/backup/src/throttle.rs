//! Rate limiting for backups.
//!
//! A backup reads as fast as it can, unless it has a limit. With a limit it also uses smaller pages, because the
//! requests of other clients queue behind a large one.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::pages::PAGE_BYTES;

/// The smallest page.
const PAGE_MIN: usize = 64 << 10;

/// The concurrency and the rate of reads.
#[derive(Debug)]
pub(crate) struct Throttle {
    /// Bytes per second over all readers, or `None` without a limit.
    limit: Option<u64>,
    /// The earliest time at which the next read stays within the rate limit.
    free: Mutex<Instant>,
}

impl Throttle {
    pub(crate) fn new(limit: Option<u64>) -> Self {
        Throttle { limit: limit.filter(|limit| *limit > 0), free: Mutex::new(Instant::now()) }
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
        let Some(limit) = self.limit else { return };
        let price = Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / limit);
        let until = {
            let mut free = self.free.lock();
            *free = (*free).max(Instant::now()) + price;
            *free
        };
        sleep_until(until).await;
    }
}

#[cfg(test)]
mod tests {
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
