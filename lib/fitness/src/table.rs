//! Who can reach whom.
//!
//! Each server reports to which servers it can open a connection, and these reports are the rows of a table. A cut link has
//! two ends, and only the other links show which end is at fault. Suppose that scheduler A hears from no store:
//!
//! ```text
//!   from \ to      A      B      store 1   store 2
//!   A                     yes    no        no
//!   B              yes           yes       yes
//!   the stores     (A cannot fetch their rows)
//! ```
//!
//! Since B reaches the stores, the fault is A's. If B did not reach them either, the stores might just be stopped.

use proto::tinykvext::FitnessReport;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Store,
    Scheduler,
}

/// A server, and what it reports.
pub(super) struct Row<'a> {
    pub(super) kind: Kind,
    pub(super) name: &'a str,
    pub(super) machine: &'a str,
    /// `None` if the server does not respond.
    pub(super) report: Option<&'a FitnessReport>,
}

impl Row<'_> {
    fn reaches(&self, other: &Row<'_>) -> bool {
        self.report.is_some_and(|it| it.reached.iter().any(|name| name == other.name))
    }

    fn misses(&self, other: &Row<'_>) -> bool {
        self.report.is_some_and(|it| it.unreached.iter().any(|name| name == other.name))
    }

    fn is_cut_from(&self, other: &Row<'_>) -> bool {
        self.misses(other) || other.misses(self)
    }

    /// A link about which neither end reports anything is not cut, but it does not count as working either.
    fn works_with(&self, other: &Row<'_>) -> bool {
        (self.reaches(other) || other.reaches(self)) && !self.is_cut_from(other)
    }
}

/// Returns whether a server is cut off from most stores or from most schedulers, by a fault at its own end.
pub(super) fn is_isolated(own: &Row<'_>, others: &[Row<'_>]) -> bool {
    let is_one_machine = others.iter().all(|other| other.machine == own.machine);
    let has_remote_link = |server: &Row<'_>| {
        let mut remote = others.iter().filter(|it| is_one_machine || it.machine != server.machine);
        remote.any(|third| server.works_with(third))
    };
    // A server that is stopped, or whose machine has lost its network, is cut off from everybody, and accuses nobody.
    let is_credible = |server: &Row<'_>| {
        let is_running = others.iter().any(|third| server.works_with(third));
        is_running && others.iter().filter(|it| it.machine == server.machine).any(has_remote_link)
    };
    [Kind::Store, Kind::Scheduler].into_iter().any(|kind| {
        let servers = others.iter().filter(|other| other.kind == kind);
        let accusers = servers.clone().filter(|it| it.is_cut_from(own) && is_credible(it)).count();
        // The server has a vote too, so one word against another decides nothing.
        let voters = servers.count() + usize::from(own.kind == kind);
        2 * accusers > voters
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the isolated servers. Digits are stores and letters are schedulers, and spaces separate the machines. In `cuts`,
    /// `12>a` means that the stores 1 and 2 cannot open a connection to the scheduler `a`.
    fn isolated(machines: &str, stopped: &str, cuts: &str, reports_reached: bool) -> String {
        let names: Vec<_> = machines.replace(' ', "").chars().map(String::from).collect();
        let opens = |from: &str, to: &str| {
            let mut cuts = cuts.split(' ').filter_map(|cut| cut.split_once('>'));
            !stopped.contains(to) && !cuts.any(|cut| cut.0.contains(from) && cut.1.contains(to))
        };
        let report = |from: &String| {
            let others = names.iter().filter(|to| *to != from).cloned();
            let (mut reached, unreached): (Vec<_>, _) = others.partition(|to| opens(from, to));
            reached.retain(|_| reports_reached);
            FitnessReport { reached, unreached, ..FitnessReport::default() }
        };
        let reports: Vec<_> = names.iter().map(report).collect();
        let is_unfit = |own: &&str| {
            let rows = names.iter().zip(&reports).map(|(name, report)| Row {
                kind: if name.parse::<u8>().is_ok() { Kind::Store } else { Kind::Scheduler },
                name,
                machine: machines.split(' ').find(|it| it.contains(name)).unwrap(),
                report: (name == own || opens(own, name)).then_some(report),
            });
            let (own, others): (Vec<_>, Vec<_>) = rows.partition(|row| row.name == *own);
            is_isolated(&own[0], &others)
        };
        names
            .iter()
            .map(String::as_str)
            .filter(|it| !stopped.contains(it))
            .filter(is_unfit)
            .collect()
    }

    #[test]
    fn the_end_of_a_cut_link_that_others_cannot_reach_either_is_at_fault() {
        const SEPARATE: &str = "1 2 3 a b c";
        const SHARED: &str = "1a 2b 3c";
        for (machines, stopped, cuts, expected) in [
            (SEPARATE, "", "1>2", ""),
            (SEPARATE, "3", "1>2", ""),
            (SEPARATE, "c", "1>a", ""),
            (SEPARATE, "123", "", ""),
            (SEPARATE, "", "123>a a>123", "a"),
            (SEPARATE, "3", "123>a a>123", "a"),
            (SEPARATE, "c", "123>a", "a"),
            (SEPARATE, "3", "2abc>1", "1"),
            (SHARED, "3c", "2b>1a", ""),
            (SHARED, "3c", "12>a a>12", "a"),
            (SHARED, "", "2b3c>1a", "1a"),
            ("1 2a 3", "3", "2a>1", ""),
            ("1 a b c", "", "1>a a>1", "a"),
            ("123a", "", "23a>1", "1"),
        ] {
            assert_eq!(isolated(machines, stopped, cuts, true), expected, "{machines}: {cuts}");
            assert_eq!(isolated(machines, stopped, cuts, false), "", "unknown links prove nothing");
        }
    }
}
