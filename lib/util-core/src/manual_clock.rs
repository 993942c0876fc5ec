//! A clock for tests.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::clock::{Clock, Instant};

/// A clock that only the test advances.
///
/// Clones share the same time, so a test can keep one and pass on the other.
#[derive(Clone, Debug)]
pub struct ManualClock(Arc<AssertUnwindSafe<Mutex<Times>>>);

#[derive(Debug)]
struct Times {
    now: Instant,
    wall: Duration,
}

impl ManualClock {
    /// Creates a clock whose wall-clock time is a billion seconds after the beginning of 1970.
    pub fn new() -> Self {
        let wall = Duration::from_secs(1_000_000_000);
        ManualClock(Arc::new(AssertUnwindSafe(Mutex::new(Times { now: Instant::default(), wall }))))
    }

    /// Advances both times.
    pub fn advance(&self, distance: Duration) {
        let mut times = self.times();
        times.now = times.now + distance;
        times.wall += distance;
    }

    /// Advances only the monotonic time, as if the wall clock were slow.
    pub fn advance_steady(&self, distance: Duration) {
        let mut times = self.times();
        times.now = times.now + distance;
    }

    /// Sets the wall-clock time, like an administrator. The monotonic time does not change.
    pub fn set_wall(&self, since_1970: Duration) {
        self.times().wall = since_1970;
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        // Each change is a single assignment, so the state is consistent even after a panic in
        // another thread.
        self.0.lock()
    }
}

impl Default for ManualClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Instant {
        self.times().now
    }

    fn wall(&self) -> Duration {
        self.times().wall
    }
}
