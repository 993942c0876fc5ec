//! The settings of a store. The defaults are for a cluster of a few small machines.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use util::units::{ByteSize, Period};

use crate::snapshot::Limits;

/// The settings of a store.
///
/// Periods that count ticks are rounded down to whole ticks, and at least one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Length of a tick, the unit of Raft's timeouts. Shorter ticks detect failures sooner, and cost more CPU
    /// time when the store is idle.
    pub tick: Period,
    /// Ticks between two heartbeats of a leader. A higher value means less traffic, and leases that are renewed less
    /// often.
    pub heartbeat_ticks: u32,
    /// Ticks without a message from the leader after which a follower starts an election. Each follower waits for a
    /// random time of one to two times this value. A lower value replaces a failed leader sooner, and a slow leader
    /// more often.
    pub election_ticks: u32,
    /// Time without a request after which a region hibernates: it sends no heartbeats until it is needed again. The first
    /// read after that waits for a majority. Zero means that regions never hibernate.
    pub hibernate_after: Period,

    /// How often a leader checks whether its Raft log can be truncated. A busy store checks more often.
    pub log_gc_period: Period,
    /// Number of applied entries in the Raft log at which the leader truncates it, even if a follower still needs them.
    /// That follower receives a snapshot instead.
    pub log_gc_count: u64,
    /// Size of the Raft log at which the leader truncates it, even if a follower still needs its entries.
    pub log_gc_size: ByteSize,
    /// Size of all Raft logs of a store at which its leaders truncate the longest ones, even if a follower still needs
    /// their entries.
    pub log_gc_total: ByteSize,
    /// Maximum size of a command. Larger commands are rejected. At most 9MiB, because a command must fit into one
    /// message between stores.
    pub entry_size_max: ByteSize,
    /// Size from which a write of new, ascending keys is ingested as an SST file, and bypasses the write-ahead log of
    /// the kv engine. Restores and imports consist of such writes.
    pub ingest_size_min: ByteSize,

    /// How often a leader checks whether its region must be split.
    pub split_check_period: Period,
    /// Size at which a region is split.
    pub region_size_max: ByteSize,
    /// Approximate size of the left region after a split. Must be less than `region-size-max`.
    pub region_size_split: ByteSize,

    /// How often a leader reports its region to the scheduler. It also reports every change immediately.
    pub region_heartbeat_period: Period,
    /// How often a store reports its state to the scheduler.
    pub store_heartbeat_period: Period,
    /// Time without a leader after which a peer asks the scheduler whether it still belongs to its region. Also the
    /// time without a response from a follower after which the leader reports that follower to the scheduler.
    pub leader_missing_period: Period,

    /// How often a store deletes snapshots that are no longer needed.
    pub snapshot_gc_period: Period,
    /// Maximum time that a received snapshot waits for its installation. After it, the store deletes the snapshot.
    #[serde(skip)]
    pub snapshot_age_max: Period,
    /// Maximum disk space of all snapshots of a store. Half of it is reserved for snapshots from other stores. Further
    /// snapshots must wait.
    pub snapshot_space_max: ByteSize,
    /// Maximum number of snapshots that a store builds at the same time. The same limit applies to sending and to
    /// receiving.
    pub snapshot_concurrency: u32,
    /// Time without progress after which a leader gives up a snapshot, and contacts the follower again. For the same
    /// time, the leader keeps the log entries that follow the snapshot.
    pub snapshot_period_max: Period,

    /// Maximum number of messages and commands that wait for the Raft thread. Further Raft messages are dropped, and
    /// Raft sends them again. Further commands are rejected as busy. Keep it above twice the number of the store's regions
    /// that do not hibernate, because leaders step down if the responses to their heartbeats are dropped again and again.
    pub inbox_size: u32,
    /// Maximum size of the committed entries that a region applies at a time. Further entries wait in the log.
    pub applying_size_max: ByteSize,
    /// Maximum size of the entries that a leader sends to a follower before the follower responds.
    pub in_flight_size_max: ByteSize,
    /// Maximum size of the entries that all regions of a store together send at a time, and also of those that they
    /// apply at a time. Regions that need more get equal shares.
    pub in_flight_total: ByteSize,
    /// Maximum size of the commands of a region that are proposed and not yet committed. Further commands are rejected
    /// as busy.
    pub proposing_size_max: ByteSize,
    /// Memory per region for recent log entries. The leader sends them to followers without reading the disk.
    pub entry_cache_size: ByteSize,
    /// Memory for the recent log entries of all regions of a store together.
    pub entry_cache_total: ByteSize,
    /// Whether a leader serves reads under its lease, without asking other stores. `false` means that a majority must
    /// confirm the leader before a read.
    pub lease_reads: bool,
    /// Whether followers learn the commit of a write from the next append or heartbeat. `false` means that the leader
    /// tells them immediately, which takes up to twice as many messages.
    #[serde(skip)]
    pub defer_commit: bool,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            tick: Period::millis(100),
            heartbeat_ticks: 2,
            election_ticks: 10,
            hibernate_after: Period::secs(2),
            log_gc_period: Period::secs(10),
            log_gc_count: 128_000,
            log_gc_size: ByteSize::mib(192),
            log_gc_total: ByteSize::gib(1),
            entry_size_max: ByteSize::mib(8),
            ingest_size_min: ByteSize::mib(2),
            split_check_period: Period::secs(10),
            region_size_max: ByteSize::mib(384),
            region_size_split: ByteSize::mib(256),
            region_heartbeat_period: Period::secs(10),
            store_heartbeat_period: Period::secs(10),
            leader_missing_period: Period::secs(120),
            snapshot_gc_period: Period::secs(60),
            snapshot_age_max: Period::secs(4 * 3600),
            snapshot_space_max: ByteSize::gib(8),
            snapshot_concurrency: 4,
            snapshot_period_max: Period::secs(60),
            inbox_size: 16_384,
            applying_size_max: ByteSize::mib(16),
            in_flight_size_max: ByteSize::mib(16),
            in_flight_total: ByteSize::mib(64),
            proposing_size_max: ByteSize::mib(64),
            entry_cache_size: ByteSize::mib(4),
            entry_cache_total: ByteSize::mib(64),
            lease_reads: true,
            defer_commit: true,
        }
    }
}

/// The periods of [`Config`] in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticks {
    /// See [`Config::hibernate_after`]; `None` if regions never hibernate.
    pub hibernate_after: Option<u64>,
    /// See [`Config::log_gc_period`].
    pub log_gc: u64,
    /// See [`Config::split_check_period`].
    pub split_check: u64,
    /// See [`Config::region_heartbeat_period`].
    pub region_heartbeat: u64,
    /// See [`Config::store_heartbeat_period`].
    pub store_heartbeat: u64,
    /// See [`Config::leader_missing_period`].
    pub leader_missing: u64,
    /// See [`Config::snapshot_gc_period`].
    pub snapshot_gc: u64,
    /// See [`Config::snapshot_period_max`].
    pub snapshot_max: u32,
}

impl Config {
    /// Returns the limits for the store's snapshots.
    pub fn snapshot_limits(&self) -> Limits {
        Limits {
            space_bytes: self.snapshot_space_max.get(),
            builds: self.snapshot_concurrency,
            sends: self.snapshot_concurrency,
            receives: self.snapshot_concurrency,
            age: self.snapshot_age_max.get(),
        }
    }

    /// Returns the number of threads that build snapshots. A build learns its size only as it proceeds, so all builds must
    /// fit into a quarter of the space. Otherwise they could take all space of the incoming snapshots, or of each other.
    pub(crate) fn snapshot_builders(&self) -> usize {
        let fitting = self.snapshot_space_max.get() / 4 / self.region_size_max.get().max(1);
        let fitting = usize::try_from(fitting).unwrap_or(usize::MAX);
        fitting.min(self.snapshot_concurrency as usize).max(1)
    }

    /// Converts the periods into ticks.
    pub fn ticks(&self) -> Ticks {
        let tick = self.tick.get().as_micros().max(1);
        let ticks = |period: Period| -> u64 {
            let whole = period.get().as_micros() / tick;
            u64::try_from(whole).unwrap_or(u64::MAX).max(1)
        };
        Ticks {
            hibernate_after: (!self.hibernate_after.get().is_zero())
                .then(|| ticks(self.hibernate_after)),
            log_gc: ticks(self.log_gc_period),
            split_check: ticks(self.split_check_period),
            region_heartbeat: ticks(self.region_heartbeat_period),
            store_heartbeat: ticks(self.store_heartbeat_period),
            leader_missing: ticks(self.leader_missing_period),
            snapshot_gc: ticks(self.snapshot_gc_period),
            snapshot_max: u32::try_from(ticks(self.snapshot_period_max)).unwrap_or(u32::MAX),
        }
    }

    /// Returns the time for which a peer that hears from its leader votes for no other candidate.
    pub fn election_timeout(&self) -> Duration {
        self.tick.get() * self.election_ticks
    }

    /// Returns the time for which a leader may rely on this store's response to a heartbeat, counted from the
    /// sending of the heartbeat. It is shorter than the [election timeout](Self::election_timeout) for two
    /// reasons. A tick may come right after the response, and another one right before the next tick is due,
    /// which costs two ticks. And clocks of different machines do not run equally fast.
    pub fn lease(&self) -> Duration {
        let ticks = self.election_ticks.saturating_sub(2);
        self.tick.get() * ticks * 4 / 5
    }

    /// Returns all problems of the settings, each with the name of its setting.
    pub fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |holds: bool, field: &str, rule: &str| {
            if !holds {
                problems.push(format!("{field} must be {rule}"));
            }
        };
        require(self.tick >= Period::millis(1), "tick", "at least 1ms");
        require(self.heartbeat_ticks > 0, "heartbeat-ticks", "at least 1");
        require(
            u64::from(self.election_ticks) > 2 * u64::from(self.heartbeat_ticks),
            "election-ticks",
            "more than twice heartbeat-ticks",
        );
        require(self.election_ticks < 10_000, "election-ticks", "less than 10000");
        require(self.log_gc_count > 0, "log-gc-count", "at least 1");
        let entry = self.entry_size_max;
        require(entry >= ByteSize::kib(1), "entry-size-max", "at least 1KiB");
        // A leader would send a larger entry forever, and each time the stream for all regions would break.
        require(entry <= ByteSize::mib(9), "entry-size-max", "at most 9MiB");
        require(self.region_size_split.get() > 0, "region-size-split", "more than nothing");
        require(
            self.region_size_split < self.region_size_max,
            "region-size-split",
            "less than region-size-max",
        );
        require(self.snapshot_concurrency > 0, "snapshot-concurrency", "at least 1");
        require(self.inbox_size >= 16, "inbox-size", "at least 16");
        require(self.applying_size_max >= entry, "applying-size-max", "at least entry-size-max");
        let in_flight = self.in_flight_size_max;
        require(in_flight >= ByteSize::mib(1), "in-flight-size-max", "at least 1MiB");
        require(self.proposing_size_max >= entry, "proposing-size-max", "at least entry-size-max");
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid_and_every_problem_is_reported() {
        assert_eq!(Config::default().validate(), Vec::<String>::new());
        let config = Config {
            election_ticks: 4,
            region_size_split: ByteSize::mib(384),
            snapshot_concurrency: 0,
            ..Config::default()
        };
        assert_eq!(
            config.validate(),
            [
                "election-ticks must be more than twice heartbeat-ticks",
                "region-size-split must be less than region-size-max",
                "snapshot-concurrency must be at least 1",
            ]
        );
    }

    #[test]
    fn little_space_for_snapshots_means_fewer_builders() {
        let builders = |snapshot_space_max| {
            Config { snapshot_space_max, ..Config::default() }.snapshot_builders()
        };
        assert_eq!(builders(Config::default().snapshot_space_max), 4);
        assert_eq!(builders(Config::default().region_size_max), 1);
    }

    #[test]
    fn periods_are_whole_ticks_and_at_least_one() {
        let config = Config { tick: Period::millis(300), ..Config::default() };
        assert_eq!((config.ticks().log_gc, config.ticks().split_check), (33, 33));
        let slow = Config { tick: Period::secs(60), ..Config::default() };
        assert_eq!(slow.ticks().log_gc, 1);
    }

    #[test]
    fn a_lease_ends_well_before_an_election() {
        let config = Config::default();
        let election = config.tick.get() * config.election_ticks;
        assert_eq!(config.lease(), Duration::from_millis(640));
        assert!(config.lease() + 2 * config.tick.get() < election);
    }
}
