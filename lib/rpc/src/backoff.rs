//! Exponential backoff with jitter.
//!
//! When a store restarts, all its clients fail at the same time, and with equal delays they would also retry at the
//! same time. So the client waits for a random time between half of the delay and all of it. Each reason
//! has its own counter: a long wait for a lock says nothing about the duration of an election.

use std::time::Duration;

use util_core::Rng;

/// Why the client waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The store named the new leader.
    Moved,
    /// The region has no leader, has changed, or is busy.
    Region,
    /// The store gets more writes than it can take, and each retry adds to them.
    Overload,
    /// The store does not respond.
    Store,
    /// The scheduler does not respond, or does not know the region yet.
    Scheduler,
    /// Another transaction has locked a key.
    Lock,
    /// Another transaction has changed a key.
    Conflict,
}

/// Returns the initial and the maximum delay in milliseconds.
const fn bounds(reason: Reason) -> (u64, u64) {
    match reason {
        Reason::Moved => (1, 10),
        Reason::Region => (2, 500),
        Reason::Overload => (20, 500),
        Reason::Store => (20, 2_000),
        Reason::Scheduler => (20, 1_000),
        Reason::Lock => (5, 200),
        Reason::Conflict => (2, 100),
    }
}

/// The number of variants of `Reason`.
const REASONS: usize = 7;

/// The backoff state of one operation.
#[derive(Clone, Debug)]
pub struct Backoff {
    counts: [u32; REASONS],
    rng: Rng,
}

impl Backoff {
    /// Returns a backoff that starts at the initial delays.
    pub fn new(rng: Rng) -> Self {
        Backoff { counts: [0; REASONS], rng }
    }

    /// Returns the next delay.
    pub fn pause(&mut self, reason: Reason) -> Duration {
        let (first, longest) = bounds(reason);
        let count = &mut self.counts[reason as usize];
        // Every delay has reached its maximum long before 20 doublings. The limit keeps the shift from overflowing.
        let doublings = (*count).min(20);
        let delay_ms = first.saturating_mul(1 << doublings).min(longest);
        *count += 1;
        // In microseconds, so that even the shortest delays have jitter.
        let whole = delay_ms * 1000;
        let half = whole / 2;
        Duration::from_micros(self.rng.range(half..whole + 1))
    }

    /// Resets the counters after a region has responded, because the next request may go to another region. The
    /// lock counter is kept: a request that finds a lock also gets a response.
    pub fn on_response(&mut self) {
        let lock = self.counts[Reason::Lock as usize];
        self.reset();
        self.counts[Reason::Lock as usize] = lock;
    }

    /// Resets all counters.
    pub fn reset(&mut self) {
        self.counts = [0; REASONS];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Reason; REASONS] = [
        Reason::Moved,
        Reason::Region,
        Reason::Overload,
        Reason::Store,
        Reason::Scheduler,
        Reason::Lock,
        Reason::Conflict,
    ];

    #[test]
    fn delay_doubles_up_to_the_cap_with_jitter() {
        for reason in ALL {
            let (first, longest) = bounds(reason);
            let mut backoff = Backoff::new(Rng::new(1));
            for round in 0..40 {
                let whole = Duration::from_millis((first << round.min(20)).min(longest));
                let pause = backoff.pause(reason);
                assert!(whole / 2 <= pause && pause <= whole, "{reason:?} {round}: {pause:?}");
            }
            backoff.reset();
            assert!(backoff.pause(reason) <= Duration::from_millis(first));
        }
    }

    #[test]
    fn response_resets_backoff_except_for_locks() {
        let mut backoff = Backoff::new(Rng::new(1));
        for reason in ALL {
            (0..12).for_each(|_| assert!(!backoff.pause(reason).is_zero()));
        }
        backoff.on_response();
        for reason in ALL {
            let (_, longest) = bounds(reason);
            let is_long = backoff.pause(reason) >= Duration::from_millis(longest / 2);
            assert_eq!(is_long, reason == Reason::Lock, "{reason:?}");
        }
    }

    #[test]
    fn reasons_have_separate_counters_and_clients_differ() {
        let mut backoff = Backoff::new(Rng::new(1));
        (0..10).for_each(|_| assert!(!backoff.pause(Reason::Region).is_zero()));
        assert!(backoff.pause(Reason::Moved) <= Duration::from_millis(1));
        let first = |seed| Backoff::new(Rng::new(seed)).pause(Reason::Store);
        assert!((2..10).any(|seed| first(seed) != first(1)));
    }
}
