//! Suppresses repeated log messages.
//!
//! If a store cannot reach another one, it logs an error for each message that it wanted to send.
//! Thousands of equal lines per second would hide the important ones, and fill the disk. Therefore
//! each statement may log its message only a limited number of times in a period. Further messages
//! are counted, and one line at the end of the period reports their number:
//!
//! ```text
//! warn message not sent store=3
//! warn message not sent store=3
//! warn repeats suppressed count=4711 message="message not sent"
//! ```
//!
//! Only *info*, *warn* and *error* are limited. A *fatal* message occurs only once, and an
//! administrator who enables *debug* or *trace* wants all messages.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use parking_lot::Mutex;
use slog::{BorrowedKV, Drain, Level, OwnedKVList, Record, RecordLocation, RecordStatic};

use crate::clock::{Clock, Instant};
use crate::units::Period;

/// How often a statement may log the same message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RepeatLimit {
    /// How often the same message is logged within `period`. Further repeats are suppressed, and a log line
    /// reports their number. `0` disables the limit.
    pub count: u64,
    /// Length of the period for `count`. It begins with the first message.
    pub period: Period,
}

impl Default for RepeatLimit {
    /// The limit permits a burst in which a hundred regions change their leader, but not a loop
    /// that fails.
    fn default() -> Self {
        RepeatLimit { count: 100, period: Period::secs(10) }
    }
}

/// Limits the repetitions of each message.
pub(crate) struct Repeats<D> {
    pub(crate) drain: D,
    limit: RepeatLimit,
    clock: Arc<dyn Clock>,
    call_sites: AssertUnwindSafe<Mutex<CallSites>>,
}

/// The counters of all statements. There are at most as many as statements in the code.
#[derive(Default)]
struct CallSites {
    counts: BTreeMap<CallSite, Count>,
    /// The end of the first period, so that most messages do not have to check all counters.
    next_end: Option<Instant>,
}

/// File, line, column and level of the statement.
type CallSite = (&'static str, u32, u32, usize);

struct Count {
    seen: u64,
    end: Instant,
    level: Level,
    message: String,
    location: RecordLocation,
}

impl<D> Repeats<D> {
    pub(crate) fn new(limit: RepeatLimit, clock: Arc<dyn Clock>, drain: D) -> Self {
        Repeats { drain, limit, clock, call_sites: AssertUnwindSafe::default() }
    }

    /// Counts a message. Returns whether it is written, and the counters whose period has ended.
    fn admit(&self, record: &Record<'_>) -> (bool, Vec<Count>) {
        if self.limit.count == 0 || !is_limited(record.level()) {
            return (true, Vec::new());
        }
        let now = self.clock.now();
        let mut call_sites = self.call_sites.lock();
        let ended = call_sites.take_ended(now);
        let seen = call_sites.count(record, now + self.limit.period.get());
        (seen <= self.limit.count, ended)
    }
}

impl CallSites {
    fn take_ended(&mut self, now: Instant) -> Vec<Count> {
        if self.next_end.is_none_or(|end| now < end) {
            return Vec::new();
        }
        let ended = self.counts.extract_if(.., |_, count| count.end <= now);
        let ended = ended.map(|(_, count)| count).collect();
        self.next_end = self.counts.values().map(|count| count.end).min();
        ended
    }

    fn count(&mut self, record: &Record<'_>, end: Instant) -> u64 {
        let location = *record.location();
        let level = record.level();
        let call_site = (location.file, location.line, location.column, level.as_usize());
        let count = self.counts.entry(call_site).or_insert_with(|| Count {
            seen: 0,
            end,
            level,
            message: record.msg().to_string(),
            location,
        });
        count.seen += 1;
        self.next_end = self.next_end.or(Some(end));
        count.seen
    }
}

impl<D: Drain<Ok = ()>> Repeats<D> {
    /// Reports all suppressed messages, even if their periods have not ended. For closing the log.
    pub(crate) fn report(&self) -> Result<(), D::Err> {
        let call_sites = std::mem::take(&mut *self.call_sites.lock());
        call_sites.counts.into_values().try_for_each(|count| self.report_one(&count))
    }

    fn report_one(&self, count: &Count) -> Result<(), D::Err> {
        let suppressed = count.seen.saturating_sub(self.limit.count);
        if suppressed == 0 {
            return Ok(());
        }
        let call_site = RecordStatic { location: &count.location, tag: "", level: count.level };
        let values = slog::kv!("count" => suppressed, "message" => &count.message);
        let no_context = slog::o!().into();
        self.drain.log(
            &Record::new(&call_site, &format_args!("repeats suppressed"), BorrowedKV(&values)),
            &no_context,
        )
    }
}

impl<D: Drain<Ok = ()>> Drain for Repeats<D> {
    type Ok = ();
    type Err = D::Err;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), D::Err> {
        let (may_pass, ended) = self.admit(record);
        // Written without the lock, so that a slow disk delays only the threads that log.
        ended.iter().try_for_each(|count| self.report_one(count))?;
        if may_pass { self.drain.log(record, values) } else { Ok(()) }
    }

    fn is_enabled(&self, level: Level) -> bool {
        self.drain.is_enabled(level)
    }
}

fn is_limited(level: Level) -> bool {
    match level {
        Level::Error | Level::Warning | Level::Info => true,
        Level::Critical | Level::Debug | Level::Trace => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use slog::{Logger, debug, info, warn};

    use super::*;
    use crate::clock::ManualClock;
    use crate::testing::capture::{Capture, CaptureDrain};

    /// Returns a log with at most two equal messages in ten seconds, and what it has written.
    fn limited() -> (Logger, Arc<Repeats<CaptureDrain>>, Capture, ManualClock) {
        let clock = ManualClock::new();
        let capture = Capture::new(100, Arc::new(clock.clone()));
        let limit = RepeatLimit { count: 2, period: Period::secs(10) };
        let repeats = Repeats::new(limit, Arc::new(clock.clone()), CaptureDrain(capture.clone()));
        let repeats = Arc::new(repeats);
        (Logger::root(Arc::clone(&repeats), slog::o!()), repeats, capture, clock)
    }

    fn lines(capture: &Capture) -> Vec<String> {
        capture.take().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn beyond_the_limit_only_a_count_is_written() {
        let (log, _, capture, clock) = limited();
        let complain = |store| warn!(log, "message not sent"; "store" => store);
        (1..=5).for_each(complain);
        let shown = ["warn  message not sent store=1", "warn  message not sent store=2"];
        assert_eq!(lines(&capture), shown);

        clock.advance(Duration::from_secs(9));
        info!(log, "something else");
        assert_eq!(lines(&capture), ["info  something else"], "the period is not over");
        clock.advance(Duration::from_secs(1));
        complain(6);
        let shown = [
            "warn  repeats suppressed count=3 message=message not sent",
            "warn  message not sent store=6",
        ];
        assert_eq!(lines(&capture), shown);
    }

    #[test]
    fn any_record_flushes_expired_counts() {
        let (log, _, capture, clock) = limited();
        (0..3).for_each(|_| warn!(log, "first"));
        clock.advance(Duration::from_secs(4));
        (0..4).for_each(|_| warn!(log, "second"));
        lines(&capture);
        clock.advance(Duration::from_secs(7));
        info!(log, "other");
        let first = "warn  repeats suppressed count=1 message=first";
        assert_eq!(lines(&capture), [first, "info  other"]);
        clock.advance(Duration::from_secs(3));
        info!(log, "other again");
        let second = "warn  repeats suppressed count=2 message=second";
        assert_eq!(lines(&capture), [second, "info  other again"]);
    }

    #[test]
    fn debug_is_unlimited_and_report_flushes_all_counts() {
        let (log, repeats, capture, _) = limited();
        (0..3).for_each(|_| debug!(log, "step"));
        assert_eq!(lines(&capture).len(), 3);
        (0..3).for_each(|_| warn!(log, "odd"));
        lines(&capture);
        assert!(repeats.report().is_ok());
        assert_eq!(lines(&capture), ["warn  repeats suppressed count=1 message=odd"]);
        assert!(repeats.report().is_ok());
        assert_eq!(lines(&capture), [""; 0]);
    }
}
