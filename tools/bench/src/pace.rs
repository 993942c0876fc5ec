//! When a client starts its next operation: as soon as the previous one has finished (closed loop), or at a planned
//! time (open loop).
//!
//! A closed loop shows the maximum throughput. It says little about how long users wait: while a system stalls, the
//! clients send nothing, so the operations that users would have started meanwhile are not counted. This error is
//! called *coordinated omission*.
//!
//! ```text
//!   a stall of 100 ms, with one operation planned for each ms
//!   closed loop   one operation took 100 ms, all others 1 ms
//!   open loop     100 operations took 100, 99, 98, ... ms
//! ```
//!
//! In an open loop, operation n is due n / rate after the start, and any client may run it. Its latency counts from
//! the time when it was due. Operations that no client has started by the end of the run count with the time that
//! they have waited.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::Semaphore;
use util::clock::{Clock, Instant};

use crate::timer::Timer;

/// The shortest pause between two checks of the schedule. The operations that become due in the meantime start
/// together.
const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// When the next operation starts.
pub(crate) enum Pace {
    /// When the client's previous operation has finished, until the end.
    Closed { end: Instant },
    /// At its planned time.
    Open(Arc<Schedule>),
}

impl Pace {
    /// Waits until the next operation may start. Returns the time from which its latency counts, or `None` at the end.
    pub(crate) async fn next(&self, clock: &dyn Clock) -> Option<Instant> {
        match self {
            Pace::Closed { end } => Some(clock.now()).filter(|now| now < end),
            Pace::Open(schedule) => schedule.next().await,
        }
    }
}

/// A schedule with a time for every operation.
pub(crate) struct Schedule {
    begin: Instant,
    rate: u64,
    total: u64,
    started: AtomicU64,
    due: Semaphore,
}

impl Schedule {
    /// Creates a schedule with this many operations per second, from `begin` on.
    pub(crate) fn new(rate: u64, begin: Instant, length: Duration) -> Self {
        let total = periods(rate, length);
        Schedule { begin, rate, total, started: AtomicU64::new(0), due: Semaphore::new(0) }
    }

    /// Returns when an operation is due.
    fn time(&self, number: u64) -> Instant {
        let nanos = u128::from(number) * 1_000_000_000 / u128::from(self.rate);
        self.begin + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Returns how many operations are due at a time. The first one is due immediately.
    fn due_at(&self, now: Instant) -> u64 {
        periods(self.rate, now.since(self.begin)).saturating_add(1).min(self.total)
    }

    async fn next(&self) -> Option<Instant> {
        // The semaphore is closed at the end of the run, even if operations are left.
        self.due.acquire().await.ok()?.forget();
        Some(self.time(self.started.fetch_add(1, Relaxed)))
    }

    /// Releases each operation when it is due, until the end.
    pub(crate) async fn release(&self, clock: &dyn Clock) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        let mut released = 0;
        while released < self.total {
            let due = self.due_at(clock.now());
            let more = usize::try_from(due - released).unwrap_or(usize::MAX);
            self.due.add_permits(more);
            released = due;
            let wait = self.time(released).since(clock.now());
            timer.wait(wait.max(POLL_INTERVAL)).await?;
        }
        self.due.close();
        Ok(())
    }

    /// Returns when the operations were due that no client has started by the end.
    pub(crate) fn not_started(&self) -> impl Iterator<Item = Instant> {
        (self.started.load(Relaxed)..self.total).map(|number| self.time(number))
    }
}

/// Returns how many whole periods between two operations fit into a time.
fn periods(rate: u64, elapsed: Duration) -> u64 {
    let count = elapsed.as_nanos().saturating_mul(u128::from(rate)) / 1_000_000_000;
    u64::try_from(count).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use util::clock::{ManualClock, SystemClock};

    use super::*;

    #[test]
    fn a_schedule_knows_what_is_due_and_when() {
        let second = Duration::from_secs(1);
        let schedule = Schedule::new(3, Instant::from_start(second), second * 2);
        assert_eq!(schedule.total, 6);
        let due_after = |ms| schedule.due_at(schedule.begin + Duration::from_millis(ms));
        assert_eq!([0, 333, 334, 5000].map(due_after), [1, 1, 2, 6]);
        assert_eq!(periods(u64::MAX, Duration::MAX), u64::MAX);
        let times: Vec<_> = schedule.not_started().collect();
        assert_eq!(times[0], Instant::from_start(second));
        assert_eq!(times[3], Instant::from_start(second * 2));
        assert_eq!(times.len(), 6);
    }

    #[tokio::test]
    async fn operations_that_were_not_started_are_counted_and_clients_stop_at_the_end() {
        let clock = SystemClock;
        let schedule = Arc::new(Schedule::new(1000, clock.now(), Duration::from_millis(20)));
        let pace = Pace::Open(Arc::clone(&schedule));
        let (kept, first) = tokio::join!(schedule.release(&clock), pace.next(&clock));
        kept.unwrap();
        assert_eq!(first, Some(schedule.begin));
        assert_eq!(pace.next(&clock).await, None);
        assert_eq!(schedule.not_started().count(), 19);
    }

    #[tokio::test]
    async fn a_closed_loop_ends_at_the_end() {
        let clock = ManualClock::new();
        let pace = Pace::Closed { end: clock.now() + Duration::from_secs(1) };
        assert_eq!(pace.next(&clock).await, Some(clock.now()));
        clock.advance(Duration::from_secs(1));
        assert_eq!(pace.next(&clock).await, None);
    }

    #[tokio::test]
    async fn the_timer_waits_at_least_as_long_as_requested() {
        let mut timer = Timer::new().unwrap();
        for micros in [300, 100, 1500] {
            let start = SystemClock.now();
            let time = Duration::from_micros(micros);
            timer.wait(time).await.unwrap();
            assert!(SystemClock.now().since(start) >= time);
        }
    }
}
