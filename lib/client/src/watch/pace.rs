//! Decides how long a feed pauses between two rounds.

use std::time::Duration;

use util_core::clock::Instant;

/// The longest pause after a round with several transactions. The next round then gets more for the same cost.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// The pause after a round without changes, so that wrong hints cannot cause a busy loop.
const EMPTY_PAUSE: Duration = Duration::from_millis(10);

/// A burst of changes ends after this long without one.
const QUIET: Duration = Duration::from_secs(1);

/// The age of a burst, divided by this, limits its pauses. A short burst has few rounds to save.
const AGE_PER_PAUSE: u32 = 8;

/// The current burst of changes.
pub(super) struct Pace {
    start: Instant,
    last_change: Instant,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Pace { start: now, last_change: now }
    }

    /// Returns the pause after a round that has ended now.
    pub(super) fn pause(&mut self, transactions: usize, now: Instant) -> Duration {
        if transactions == 0 {
            return EMPTY_PAUSE;
        }
        if now.since(self.last_change) > QUIET {
            self.start = now;
        }
        self.last_change = now;
        if transactions == 1 {
            return Duration::ZERO;
        }
        BUSY_PAUSE.min(now.since(self.start) / AGE_PER_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_age_of_a_burst() {
        let at = |ms| Instant::from_start(Duration::from_millis(ms));
        let mut pace = Pace::new(at(0));
        let rounds = [(4, 8), (0, 16), (1, 40), (2, 80), (2, 800), (9, 2000), (2, 2016)];
        let pauses = rounds.map(|(transactions, ms)| pace.pause(transactions, at(ms)).as_millis());
        assert_eq!(pauses, [1, 10, 0, 10, 50, 0, 2]);
    }
}
