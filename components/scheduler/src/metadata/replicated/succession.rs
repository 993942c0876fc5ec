//! Lets the fittest scheduler lead, without leaving the cluster with no leader at all.
//!
//! Both rules compare a scheduler with the others. If all of them are unfit, for example because all disks are slow, the
//! leader stays, and no follower holds back.

use std::collections::BTreeMap;
use std::time::Duration;

use fitness::Fitness;
use proto::tinykvext::FitnessReport;
use util::clock::Instant;

/// For how long a successor must have been better. A fault that hits all schedulers shows in their reports within this time.
const BETTER_MIN: Duration = Duration::from_secs(4);

/// A scheduler gives way at most once in this time. If it was elected again, the others cannot lead after all.
const GIVE_WAY_PERIOD: Duration = Duration::from_secs(30);

/// How long a follower lets a fitter one go first.
const HEAD_START: Duration = Duration::from_secs(1);

/// How this scheduler compares with the others.
#[derive(Default)]
pub(super) struct Succession {
    own: Fitness,
    others: BTreeMap<String, Rival>,
    gave_way_at: Option<Instant>,
}

struct Rival {
    fitness: Fitness,
    /// Since when its probes have passed while those of this scheduler have failed.
    better_since: Option<Instant>,
}

impl Succession {
    pub(super) fn observe(
        &mut self,
        own: Fitness,
        reports: &BTreeMap<String, FitnessReport>,
        now: Instant,
    ) {
        self.own = own;
        let before = std::mem::take(&mut self.others);
        for (name, report) in reports {
            let fitness = report.fitness();
            let is_better = fitness < Fitness::Suspect && own >= Fitness::Suspect;
            let since = before.get(name).and_then(|rival| rival.better_since).unwrap_or(now);
            self.others
                .insert(name.clone(), Rival { fitness, better_since: is_better.then_some(since) });
        }
    }

    /// Returns whether the leader resigns now.
    pub(super) fn give_way(&mut self, now: Instant) -> bool {
        let mut better = self.others.values().filter_map(|rival| rival.better_since);
        let has_successor = better.any(|since| now.since(since) >= BETTER_MIN);
        let is_allowed = self.gave_way_at.is_none_or(|at| now.since(at) >= GIVE_WAY_PERIOD);
        let gives_way = self.own == Fitness::Unfit && has_successor && is_allowed;
        if gives_way {
            self.gave_way_at = Some(now);
        }
        gives_way
    }

    /// Returns how much longer than the lease a follower waits before it campaigns. It does not wait for the `leader` whose
    /// lease has ended, because the report of a dead scheduler stays for some seconds.
    pub(super) fn wait(&self, leader: Option<&str>) -> Duration {
        let mut rivals = self.others.iter().filter(|(name, _)| Some(name.as_str()) != leader);
        if rivals.any(|(_, rival)| rival.fitness < self.own) { HEAD_START } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe(succession: &mut Succession, own: char, rival: char, now: Instant) {
        let fitness = |initial| {
            let all = [Fitness::Fit, Fitness::Recovering, Fitness::Suspect, Fitness::Unfit];
            all.into_iter().find(|it| it.as_str_name().starts_with(initial)).unwrap()
        };
        let report = FitnessReport { fitness: fitness(rival).into(), ..FitnessReport::default() };
        succession.observe(fitness(own), &[("rival".to_owned(), report)].into(), now);
    }

    #[test]
    fn a_leader_gives_way_only_to_a_scheduler_that_has_been_better_for_a_while() {
        // Each letter is the verdict of one second.
        for (own, rival, expected) in [
            ("FSSUUUUUU", "FFFFFFFFF", &[5][..]),
            ("FSSUUUUUU", "FFFFSSUUU", &[]),
            ("UUUUUUUUU", "RRRSRRRSR", &[]),
            ("UUUUUUUUU", "USSRRRRRR", &[7]),
            ("SSSSSSSSS", "FFFFFFFFF", &[]),
        ] {
            let mut succession = Succession::default();
            let mut resignations = Vec::new();
            for (second, (own, rival)) in (0..).zip(own.chars().zip(rival.chars())) {
                let now = Instant::from_start(Duration::from_secs(second));
                observe(&mut succession, own, rival, now);
                resignations.extend(succession.give_way(now).then_some(second));
            }
            assert_eq!(resignations, expected, "{own} against {rival}");
        }
    }

    #[test]
    fn the_fittest_follower_campaigns_at_once() {
        for (own, rival, leader, waits) in
            [('U', 'U', None, false), ('R', 'F', None, true), ('U', 'F', Some("rival"), false)]
        {
            let mut succession = Succession::default();
            observe(&mut succession, own, rival, Instant::default());
            assert_eq!(!succession.wait(leader).is_zero(), waits);
        }
    }
}
