//! Repeats a probe that goes over the network.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use util::clock::Clock;

use super::{PAUSE_MAX, TICK};

/// How long an attempt may take, and the pause after one that has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timing {
    pub(super) deadline: Duration,
    pub(super) pause: Duration,
}

/// Runs one attempt after the other. A failure is recorded with the time since the previous result. An attempt that hangs
/// fails at each tick, and no second one piles up behind it.
pub(super) async fn repeat<F: Future<Output = bool>>(
    clock: &dyn Clock,
    timing: Timing,
    attempt: impl Fn() -> F,
    record: impl Fn(Result<(), Duration>),
) {
    let mut previous = clock.now();
    loop {
        let started = clock.now();
        let mut running = pin!(attempt());
        let mut wait = timing.deadline;
        let has_passed = loop {
            let result = timeout(wait, &mut running).await;
            let now = clock.now();
            let has_passed = result == Ok(true) && now.since(started) <= timing.deadline;
            record(if has_passed { Ok(()) } else { Err(now.since(previous).min(PAUSE_MAX)) });
            previous = now;
            if result.is_ok() {
                break has_passed;
            }
            wait = TICK;
        };
        sleep(if has_passed { timing.pause } else { TICK }).await;
    }
}
