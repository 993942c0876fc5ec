//! Polls for an event in another process.

use std::time::Duration;

use util::clock::Clock;

/// The maximum time to wait.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);

/// The usual pause between two checks.
pub const INTERVAL: Duration = Duration::from_millis(200);

/// The awaited event did not happen in time.
#[derive(Debug, thiserror::Error)]
#[error("timed out after {TIMEOUT:?}: waited for {0}")]
pub struct Timeout(pub String);

/// Calls `check` repeatedly until it returns a value, and returns this value. `what` describes the awaited event in the
/// error.
pub async fn wait_for<T>(
    clock: &dyn Clock,
    interval: Duration,
    what: &str,
    mut check: impl AsyncFnMut() -> Option<T>,
) -> Result<T, Timeout> {
    let begin = clock.now();
    loop {
        if let Some(found) = check().await {
            return Ok(found);
        }
        if clock.now().since(begin) > TIMEOUT {
            return Err(Timeout(what.to_owned()));
        }
        tokio::time::sleep(interval).await;
    }
}
