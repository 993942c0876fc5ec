//! Starts the real programs for tests: one [`Process`], or a [`Cluster`].
//!
//! Only the package `tinykv` may use this crate. That package contains the programs, so Cargo builds them before it runs
//! a test. A test of another package could find a stale program, or none.

mod cluster;
mod machine;
mod process;

use std::time::Duration;

use util::clock::{Clock, SystemClock};

pub use crate::cluster::{Cluster, Settings};
pub use crate::machine::{DiskFault, SmallDisk, preload_library};
pub use crate::process::{Process, program, status_page};

/// The time limit for an expected event.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The pause between two checks.
const INTERVAL: Duration = Duration::from_millis(20);

/// Calls `ask` repeatedly until it returns a value, and returns this value. Panics after a minute, with `what` in the
/// message.
pub async fn eventually<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let start = SystemClock.now();
    loop {
        if let Some(found) = ask().await {
            return found;
        }
        assert!(SystemClock.now().since(start) < TIMEOUT, "timed out: waited for {what}");
        tokio::time::sleep(INTERVAL).await;
    }
}
