//! The clocks of the nodes, in the stage with leases.
//!
//! A run has one true time, in milliseconds, which no node can read. Each clock follows it at its own rate.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// The length of a tick on the clock of its node. A tick may be late, but it is never early.
pub const TICK: Duration = Duration::from_millis(10);

/// By how many percent a clock may run faster or slower than the true time.
pub const DRIFT_PERCENT: u32 = 10;

/// The rates that a clock may have, in percent of the true time.
pub(crate) const RATES: std::ops::RangeInclusive<u32> = 100 - DRIFT_PERCENT..=100 + DRIFT_PERCENT;

/// The monotonic clock of a node. It runs on while the node is paused.
#[derive(Clone, Debug)]
pub struct Clock(Rc<Cell<Duration>>);

impl Clock {
    /// Returns the time since an arbitrary origin, which differs for each node and for each start.
    pub fn now(&self) -> Duration {
        self.0.get()
    }
}

/// Moves the clock of a machine, and decides when its node may get the next tick.
pub(crate) struct Timer {
    clock: Clock,
    /// The speed of the clock, in percent of the true time.
    pub(crate) rate: u32,
    /// The reading of the clock before which there is no tick.
    next_tick: Duration,
}

impl Timer {
    pub(crate) fn new() -> Self {
        Timer { clock: Clock(Rc::default()), rate: 100, next_tick: Duration::ZERO }
    }

    /// Returns the clock for a node that starts.
    pub(crate) fn restart(&mut self, origin: Duration) -> Clock {
        self.clock = Clock(Rc::new(Cell::new(origin)));
        self.next_tick = origin + TICK;
        self.clock.clone()
    }

    /// Lets this many milliseconds of the true time pass.
    pub(crate) fn advance(&mut self, millis: u64) {
        let elapsed = Duration::from_millis(millis) * self.rate / 100;
        self.clock.0.update(|now| now + elapsed);
    }

    /// Returns the milliseconds of the true time that must pass before the next tick.
    pub(crate) fn millis_until_tick(&self) -> u64 {
        let left = self.next_tick.saturating_sub(self.clock.now());
        let millis = (left * 100 / self.rate).as_nanos().div_ceil(1_000_000);
        millis.try_into().expect("it is about one tick")
    }

    pub(crate) fn count_tick(&mut self) {
        self.next_tick += TICK;
    }

    /// Drops the ticks that the node has missed, because it gets another call. Otherwise they could follow right after
    /// a message, and a node that counts ticks from there would take a moment for a long time.
    pub(crate) fn drop_missed_ticks(&mut self) {
        self.next_tick = self.next_tick.max(self.clock.now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_after_a_call_are_not_early_at_any_rate() {
        for rate in RATES {
            let mut timer = Timer { rate, ..Timer::new() };
            let clock = timer.restart(Duration::from_secs(7));
            timer.advance(1000);
            assert_eq!(clock.now(), Duration::from_millis(7000 + 10 * u64::from(rate)));
            timer.drop_missed_ticks();
            let called_at = clock.now();
            for earlier_ticks in 0..100 {
                timer.advance(timer.millis_until_tick());
                timer.count_tick();
                let delay = clock.now().checked_sub(called_at + earlier_ticks * TICK);
                assert!(delay.is_some_and(|it| it < TICK / 5), "{delay:?} at {rate}%");
            }
        }
    }
}
