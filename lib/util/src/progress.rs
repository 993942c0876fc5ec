//! Shows to other threads whether a thread makes progress.
//!
//! A *step* is one unit of work, such as a disk write. The thread marks its beginning and its end in a
//! [`ProgressTracker`], which the [`DiskMonitor`](crate::disk::DiskMonitor) samples.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Tracks which step of some work is running. Clones share the counter, which is odd during a step.
#[derive(Clone, Debug, Default)]
pub struct ProgressTracker(Arc<AtomicU64>);

impl ProgressTracker {
    /// Begins or ends a step.
    pub fn advance(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Ends the running step, and begins the next one.
    pub fn next_step(&self) {
        self.0.fetch_add(2, Ordering::Relaxed);
    }

    /// Runs `work` as one step.
    pub fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        self.advance();
        let result = work();
        self.advance();
        result
    }

    /// Returns how many steps have ended.
    pub fn steps(&self) -> u64 {
        self.0.load(Ordering::Relaxed) / 2
    }

    /// Returns the number of the running step, or `None` between two steps.
    pub fn running(&self) -> Option<u64> {
        let count = self.0.load(Ordering::Relaxed);
        (count % 2 == 1).then_some(count)
    }
}
