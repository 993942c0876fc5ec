//! Counts the events in the runs of the bank. If an event is too rare, the coverage is insufficient.

use std::fmt;
use std::ops::AddAssign;

/// Each row has a field, its minimum in ten seeds, and its name.
macro_rules! counts {
    ($($field:ident, $wanted:literal, $name:literal;)+) => {
        /// The counts of one or more runs.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counts {
            $(#[doc = concat!("The number of ", $name, ".")] pub $field: u64,)+
        }

        impl Counts {
            fn all(&self) -> impl Iterator<Item = (u64, u64, &'static str)> {
                [$((self.$field, $wanted, $name)),+].into_iter()
            }
        }

        impl AddAssign for Counts {
            fn add_assign(&mut self, other: Self) {
                $(self.$field += other.$field;)+
            }
        }
    };
}

counts! {
    seeds, 10, "seeds";
    committed, 2000, "commits";
    one_phase, 500, "one-phase commits";
    declined, 2, "declined one-phase commits";
    atomic, 200, "commits of atomic operations in a store";
    validations, 50, "validations";
    invalidated, 5, "failed validations";
    serializable, 0, "serializable commits in the search for cycles";
    etcd_txns, 0, "Txns of the etcd layer";
    etcd_updates, 0, "updates of one key of the etcd layer";
    etcd_events, 0, "events of the etcd layer";
    etcd_barriers, 0, "progress responses of the etcd layer";
    etcd_locks, 0, "locks of the etcd layer";
    etcd_cut_offs, 0, "requests that a gateway rejects at once";
    etcd_busy, 0, "requests that run out of memory";
    etcd_expiries, 0, "late keep-alives of the etcd layer";
    async_locks, 200, "prewrites with async commit";
    recovered, 5, "recoveries that find locks";
    pushed, 5, "pushed transactions";
    too_early, 1, "commits below a pushed timestamp";
    hostile, 50, "accepted hostile requests";
    course, 50, "commits with the course's RPCs";
    wide, 5, "prewrites of the course over several regions";
    rolled_back, 50, "rollbacks";
    unknown, 5, "unknown commits";
    audits, 50, "audits";
    watched, 200, "watched transactions";
    progress, 10, "progress notifications";
    resumed, 5, "resumed watches";
    deaths, 5, "crashed clients";
    cancelled, 5, "cancelled transactions";
    forced, 50, "locks after a newer commit";
    timeouts, 5, "timeouts in a queue";
    deadlocks, 5, "deadlocks";
    heartbeats, 5, "heartbeats";
    released, 1, "expired pessimistic locks";
    waited, 5, "status checks of live transactions";
    expired, 5, "expired transactions";
    never_seen, 5, "status checks before the prewrite";
    resolved, 5, "status checks after the commit";
    rejections, 5, "region errors";
    lost, 5, "lost responses";
    safe_points, 5, "safe points";
    skipped, 5, "regions that a round has skipped";
    collected, 5, "records removed by GC";
    range_deletes, 1, "range deletes";
    too_old, 5, "requests below the safe point";
    crashes, 5, "crashed stores";
    splits, 5, "splits";
    merges, 1, "merges";
}

impl Counts {
    /// Returns the events that were too rare for the search for cycles.
    pub fn missing_dependencies(&self) -> Vec<&'static str> {
        let needed = ["atomic", "validations", "pushed", "splits", "crashed stores"];
        self.missing()
            .into_iter()
            .filter(|name| needed.iter().any(|it| name.contains(it)))
            .collect()
    }

    /// Returns the events that were too rare for the etcd layer: less than once in two seeds.
    pub fn missing_etcd(&self) -> Vec<&'static str> {
        let needed = ["etcd", "splits", "crashed", "safe points"];
        let rare = self.all().filter(|(count, _, _)| *count < self.seeds / 2);
        rare.map(|(_, _, name)| name)
            .filter(|name| needed.iter().any(|it| name.contains(it)))
            .collect()
    }

    /// Returns the events that were too rare.
    pub fn missing(&self) -> Vec<&'static str> {
        let rare = self.all().filter(|(count, wanted, _)| *count < self.seeds * wanted / 10);
        rare.map(|(_, _, name)| name).collect()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<_> = self.all().map(|(count, _, name)| format!("{count} {name}")).collect();
        f.write_str(&all.join(", "))
    }
}
