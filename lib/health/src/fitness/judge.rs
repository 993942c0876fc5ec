//! Turns the results of probes into a verdict.
//!
//! Each probe has a *debt*, which grows with the time in which the probe fails, and shrinks while it passes. So a
//! single failure does not matter, and neither does a single success of a server that mostly fails.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::raft_serverpb::Fitness;
use proto::tinykvext::FitnessReport;
use util::clock::Instant;

/// One result stands for at most this much time, so that one long pause of the process is one failure.
const RESULT_MAX: Duration = Duration::from_millis(1500);

/// How far a debt may grow beyond its limit. It bounds the time that a verdict outlasts its cause.
const EXCESS_MAX: Duration = Duration::from_secs(1);

/// How long a server must not have been unfit before it is fit again.
const RECOVERY: Duration = Duration::from_mins(1);

/// A small piece of the work that clients ask of a server. If several probes fail, the first is the likely cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    Timer,
    Connection,
    Write,
    Read,
    Timestamp,
}

impl Probe {
    /// Returns the debt at which a server is unfit.
    pub(super) fn limit(self) -> Duration {
        match self {
            Probe::Timer | Probe::Connection | Probe::Write | Probe::Read => Duration::from_secs(3),
            // After an election, one store may need some seconds longer than another to find the new scheduler.
            Probe::Timestamp => Duration::from_secs(6),
        }
    }

    /// Returns how many seconds of success make up for one of failure. Load may slow down most probes at times, but it
    /// does not delay a timer, so a process that is paused for a fifth of the time is already unfit.
    fn seconds_to_repay(self) -> u32 {
        if self == Probe::Timer { 4 } else { 1 }
    }

    pub(super) fn reason(self) -> &'static str {
        match self {
            Probe::Timer => "its process is paused or starved of CPU time",
            Probe::Connection => "other servers cannot open a connection to it",
            Probe::Write => "its synced writes are slow or fail",
            Probe::Read => "its reads from the disk are slow or fail",
            Probe::Timestamp => "it gets no timestamps from the scheduler in time",
        }
    }
}

/// The result of a probe.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) has_passed: bool,
    /// The time since the previous result.
    pub(super) elapsed: Duration,
}

impl Sample {
    /// Returns a debt after this result.
    pub(super) fn applied_to(self, debt: Duration, limit: Duration) -> Duration {
        let time = self.elapsed.min(RESULT_MAX);
        if self.has_passed {
            debt.saturating_sub(time)
        } else {
            (debt + time).min(limit + EXCESS_MAX)
        }
    }
}

/// The probes of one server, and the reports of its peers.
#[derive(Debug, Default)]
pub(super) struct Judge {
    debts: BTreeMap<Probe, Duration>,
    /// The debt of the timestamp probe, including the failures that are not this server's fault.
    without_timestamps: Duration,
    /// When the server was last unfit.
    unfit_at: Option<Instant>,
    pub(super) peers: Vec<FitnessReport>,
    /// On a scheduler, the reports of the stores, by their addresses.
    pub(super) stores: BTreeMap<String, FitnessReport>,
}

impl Judge {
    pub(super) fn record(&mut self, probe: Probe, mut sample: Sample, now: Instant) {
        if probe == Probe::Timestamp {
            self.without_timestamps = sample.applied_to(self.without_timestamps, probe.limit());
            // If no store gets timestamps, the fault is the scheduler's.
            sample.has_passed |= !self.peers.iter().any(|peer| peer.has_timestamps);
        }
        if sample.has_passed {
            sample.elapsed /= probe.seconds_to_repay();
        }
        let debt = self.debts.entry(probe).or_default();
        *debt = sample.applied_to(*debt, probe.limit());
        if self.failing().is_some() {
            self.unfit_at = Some(now);
        }
    }

    /// Returns whether at least half of the peers, and of the stores, can open a connection to the server with this name.
    pub(super) fn is_reached(&self, name: &str) -> bool {
        let fails = |report: &&FitnessReport| report.unreached.iter().any(|it| it == name);
        2 * self.peers.iter().filter(fails).count() <= self.peers.len()
            && 2 * self.stores.values().filter(fails).count() <= self.stores.len()
    }

    pub(super) fn has_timestamps(&self) -> bool {
        self.debts.contains_key(&Probe::Timestamp) && self.without_timestamps.is_zero()
    }

    /// Returns the probe that makes the server unfit.
    pub(super) fn failing(&self) -> Option<Probe> {
        self.debts.iter().find(|(probe, debt)| **debt >= probe.limit()).map(|(probe, _)| *probe)
    }

    /// A fault that hits all servers makes all of them suspect before the first is unfit, and they stay suspect until the
    /// last is no longer unfit. That is why such a fault moves nothing.
    pub(super) fn fitness(&self, now: Instant) -> Fitness {
        let was_unfit = self.unfit_at.is_some_and(|at| now.since(at) < RECOVERY);
        let tolerated = if was_unfit { Duration::ZERO } else { RESULT_MAX };
        if self.failing().is_some() {
            Fitness::Unfit
        } else if self.debts.values().any(|debt| *debt > tolerated) {
            Fitness::Suspect
        } else if was_unfit {
            Fitness::Recovering
        } else {
            Fitness::Fit
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the initials of the verdicts after some results. A `+` passes and a `-` fails, each after a second. A `!`
    /// fails and a `*` passes after a minute.
    fn verdicts(judge: &mut Judge, probe: Probe, results: &str) -> String {
        let mut now = Instant::default();
        let verdict = |result| {
            let elapsed = Duration::from_secs(if "!*".contains(result) { 60 } else { 1 });
            now = now + elapsed;
            judge.record(probe, Sample { has_passed: "+*".contains(result), elapsed }, now);
            &judge.fitness(now).as_str_name()[..1]
        };
        results.chars().map(verdict).collect()
    }

    #[test]
    fn only_a_lasting_failure_makes_a_server_unfit() {
        for (probe, results, expected) in [
            (Probe::Write, "-+-+-+-+", "FFFFFFFF"),
            (Probe::Write, "------+++++*", "FSUUUUUSSRRF"),
            (Probe::Write, "--+--+--", "FSFSUSUU"),
            (Probe::Timer, "+!++", "FFFF"),
            (Probe::Timer, "-+-+-+-+", "FFSFSSUU"),
        ] {
            assert_eq!(verdicts(&mut Judge::default(), probe, results), expected, "{results}");
        }
    }

    #[test]
    fn missing_timestamps_count_only_while_a_peer_gets_some() {
        for (has_timestamps, expected) in [(false, "FFFFFFF"), (true, "FSSSSUU")] {
            let peers = vec![FitnessReport { has_timestamps, ..FitnessReport::default() }];
            let mut judge = Judge { peers, ..Judge::default() };
            assert_eq!(verdicts(&mut judge, Probe::Timestamp, "-------"), expected);
            assert!(!judge.has_timestamps());
        }
    }

    #[test]
    fn one_cut_link_does_not_fail_the_connection_probe() {
        let report =
            |name: &str| FitnessReport { unreached: vec![name.into()], ..FitnessReport::default() };
        for (unreached, expected) in [(["a", "b"], true), (["a", "a"], false)] {
            let judge = Judge { peers: unreached.map(report).into(), ..Judge::default() };
            assert_eq!(judge.is_reached("a"), expected);
        }
    }
}
