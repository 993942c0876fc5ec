//! The time, as a value that the caller passes in.
//!
//! Code that needs the time takes a [`Clock`]. In production it is the [`SystemClock`]. In tests
//! and in the simulator it is a [`ManualClock`], which only the test advances. So no decision of a
//! core depends on how long a test takes. Adapters and tools also use the timers of tokio.
//!
//! A clock has two times:
//!
//! - [`now`](Clock::now) measures durations. It never goes back, and it also advances while the
//!   machine is suspended: otherwise a deposed leader could serve reads with an old lease after a
//!   suspend. Only differences have a meaning, and only on the same machine.
//! - [`wall`](Clock::wall) is the wall-clock time. It may jump in both directions when an
//!   administrator sets it. Timestamps and log lines use it; safety does not depend on it.

use std::fmt;
use std::ops::Add;
use std::panic::RefUnwindSafe;
use std::time::{Duration, SystemTime};

#[cfg(feature = "testing")]
pub use crate::manual_clock::ManualClock;
use rustix::time::{ClockId, Timespec, clock_gettime};

/// The source of the time.
///
/// The `RefUnwindSafe` bound lets a logger use the clock after a panic in another thread: a panic leaves no clock in
/// an inconsistent state.
pub trait Clock: Send + Sync + RefUnwindSafe + 'static {
    /// Returns a time that never goes back, and that also advances while the machine is suspended.
    fn now(&self) -> Instant;

    /// Returns the time since the beginning of 1970 according to the machine. It may jump in both
    /// directions.
    fn wall(&self) -> Duration;

    /// Returns a seed that is different for each process and each start. It consists of the time and the process id.
    fn seed(&self) -> u64 {
        let nanos = u64::try_from(self.wall().as_nanos() & u128::from(u64::MAX));
        nanos.expect("only 64 bits are left") ^ u64::from(std::process::id()).rotate_left(40)
    }
}

/// A point in time on the monotonic clock of one machine, for measuring durations.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(Duration);

impl Instant {
    /// Creates the instant `distance` after the origin of the clock. For clocks and tests.
    pub const fn from_start(distance: Duration) -> Self {
        Instant(distance)
    }

    /// Returns the time from `earlier` to this point, or zero if `earlier` is later.
    pub fn since(self, earlier: Instant) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    /// Returns the instant `distance` later. Saturates on overflow.
    fn add(self, distance: Duration) -> Instant {
        Instant(self.0.saturating_add(distance))
    }
}

impl fmt::Debug for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "+{:?}", self.0)
    }
}

/// The clocks of this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl SystemClock {
    /// The only clock of Linux that is monotonic and advances during a suspend. Other systems use
    /// their monotonic clock: on macOS it advances, and on others leases age too slowly during a
    /// suspend.
    #[cfg(target_os = "linux")]
    const STEADY: ClockId = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    const STEADY: ClockId = ClockId::Monotonic;
}

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        let Timespec { tv_sec, tv_nsec } = clock_gettime(Self::STEADY);
        let seconds = u64::try_from(tv_sec).expect("the machine started in the past");
        let nanos = u32::try_from(tv_nsec).expect("a part of a second");
        Instant(Duration::new(seconds, nanos))
    }

    #[expect(clippy::disallowed_methods, reason = "this is the place that reads the wall clock")]
    fn wall(&self) -> Duration {
        // If the clock of the machine is before 1970, zero is returned, which is never in the
        // future.
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn system_clock_is_monotonic_and_plausible() {
        let clock = SystemClock;
        let readings = [clock.now(), clock.now(), clock.now()];
        assert!(readings.is_sorted(), "{readings:?}");
        assert!(clock.wall() > Duration::from_secs(1_700_000_000), "{:?}", clock.wall());
    }

    #[test]
    fn manual_clock_advances_both_times_independently() {
        let clock = ManualClock::new();
        let seen: Box<dyn Clock> = Box::new(clock.clone());
        let now = seen.now();
        let wall = seen.wall();
        assert_eq!((seen.now(), seen.wall()), (now, wall));

        clock.advance(SECOND);
        assert_eq!((seen.now(), seen.wall()), (now + SECOND, wall + SECOND));
        clock.advance_steady(SECOND);
        assert_eq!((seen.now(), seen.wall()), (now + 2 * SECOND, wall + SECOND));
        clock.set_wall(SECOND);
        assert_eq!((seen.now(), seen.wall()), (now + 2 * SECOND, SECOND));
    }

    #[test]
    fn instant_arithmetic_saturates() {
        let start = Instant::default();
        assert_eq!((start + SECOND).since(start), SECOND);
        assert_eq!(start.since(start + SECOND), Duration::ZERO);
        assert_eq!((start + Duration::MAX) + SECOND, start + Duration::MAX);
    }
}
