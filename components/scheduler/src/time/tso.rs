//! The timestamp oracle: timestamps always increase, and they are close to the wall clock.
//!
//! A timestamp is `physical * 2^18 + logical`. The physical part is the time in milliseconds since 1970.
//! Timestamps order the transactions, so a timestamp that repeats or decreases causes lost updates. The clock
//! alone cannot prevent that: an administrator sets it back, it jumps, and after a crash the next leader does
//! not know which timestamps its predecessor issued. Therefore the leader reserves a *window*:
//!
//! ```text
//!            issued         reserved                        end on disk: 9000
//!     ------------------|--------------------------------------|----------> physical
//!           8000      8420                                    9000
//!
//!     crash; the next leader reads 9000, saves 12000, and begins at 9000, whatever its clock shows
//! ```
//!
//! The end of the window is on disk before any timestamp in the window is issued. The next leader begins at the
//! end that it finds, so no timestamp repeats, and the clock does not matter for that.
//!
//! # The physical part
//!
//! The wall clock is the [time of day](crate::time) on which most machines agree.
//!
//! - If the wall clock is ahead, timestamps follow it up to the end of the window.
//! - If the wall clock is behind, timestamps advance at the pace of the monotonic clock. That happens when the
//!   clock was set back, or when the predecessor's window ends in the future. If timestamps stopped advancing
//!   instead, locks would never expire, because their age is computed from timestamps.
//! - If the logical part of a millisecond is used up, timestamps move to the next millisecond, ahead of the
//!   clock. The physical part then stalls until the clock has caught up, and no lock expires. Therefore requests are
//!   rejected at about `AHEAD_MS_MAX`. A smaller request may go a little further, so larger ones cannot starve it.
//! - A millisecond counts as used up after [4,095](proto::Timestamp::SMALL_REQUEST_MAX) timestamps. A larger request gets
//!   a millisecond of its own.
//!
//! # Invariants
//!
//! - **Within the window:** every timestamp is before the end of the saved window.
//! - **Monotonic timestamps:** every timestamp is greater than all earlier ones.
//! - **Monotonic window:** the end of the window never moves back.
//! - **Bounded drift:** requests move timestamps at most `AHEAD_MS_MAX` + 18 ms ahead of the clock.
//!
//! # What is left out
//!
//! The leadership. A leader first takes a timestamp and then checks its lease. In the other order, the lease
//! could expire between the two steps, and the timestamp would belong to the time of the next leader.

use std::time::Duration;

use proto::schedulerpb::Timestamp;
use util::clock::{Clock, Instant};

/// Number of timestamps in a millisecond, which is also the maximum for one request.
pub const LOGICAL_MAX: u64 = proto::Timestamp::PER_MS;

/// How far a burst of the largest requests may move timestamps ahead of the clock, in milliseconds.
const AHEAD_MS_MAX: u64 = 50;

/// Timestamps stop following the clock this long before the end of their window. Small requests live on these
/// milliseconds while a save is slow.
const RESERVE_MS: u64 = 64;

/// A save that takes longer was stalled, and says nothing about the next one.
const SAVE_TIME_MAX: Duration = Duration::from_secs(4);

/// The first physical part that does not fit into a timestamp, in the year 4199.
const PHYSICAL_END: u64 = proto::Timestamp::MAX.physical_ms() + 1;

/// The time on both clocks at the same moment.
#[derive(Clone, Copy, Debug)]
pub struct Time {
    /// The monotonic clock.
    pub now: Instant,
    /// The wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
}

impl Time {
    /// Reads a clock.
    pub fn of(clock: &dyn Clock) -> Time {
        // In this order, a suspension in between makes the wall clock seem behind, which is harmless.
        let wall_ms = ms(clock.wall());
        Time { now: clock.now(), wall_ms }
    }
}

pub(crate) fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The reason why a request gets no timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TsoError {
    /// The request is for no timestamps.
    #[error("tso count should be positive")]
    Zero,
    /// The request is for more timestamps than a millisecond has.
    #[error("at most {LOGICAL_MAX} timestamps can be requested at once")]
    TooMany,
    /// There is no window: this process is not the leader, or has just become the leader.
    #[error("timestamps are not served here, not leader")]
    Closed,
    /// The window is used up, and the next one is not on disk yet.
    #[error("the timestamp window cannot be persisted fast enough")]
    Exhausted,
    /// A burst of requests has moved timestamps too far ahead of the clock.
    #[error("too many timestamps requested; try again, or request fewer")]
    TooFast,
}

/// Issues timestamps within the window that is on disk.
#[derive(Debug)]
pub struct Tso {
    ahead_ms: u64,
    /// How much longer a window is, because saving it is slow.
    margin_ms: u64,
    window: Option<Window>,
}

/// The window of one leader.
#[derive(Debug)]
struct Window {
    /// The last physical part that was issued, and the number of logical parts that are used up.
    physical: u64,
    logical: u64,
    /// The first physical part after the window.
    end: u64,
    /// The latest time that a request has brought. That of a request which has waited for the lock may be much older.
    latest_ms: u64,
    /// A monotonic time and the physical part at that time. Timestamps advance from here if the wall clock is
    /// behind.
    anchor: (Instant, u64),
}

impl Tso {
    /// Creates an oracle without a window. Each window will end `ahead` in the future. A long window needs
    /// fewer writes, and leaves a larger gap in the timestamps after a crash.
    pub fn new(ahead: Duration) -> Self {
        Tso { ahead_ms: ms(ahead).max(2), margin_ms: 0, window: None }
    }

    /// Starts the term of a new leader, and returns the end of its first window. The caller saves this end and
    /// passes it to [`opened`](Tso::opened). `saved` is the end of the last window on disk, or 0.
    pub fn first_window(&mut self, saved: u64, time: Time) -> u64 {
        self.window = None;
        saved.max(time.wall_ms).saturating_add(self.ahead_ms).min(PHYSICAL_END)
    }

    /// Starts to issue timestamps, after the first window was saved. `saved` is the end of the predecessor's
    /// window.
    pub fn opened(&mut self, saved: u64, end: u64, time: Time) {
        // The predecessor may have issued any timestamp before `saved`, whatever the clock shows now.
        let start = saved.max(time.wall_ms).min(end);
        assert!(start <= end, "a window must not end before it starts");
        self.window = Some(Window {
            physical: start,
            logical: 0,
            end,
            latest_ms: start,
            anchor: (time.now, start),
        });
    }

    /// Returns the end of the next window, if it is time to save one.
    pub fn next_window(&self, time: Time) -> Option<u64> {
        let window = self.window.as_ref()?;
        let physical = window.current_ms(time).max(window.physical);
        let left = window.end.saturating_sub(physical);
        let end = physical.saturating_add(self.ahead_ms + self.margin_ms).min(PHYSICAL_END);
        // The save begins when half of the window is left, so that requests do not have to wait for it.
        let is_due = left <= self.ahead_ms / 2 + self.margin_ms;
        if is_due && end > window.end { Some(end) } else { None }
    }

    /// Sets how long the last save took. A window must last for its own save, another write, and the next save.
    pub fn set_save_time(&mut self, time: Duration) {
        self.margin_ms = 3 * ms(time.min(SAVE_TIME_MAX));
    }

    /// Extends the window, after its new end was saved.
    pub fn extended(&mut self, end: u64) {
        if let Some(window) = &mut self.window {
            assert!(
                end >= window.end,
                "the window's end must not move back from {} to {end}",
                window.end
            );
            window.end = end;
        }
    }

    /// Stops issuing timestamps, because another scheduler may be the leader.
    pub fn close(&mut self) {
        self.window = None;
    }

    /// Returns whether this scheduler or a predecessor can have issued this timestamp.
    pub fn is_past(&self, timestamp: proto::Timestamp, time: Time) -> bool {
        self.physical(time).is_some_and(|now| timestamp.physical_ms() <= now)
    }

    /// Returns the current physical part in milliseconds, if there is a window. It may be ahead of the wall clock.
    pub fn physical(&self, time: Time) -> Option<u64> {
        self.window.as_ref().map(|window| window.current_ms(time).max(window.physical))
    }

    /// Returns for how long the next window has been overdue. Meanwhile only the numbers of the reserve are left.
    pub fn overdue(&self, time: Time) -> Duration {
        let Some(window) = &self.window else { return Duration::ZERO };
        Duration::from_millis(window.current_ms(time).saturating_sub(window.end))
    }

    /// Returns whether there is a window.
    pub fn is_open(&self) -> bool {
        self.window.is_some()
    }

    /// Issues `count` timestamps, and returns the largest, as clients expect. The others have the same physical
    /// part, and the logical parts directly below.
    pub fn take(&mut self, count: u32, time: Time) -> Result<Timestamp, TsoError> {
        let count = u64::from(count);
        if count == 0 {
            return Err(TsoError::Zero);
        }
        if count > LOGICAL_MAX {
            return Err(TsoError::TooMany);
        }
        // The reserve must not take up most of a short window.
        let reserve_ms = RESERVE_MS.min(self.ahead_ms.div_ceil(4));
        let window = self.window.as_mut().ok_or(TsoError::Closed)?;
        window.take(count, reserve_ms, time)
    }
}

impl Window {
    /// Returns the current time in milliseconds: that of the wall clock, unless the monotonic clock shows that
    /// the wall clock is behind.
    fn current_ms(&self, time: Time) -> u64 {
        let (moment, physical) = self.anchor;
        time.wall_ms.max(physical.saturating_add(ms(time.now.since(moment))))
    }

    /// Advances the physical part to the current time, but not into the reserve at the end of the window.
    fn follow_clock(&mut self, reserve_ms: u64, time: Time) {
        let current_ms = self.current_ms(time);
        if time.wall_ms >= current_ms {
            // If the wall clock is set back later, timestamps continue from here.
            self.anchor = (time.now, time.wall_ms);
        }
        self.latest_ms = self.latest_ms.max(current_ms);
        let physical = current_ms.min(self.end.saturating_sub(reserve_ms));
        if physical > self.physical {
            self.physical = physical;
            self.logical = 0;
        }
    }

    fn take(&mut self, count: u64, reserve_ms: u64, time: Time) -> Result<Timestamp, TsoError> {
        let before = (self.physical, self.logical);
        self.follow_clock(reserve_ms, time);

        // All timestamps of a request have the same physical part. Small requests share a millisecond, and a larger
        // request fits only into an unused one.
        let small = u64::from(proto::Timestamp::SMALL_REQUEST_MAX);
        let fits = self.logical + count <= count.max(small);
        let (physical, logical) =
            if fits { (self.physical, self.logical) } else { (self.physical + 1, 0) };
        if physical >= self.end {
            // The next leader would begin at `end`, and issue the same timestamps again.
            return Err(TsoError::Exhausted);
        }
        // A request of half the size may go one millisecond further, so that large requests cannot starve small ones.
        let allowed_lead_ms = AHEAD_MS_MAX + u64::from((LOGICAL_MAX / count).ilog2());
        let lead_ms = physical.saturating_sub(self.latest_ms);
        if lead_ms > allowed_lead_ms {
            return Err(TsoError::TooFast);
        }
        self.physical = physical;
        self.logical = logical + count;
        assert!(self.physical < self.end, "{} must be before {}", self.physical, self.end);
        assert!(
            (self.physical, self.logical) > before,
            "timestamps must be greater than {before:?}"
        );
        let signed = |part: u64| i64::try_from(part).expect("46 bits fit");
        Ok(Timestamp { physical: signed(self.physical), logical: signed(self.logical - 1) })
    }
}

/// Returns a timestamp as a single number, as transactions use it.
pub fn compose(timestamp: Timestamp) -> proto::Timestamp {
    let composed = proto::Timestamp::compose(timestamp.physical, timestamp.logical);
    composed.expect("the scheduler issues only valid timestamps")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(now: u64, wall_ms: u64) -> Time {
        Time { now: Instant::from_start(Duration::from_millis(now)), wall_ms }
    }

    fn open(saved: u64, time: Time) -> Tso {
        let mut tso = Tso::new(Duration::from_secs(3));
        let end = tso.first_window(saved, time);
        assert_eq!(tso.take(1, time), Err(TsoError::Closed), "nothing is saved yet");
        tso.opened(saved, end, time);
        tso
    }

    fn parts(given: Result<Timestamp, TsoError>) -> (i64, i64) {
        let given = given.unwrap();
        (given.physical, given.logical)
    }

    #[test]
    fn a_request_gets_its_largest_timestamp_and_each_millisecond_starts_at_zero() {
        let mut tso = open(0, at(0, 10_000));
        assert_eq!(parts(tso.take(1, at(0, 10_000))), (10_000, 0));
        assert_eq!(parts(tso.take(10, at(0, 10_000))), (10_000, 10));
        assert_eq!(parts(tso.take(5, at(1, 10_001))), (10_001, 4));
        assert_eq!(tso.take(0, at(1, 10_001)), Err(TsoError::Zero));
        assert_eq!(tso.take(u32::MAX, at(1, 10_001)), Err(TsoError::TooMany));
    }

    #[test]
    fn timestamps_follow_the_monotonic_clock_if_the_wall_clock_is_behind() {
        let mut tso = open(20_000, at(0, 10_000));
        assert_eq!(parts(tso.take(1, at(0, 10_000))), (20_000, 0));
        assert_eq!(parts(tso.take(1, at(700, 10_700))), (20_700, 0));
        assert_eq!(
            parts(tso.take(1, at(800, 1))),
            (20_800, 0),
            "the wall clock was set back again"
        );
        assert_eq!(parts(tso.take(1, at(900, 21_500))), (21_500, 0), "the wall clock is ahead now");
        assert_eq!(parts(tso.take(1, at(950, 5))), (21_550, 0));
    }

    #[test]
    fn timestamps_follow_a_clock_jump_only_to_the_end_of_the_window() {
        let mut tso = open(0, at(0, 1_000));
        let day = at(10, 86_400_000);
        assert_eq!(parts(tso.take(1, day)), (3_936, 0));
        assert_eq!(parts(tso.take(1, day)), (3_936, 1));
        assert_eq!(std::iter::from_fn(|| tso.take(1 << 18, day).ok()).count(), 63);
        assert_eq!(tso.take(1 << 18, day), Err(TsoError::Exhausted));
        let end = tso.next_window(day).unwrap();
        assert_eq!(end, 86_403_000);
        tso.extended(end);
        assert_eq!(tso.next_window(day), None);
        assert_eq!(parts(tso.take(1, day)), (86_400_000, 0));
    }

    #[test]
    fn burst_runs_ahead_of_the_clock_within_the_window() {
        let mut tso = open(0, at(0, 1_000));
        let mut given = Vec::new();
        while let Ok(timestamp) = tso.take(1 << 18, at(0, 1_000)) {
            given.push(timestamp.physical);
        }
        assert_eq!(given, (1_000..=1_050).collect::<Vec<_>>());
        assert_eq!(tso.take(1 << 18, at(0, 1_000)), Err(TsoError::TooFast));
        assert_eq!(parts(tso.take(1, at(0, 1_000))), (1_051, 0), "small requests are still served");
        while let Ok(timestamp) = tso.take(1 << 10, at(0, 1_000)) {
            assert!(timestamp.physical <= 1_058);
        }
        assert!(tso.take(1, at(0, 1_000)).is_ok());
    }

    #[test]
    fn small_requests_get_small_counters_and_stay_close_to_the_clock() {
        let mut tso = open(0, at(0, 1_000));
        for count in [1, 10_000, 1, 4095, 7, 4096, 3000, 3000].repeat(100) {
            let Ok(given) = tso.take(count, at(0, 1_000)) else { continue };
            assert!(given.logical < count.max(4095).into() && given.physical <= 1_068, "{given:?}");
        }
    }

    #[test]
    fn a_request_with_an_old_time_is_no_burst() {
        let mut tso = open(0, at(0, 1_000));
        tso.take(1, at(500, 1_500)).unwrap();
        assert_eq!(parts(tso.take(1, at(0, 1_000))), (1_500, 1));
    }

    /// For a minute, a client requests the maximum every tenth of a millisecond.
    #[test]
    fn a_constant_burst_keeps_timestamps_close_to_the_clock() {
        let mut tso = open(0, at(0, 1_000));
        for tenth in 0..600_000 {
            let now = at(tenth / 10, 1_000 + tenth / 10);
            if let Some(end) = tso.next_window(now) {
                tso.extended(end);
            }
            let _ = tso.take(1 << 18, now);
            let other = tso.take(1, now).unwrap();
            let ahead = u64::try_from(other.physical).unwrap() - now.wall_ms;
            assert!(ahead <= AHEAD_MS_MAX + 1, "{ahead} ms ahead after {} ms", tenth / 10);
        }
    }

    #[test]
    fn physical_part_does_not_overflow() {
        let mut tso = open(0, at(0, u64::MAX));
        assert_eq!(tso.take(1, at(0, u64::MAX)), Err(TsoError::Exhausted));
        assert_eq!(tso.next_window(at(0, u64::MAX)), None);
        let mut tso = open(PHYSICAL_END - 1, at(0, 0));
        let last = tso.take(1, at(100, 0)).unwrap();
        assert_eq!(compose(last).get(), u64::MAX - (LOGICAL_MAX - 1));
    }
}
