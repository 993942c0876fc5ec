//! Waits for effects that nothing announces to a test, such as those in another process.

use std::fmt::{Debug, Display};
use std::time::Duration;

use util_core::clock::{Clock as _, Instant, SystemClock};

/// The time limit for an expected event.
pub const TIMEOUT: Duration = Duration::from_mins(1);

/// The time limit for a server in the test's own process.
const IN_PROCESS_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between two checks.
pub(crate) const INTERVAL: Duration = Duration::from_millis(20);

/// Calls `ask` until it returns a value. Panics after the timeout, with `what` in the message.
pub async fn eventually<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let start = SystemClock.now();
    loop {
        if let Some(found) = ask().await {
            return found;
        }
        pause(start, TIMEOUT, what).await;
    }
}

/// Like [`eventually`], for a condition.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(what, async || holds().await.then_some(())).await;
}

/// Repeats a request to a server in this process until its response fits. Panics after ten seconds, with the last response.
pub async fn repeat_until<T: Debug, F: Future<Output = T>>(
    mut ask: impl FnMut() -> F,
    fits: impl Fn(&T) -> bool,
) -> T {
    let start = SystemClock.now();
    loop {
        let response = ask().await;
        if fits(&response) {
            return response;
        }
        let what = format!("another response than {response:?}");
        pause(start, IN_PROCESS_TIMEOUT, what).await;
    }
}

async fn pause(start: Instant, timeout: Duration, what: impl Display) {
    assert!(SystemClock.now().since(start) < timeout, "timed out: waited for {what}");
    tokio::time::sleep(INTERVAL).await;
}
