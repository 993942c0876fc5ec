//! Counts the events of a run. A run in which an event is too rare has insufficient coverage, and fails.

use std::fmt;
use std::ops::AddAssign;

/// The counts of one or more runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of runs.
    pub seeds: u64,
    /// Steps of both phases.
    pub steps: u64,
    /// Messages that arrived.
    pub messages: u64,
    /// Elections of a leader.
    pub elections: u64,
    /// Crashes of machines.
    pub crashes: u64,
    /// Snapshots that were installed.
    pub snapshots: u64,
    /// Members that were added or removed.
    pub changes: u64,
    /// Joint configurations that were entered.
    pub joints: u64,
    /// Leader transfers for which the leader has sent a timeout-now message.
    pub transfers: u64,
    /// Entries that were applied, counted on each machine.
    pub applied: u64,
    /// Reads that a round of heartbeats has confirmed, and that were served.
    pub reads: u64,
    /// Reads that were served under a lease.
    pub lease_reads: u64,
    /// Changes of the network, including repairs.
    pub disturbances: u64,
    /// Compactions of a log.
    pub compactions: u64,
}

impl Counts {
    /// Returns the events that occurred too rarely.
    pub fn missing(&self) -> Vec<&'static str> {
        let all = [
            (self.elections, "elections"),
            (self.crashes, "crashes"),
            (self.snapshots, "snapshots"),
            (self.changes, "membership changes"),
            (self.joints, "joint configurations"),
            (self.transfers, "transfers"),
            (self.applied, "applied entries"),
            (self.reads, "reads"),
            (self.lease_reads, "reads under a lease"),
            (self.disturbances, "network changes"),
            (self.compactions, "compactions"),
        ];
        // Each event must occur at least once in ten seeds.
        let wanted = self.seeds / 10;
        all.iter().filter(|(count, _)| *count <= wanted).map(|(_, name)| *name).collect()
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        let Counts {
            seeds,
            steps,
            messages,
            elections,
            crashes,
            snapshots,
            changes,
            joints,
            transfers,
            applied,
            reads,
            lease_reads,
            disturbances,
            compactions,
        } = other;
        self.seeds += seeds;
        self.steps += steps;
        self.messages += messages;
        self.elections += elections;
        self.crashes += crashes;
        self.snapshots += snapshots;
        self.changes += changes;
        self.joints += joints;
        self.transfers += transfers;
        self.applied += applied;
        self.reads += reads;
        self.lease_reads += lease_reads;
        self.disturbances += disturbances;
        self.compactions += compactions;
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} seeds, {} steps, {} messages, {} elections, {} crashes, {} snapshots, {} membership changes, \
             {} joint configurations, {} transfers, {} entries applied, {} reads, {} reads under a lease, \
             {} compactions, {} network changes",
            self.seeds,
            self.steps,
            self.messages,
            self.elections,
            self.crashes,
            self.snapshots,
            self.changes,
            self.joints,
            self.transfers,
            self.applied,
            self.reads,
            self.lease_reads,
            self.compactions,
            self.disturbances,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_events_lists_the_missing_ones() {
        let idle = Counts { seeds: 100, steps: 1_000_000, elections: 500, ..Counts::default() };
        assert!(!idle.missing().contains(&"elections"));
        assert!(idle.missing().contains(&"crashes"));
    }
}
