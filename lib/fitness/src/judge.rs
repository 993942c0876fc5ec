//! Turns the failures of probes into a verdict.
//!
//! The judge adds up for how long each probe has failed in the last twelve seconds. So a single hiccup does not matter,
//! and neither do the good moments of a server that hangs again and again.

use std::collections::VecDeque;
use std::time::Duration;

use proto::raft_serverpb::Fitness;
use util::clock::Instant;
use util::disk::Work;

const WINDOW: Duration = Duration::from_secs(12);

/// How long a server must not have been unfit before it is fit again.
const RECOVERY: Duration = Duration::from_mins(1);

/// Something that a leader needs in order to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    Timer,
    Connection,
    Disk(Work),
    Timestamp,
}

impl Probe {
    /// If several probes fail, the first is the likely cause.
    fn all() -> impl Iterator<Item = Probe> {
        let disk = Work::ALL.map(Probe::Disk);
        [Probe::Timer, Probe::Connection].into_iter().chain(disk).chain([Probe::Timestamp])
    }

    /// A server is unfit if the probe has failed for longer than this, and suspect after half of that time.
    fn limit(self) -> Duration {
        match self {
            Probe::Timer | Probe::Connection | Probe::Disk(_) => Duration::from_secs(3),
            // After an election, one store may need some seconds longer than another to find the new scheduler.
            Probe::Timestamp => Duration::from_secs(6),
        }
    }

    pub(super) fn reason(self) -> &'static str {
        match self {
            Probe::Timer => "its process is paused or starved of CPU time",
            Probe::Connection => "its connections to most other servers fail",
            Probe::Disk(Work::RaftLoop) => "its Raft loop hangs",
            Probe::Disk(Work::Apply) => "its apply thread hangs",
            Probe::Disk(Work::Log | Work::WriteProbe) => "its synced writes are slow or fail",
            Probe::Disk(Work::ReadProbe) => "its reads from the disk are slow or fail",
            Probe::Timestamp => "it gets no timestamps from the scheduler in time",
        }
    }
}

#[derive(Debug)]
struct Failure {
    probe: Probe,
    duration: Duration,
    ended: Instant,
}

/// The recent failures of one server.
#[derive(Debug, Default)]
pub(super) struct Judge {
    failures: VecDeque<Failure>,
    /// When the server was last unfit.
    unfit_at: Option<Instant>,
    fitness: Fitness,
}

impl Judge {
    /// Records that a probe has been failing for this long.
    pub(super) fn record(&mut self, probe: Probe, duration: Duration, now: Instant) {
        if !duration.is_zero() {
            self.failures.push_back(Failure { probe, duration, ended: now });
        }
    }

    /// Forgets old failures, and renews the verdict.
    ///
    /// A fault that hits all servers makes all of them suspect before the first is unfit, and they stay suspect until the
    /// last is no longer unfit. That is why such a fault moves nothing.
    pub(super) fn tick(&mut self, now: Instant) {
        self.failures.retain(|failure| now.since(failure.ended) < WINDOW);
        let was_unfit = self.unfit_at.is_some_and(|at| now.since(at) < RECOVERY);
        let tolerated = |probe: Probe| if was_unfit { Duration::ZERO } else { probe.limit() / 2 };
        self.fitness = if self.failing().is_some() {
            self.unfit_at = Some(now);
            Fitness::Unfit
        } else if Probe::all().any(|probe| self.failed_for(probe) > tolerated(probe)) {
            Fitness::Suspect
        } else if was_unfit {
            Fitness::Recovering
        } else {
            Fitness::Fit
        };
    }

    pub(super) fn fitness(&self) -> Fitness {
        self.fitness
    }

    pub(super) fn failed_for(&self, probe: Probe) -> Duration {
        self.failures.iter().filter(|it| it.probe == probe).map(|it| it.duration).sum()
    }

    /// Returns the probe that makes the server unfit.
    pub(super) fn failing(&self) -> Option<Probe> {
        Probe::all().find(|probe| self.failed_for(*probe) > probe.limit())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the initials of the verdicts. A `-` is a second in which the probe fails, a `+` is one in which it passes,
    /// and a `*` is a minute in which it passes.
    fn verdicts(probe: Probe, results: &str) -> String {
        let mut judge = Judge::default();
        let mut now = Instant::default();
        let verdict = |result| {
            now = now + Duration::from_secs(if result == '*' { 60 } else { 1 });
            judge.record(probe, Duration::from_secs((result == '-').into()), now);
            judge.tick(now);
            &judge.fitness().as_str_name()[..1]
        };
        results.chars().map(verdict).collect()
    }

    #[test]
    fn only_a_lasting_or_recurring_failure_makes_a_server_unfit() {
        let log = Probe::Disk(Work::Log);
        for (probe, results, expected) in [
            (log, "-+++++++++++-+", "FFFFFFFFFFFFFF"),
            (log, "----+++++++++++++*", "FSSUUUUUUUUUSSSRRF"),
            (log, "-++-++-++-++-++-++", "FFFSSSSSSUUUUUUUUU"),
            (Probe::Timestamp, "-------", "FFFSSSU"),
        ] {
            assert_eq!(verdicts(probe, results), expected, "{results}");
        }
    }
}
