//! Counts the events of a run. A run in which an event is too rare has insufficient coverage, and fails.

use std::fmt;
use std::ops::AddAssign;

use super::pairs::Pairs;

/// Defines [`Counts`] with a field and a printed name for each event.
macro_rules! counts {
    ($($(#[$doc:meta])* $field:ident: $name:literal,)*) => {
        /// The counts of one or more runs.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counts {
            $($(#[$doc])* pub $field: u64,)*
            /// The pairs of a fault and an activity that occurred together.
            pub pairs: Pairs,
        }

        impl Counts {
            fn all(&self) -> Vec<(u64, &'static str)> {
                vec![$((self.$field, $name),)*]
            }
        }

        impl AddAssign for Counts {
            fn add_assign(&mut self, other: Self) {
                $(self.$field += other.$field;)*
                self.pairs += other.pairs;
            }
        }
    };
}

counts! {
    /// Number of runs.
    seeds: "seeds",
    /// Simulated milliseconds.
    millis: "simulated milliseconds",
    /// All events.
    events: "events",
    /// Messages that arrived.
    messages: "messages",
    /// Elections of a leader in any region.
    elections: "elections",
    /// Crashes of machines.
    crashes: "crashes",
    /// Orderly stops of stores.
    stops: "orderly stops",
    /// Stores that stopped because a disk failed.
    failed_disks: "failed disks",
    /// Pauses of machines.
    pauses: "pauses",
    /// Faults of the network.
    cuts: "network cuts",
    /// Regions that have existed, without the first one.
    splits: "splits",
    /// Regions that were merged into others.
    merges: "merges",
    /// Faults and operators in the middle of a merge.
    merges_disturbed: "merges disturbed",
    /// Replicas of a source that have rolled a merge back.
    sources_rolled_back: "sources rolled back",
    /// Replicas of a source that have learned of the merge from a snapshot, another store or the scheduler.
    merges_missed: "merges missed",
    /// Changes of the peers of regions.
    changes: "membership changes",
    /// Replicas that have applied their own promotion.
    promotions: "learners promoted",
    /// Replicas that have entered a joint configuration.
    joints: "joint configurations",
    /// Crashes of a store that has received a part of a snapshot.
    crashed_receivers: "crashes while a snapshot arrives",
    /// New region states on a disk.
    peers_created: "peers created",
    /// Peers that have left a tombstone.
    peers_removed: "peers removed",
    /// Snapshots that were sent.
    snapshots_sent: "snapshots sent",
    /// Snapshots that were corrupted or incomplete, or whose confirmation was lost.
    snapshots_corrupted: "snapshots corrupted",
    /// Snapshots that were corrupted on the disk of their receiver.
    corrupted_on_disk: "snapshots corrupted on disk",
    /// Peers that the scheduler has removed after all faults were repaired, because their leaders
    /// reported them as down.
    down_peers_removed: "down peers removed",
    /// Degraded phases, in which regions must respond while some stores stay broken.
    degraded_phases: "degraded phases",
    /// Operations that succeeded.
    done: "operations completed",
    /// Appends among these operations.
    appends: "appends",
    /// Range deletes among these operations.
    range_deletes: "range deletes",
    /// Reads that were served under a lease.
    lease_reads: "reads under a lease",
    /// Operations that certainly had no effect.
    rejected: "operations rejected",
    /// Operations whose result is unknown.
    unknown: "operations unknown",
}

impl Counts {
    /// Returns the events that occurred less than once in two seeds. For events that need a region
    /// of four members with a snapshot at that moment, the limit is once in fifty seeds. Of the
    /// snapshots, only one in twenty is corrupted on its way, so there the limit is once in five seeds.
    /// The same limits apply to missed merges and to merges, which need all peers of two regions.
    pub fn missing(&self) -> Vec<&'static str> {
        let wanted = |name: &str| {
            let seeds = match name {
                "snapshots corrupted on disk" | "down peers removed" | "merges missed" => 50,
                "crashes while a snapshot arrives"
                | "learners promoted"
                | "joint configurations" => 20,
                "snapshots corrupted" | "merges" | "sources rolled back" => 5,
                _ => 2,
            };
            self.seeds / seeds
        };
        // Only the hard scenario has a degraded phase.
        let expected = self.all().into_iter().filter(|(_, name)| *name != "degraded phases");
        let rare = expected.filter(|(count, name)| *count <= wanted(name));
        rare.map(|(_, name)| name).collect()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<String> =
            self.all().into_iter().map(|(count, name)| format!("{count} {name}")).collect();
        f.write_str(&all.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_events_lists_the_missing_ones() {
        let idle = Counts { seeds: 100, events: 1_000_000, ..Counts::default() };
        assert!(!idle.missing().contains(&"events"));
        assert!(idle.missing().contains(&"crashes"));
    }
}
