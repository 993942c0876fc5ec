//! The time of day on which most machines agree.
//!
//! The estimate advances with the monotonic clock. It jumps only if a majority says that it is too early, or too late.
//! With three clocks that is their median. With two of three that differ, it stays where it was. A single machine is
//! its own majority.

use std::collections::BTreeMap;
use std::time::Duration;

use util::clock::Instant;

use crate::time::tso::{Time, ms};

/// After this time, a sample no longer counts.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(3);

/// Clocks agree if they differ by at most this many milliseconds.
const TOLERANCE_MS: i128 = 400;

/// A clock is reported if it is off by more than this.
const OFFSET_MAX_MS: i128 = 1000;

/// The time of day at a moment.
#[derive(Clone, Copy, Debug)]
pub struct TimeOfDay {
    /// The monotonic clock.
    pub now: Instant,
    /// The earliest and the latest time that it may be, in milliseconds since 1970. They are equal once a majority has
    /// agreed, and unknown until a majority has responded.
    pub bounds: Option<(u64, u64)>,
}

impl TimeOfDay {
    /// Returns a time that has certainly been reached.
    pub fn earliest(self) -> Time {
        Time { now: self.now, wall_ms: self.bounds.map_or(0, |(earliest, _)| earliest) }
    }

    /// Returns the time, if it is certain.
    pub fn agreed(self) -> Option<u64> {
        let (earliest, latest) = self.bounds?;
        if earliest == latest { Some(earliest) } else { None }
    }
}

/// Bounds on the difference between a wall clock and the monotonic clock of this machine, in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Offset {
    low: i128,
    high: i128,
}

impl Offset {
    /// The wall clock was read between `sent` and `received`.
    fn new(wall_ms: u64, sent: Instant, received: Instant) -> Self {
        let wall = i128::from(wall_ms);
        Offset { low: wall - monotonic_ms(received), high: wall - monotonic_ms(sent) }
    }
}

fn monotonic_ms(now: Instant) -> i128 {
    ms(now.since(Instant::default())).into()
}

/// The clocks of all servers, by their names.
#[derive(Debug)]
pub struct ClockQuorum {
    /// The other servers that vote, once they are known.
    voters: Option<Vec<String>>,
    samples: BTreeMap<String, (Instant, Offset)>,
    estimate: Option<Offset>,
}

impl ClockQuorum {
    /// Returns the clock of a single machine.
    pub fn single() -> Self {
        ClockQuorum { voters: Some(Vec::new()), samples: BTreeMap::new(), estimate: None }
    }

    /// Sets the other servers that vote. With `None` there is no majority.
    pub fn set_voters(&mut self, voters: Option<Vec<String>>) {
        self.voters = voters;
    }

    /// Records the clock of another server, from the response to a request.
    pub fn add_sample(&mut self, server: &str, wall_ms: u64, sent: Instant, received: Instant) {
        self.samples.insert(server.to_owned(), (sent, Offset::new(wall_ms, sent, received)));
    }

    fn sample(&self, server: &str, now: Instant) -> Option<Offset> {
        let (sent, offset) = self.samples.get(server)?;
        (now.since(*sent) <= SAMPLE_AGE_MAX).then_some(*offset)
    }

    /// Returns the narrowest bounds that a majority supports on each side.
    fn majority(&self, own: Time) -> Option<Offset> {
        let voters = self.voters.as_ref()?;
        let others = voters.iter().filter_map(|voter| self.sample(voter, own.now));
        let mut offsets: Vec<_> =
            others.chain([Offset::new(own.wall_ms, own.now, own.now)]).collect();
        let last_of_majority = voters.len().div_ceil(2);
        offsets.sort_by_key(|it| -it.low);
        let low = offsets.get(last_of_majority)?.low;
        offsets.sort_by_key(|it| it.high);
        Some(Offset { low, high: offsets[last_of_majority].high })
    }

    /// Returns the time of day, given the clocks of this machine.
    pub fn read(&mut self, own: Time) -> TimeOfDay {
        if let Some(majority) = self.majority(own) {
            let old = self.estimate.unwrap_or(majority);
            // Two majorities overlap, so the bounds are in order.
            let [low, high] = [old.low, old.high].map(|it| it.clamp(majority.low, majority.high));
            let high = if high - low <= TOLERANCE_MS { low } else { high };
            self.estimate = Some(Offset { low, high });
        }
        let at = |offset| u64::try_from(monotonic_ms(own.now) + offset).unwrap_or_default();
        TimeOfDay { now: own.now, bounds: self.estimate.map(|it| (at(it.low), at(it.high))) }
    }

    /// Returns the servers whose clocks are wrong, with the milliseconds by which they are ahead. `me` names this one.
    pub fn outliers<'a>(&'a self, me: &'a str, own: Time) -> Vec<(&'a str, i128)> {
        let Some(estimate) = self.estimate else { return Vec::new() };
        let others =
            self.samples.keys().filter_map(|it| Some((it.as_str(), self.sample(it, own.now)?)));
        let all = others.chain([(me, Offset::new(own.wall_ms, own.now, own.now))]);
        let errors = all.map(|(name, it)| {
            (name, (it.low - estimate.high).max(0) + (it.high - estimate.low).min(0))
        });
        errors.filter(|(_, error)| error.abs() > OFFSET_MAX_MS).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the bounds at a second, if this machine and the others that respond show these seconds.
    fn read(quorum: &mut ClockQuorum, second: u64, own: u64, others: &[u64]) -> Option<(u64, u64)> {
        let now = Instant::from_start(Duration::from_secs(second));
        for (name, wall) in ["b", "c"].into_iter().zip(others) {
            quorum.add_sample(name, wall * 1000, now, now);
        }
        let bounds = quorum.read(Time { now, wall_ms: own * 1000 }).bounds;
        bounds.map(|(earliest, latest)| (earliest / 1000, latest / 1000))
    }

    #[test]
    fn only_a_majority_moves_the_time() {
        let mut quorum = ClockQuorum::single();
        quorum.set_voters(Some(vec!["b".to_owned(), "c".to_owned()]));
        for (second, own, others, expected, why) in [
            (0, 9000, &[][..], None, "one clock at the start"),
            (10, 9000, &[110], Some((110, 9000)), "two that differ"),
            (20, 9000, &[120, 120], Some((120, 120)), "the own clock is ahead"),
            (30, 9000, &[130], Some((130, 130)), "and another machine is down"),
            (40, 1, &[140], Some((140, 140)), "the own clock is behind"),
            (50, 9000, &[], Some((150, 150)), "no other machine responds"),
            (60, 160, &[7000, 7000], Some((7000, 7000)), "most clocks jump"),
            (70, 170, &[170, 7010], Some((170, 170)), "and return"),
        ] {
            assert_eq!(read(&mut quorum, second, own, others), expected, "{why}");
        }
        let own = Time { now: Instant::from_start(Duration::from_secs(70)), wall_ms: 170_000 };
        assert_eq!(quorum.outliers("a", own), [("c", 6_840_000)]);
    }

    #[test]
    fn a_single_machine_trusts_its_clock() {
        let mut quorum = ClockQuorum::single();
        assert_eq!(read(&mut quorum, 0, 100, &[]), Some((100, 100)));
        assert_eq!(read(&mut quorum, 1, 9000, &[101, 101]), Some((9000, 9000)));
    }
}
