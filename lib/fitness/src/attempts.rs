//! Repeats a probe that goes over the network.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use util::clock::Clock;

use crate::{PAUSE_MAX, TICK};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timing {
    /// How long an attempt may take.
    pub(super) deadline: Duration,
    /// The pause between two attempts while the probe works.
    pub(super) pause: Duration,
    /// After a failure, the probe works again when this many attempts in a row have passed.
    pub(super) passes: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    /// The probe works, and its last attempt took this long.
    Passed(Duration),
    /// The probe fails, and this much time has passed since the previous result.
    Failed(Duration),
}

/// Runs one attempt after the other. An attempt that hangs fails at each tick, and no second one piles up behind it.
pub(super) async fn repeat<F: Future<Output = bool>>(
    clock: &dyn Clock,
    timing: Timing,
    attempt: impl Fn() -> F,
    record: impl Fn(Outcome),
) {
    let mut previous = clock.now();
    let mut missing_passes: u32 = 0;
    loop {
        let started = clock.now();
        let mut running = pin!(attempt());
        let mut wait = timing.deadline;
        loop {
            let result = timeout(wait, &mut running).await;
            let now = clock.now();
            if result == Ok(true) && now.since(started) <= timing.deadline {
                missing_passes = missing_passes.saturating_sub(1);
            } else {
                missing_passes = timing.passes;
                record(Outcome::Failed(now.since(previous).min(PAUSE_MAX)));
            }
            previous = now;
            if result.is_ok() {
                break;
            }
            wait = TICK;
        }
        if missing_passes == 0 {
            record(Outcome::Passed(clock.now().since(started)));
            sleep(timing.pause).await;
        } else {
            // The next attempt comes soon, so that a server that hangs again does not hide in the pause.
            sleep(TICK).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::pending;

    use futures_util::future::{AbortHandle, Abortable};
    use util::clock::SystemClock;

    use super::*;

    /// Returns what is recorded for these attempts. A `+` passes, and a `-` fails.
    async fn recorded(passes: u32, attempts: &str) -> String {
        let timing = Timing { deadline: Duration::from_mins(1), pause: Duration::ZERO, passes };
        let attempts = RefCell::new(attempts.chars());
        let results = RefCell::new(String::new());
        let (end, registration) = AbortHandle::new_pair();
        let attempt = || async {
            let Some(next) = attempts.borrow_mut().next() else {
                end.abort();
                return pending().await;
            };
            next == '+'
        };
        let record = |outcome| match outcome {
            Outcome::Passed(_) => results.borrow_mut().push('+'),
            Outcome::Failed(_) => results.borrow_mut().push('-'),
        };
        let probe = repeat(&SystemClock, timing, attempt, record);
        Abortable::new(probe, registration).await.unwrap_err();
        results.take()
    }

    #[tokio::test]
    async fn a_failure_ends_only_with_enough_passes_in_a_row() {
        assert_eq!(recorded(1, "+-+").await, "+-+");
        assert_eq!(recorded(2, "+-+-+++").await, "+--++");
    }
}
