//! The settings of the schedulers.

use serde::{Deserialize, Serialize};
use util::units::Period;

use crate::cluster::stores::DISCONNECTED_AFTER;

/// The limits and intervals of the schedulers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Maximum number of concurrent leader transfers that balance stores. `0` disables the balancing of leaders.
    pub leader_schedule_limit: u64,
    /// Largest difference between the numbers of leaders of two stores that is not balanced. At least `1`, because a
    /// smaller difference cannot always be reached.
    pub leader_tolerance: u64,
    /// Maximum number of replicas that one store sends at a time to balance the cluster, and likewise receives. For a hot
    /// store, it is one. Repairs count towards this limit, so they go first. `0` disables the balancing of regions.
    pub region_schedule_limit: u64,
    /// Maximum number of replicas that one store sends at a time for repairs, and likewise receives. For a hot store, it is
    /// at most two. `0` disables repair.
    pub replica_schedule_limit: u64,
    /// Percentage of its CPU time from which a store is hot. If a hot store has more than its share of the load, the
    /// scheduler moves load away from it. `0` means that the scheduler ignores the load.
    pub hot_store_percent: u64,
    /// Maximum number of concurrent merges of small regions. `0` disables automatic merges.
    pub merge_schedule_limit: u64,
    /// Time for which a region is not merged after a split, a failed merge or a high load, and after a start of the scheduler.
    pub split_merge_interval: Period,
    /// Time without a heartbeat after which a store is shown as down, gets no peers or leaders, and can be forgotten.
    /// Choose at least twice the heartbeat periods of the stores.
    pub max_store_disconnect_time: Period,
    /// Time without a heartbeat after which a store counts as lost and its peers are replaced.
    pub max_store_down_time: Period,
    /// How often the scheduler checks the next regions for missing and surplus peers.
    pub patrol_region_interval: Period,
    /// Shortest pause between two attempts of a balancer. The pause grows while there is nothing to balance.
    pub min_interval: Period,
    /// Longest pause between two attempts of a balancer.
    pub max_interval: Period,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            leader_schedule_limit: 4,
            leader_tolerance: 1,
            region_schedule_limit: 2,
            replica_schedule_limit: 4,
            hot_store_percent: 60,
            merge_schedule_limit: 8,
            split_merge_interval: Period::secs(10 * 60),
            max_store_disconnect_time: DISCONNECTED_AFTER.into(),
            max_store_down_time: Period::secs(30 * 60),
            patrol_region_interval: Period::millis(100),
            min_interval: Period::millis(10),
            max_interval: Period::secs(5),
        }
    }
}

impl Config {
    /// Returns whether a store is hot if it uses this much of its CPU time.
    pub(super) fn is_hot(&self, percent: u64) -> bool {
        self.hot_store_percent > 0 && percent >= self.hot_store_percent
    }

    /// Returns whether such a store is at least halfway to being hot. The gap between the two keeps the rules that spread
    /// load and those that gather it from taking turns.
    pub(super) fn is_warm(&self, percent: u64) -> bool {
        self.is_hot(percent.saturating_mul(2))
    }

    /// Returns all problems, each with the name of the setting.
    pub fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |holds: bool, problem: &str| {
            if !holds {
                problems.push(problem.to_owned());
            }
        };
        let zero = Period::millis(0);
        require(self.leader_tolerance > 0, "leader-tolerance must not be zero");
        require(self.hot_store_percent <= 100, "hot-store-percent must be at most 100");
        require(
            (Period::secs(1)..=self.max_store_down_time).contains(&self.max_store_disconnect_time),
            "max-store-disconnect-time must be between 1s and max-store-down-time",
        );
        require(self.patrol_region_interval > zero, "patrol-region-interval must not be zero");
        require(self.min_interval > zero, "min-interval must not be zero");
        require(
            self.max_interval >= self.min_interval,
            "max-interval must be at least min-interval",
        );
        let hour = Period::secs(60 * 60);
        require(self.max_interval <= hour, "max-interval must be at most 1h");
        require(self.patrol_region_interval <= hour, "patrol-region-interval must be at most 1h");
        problems
    }
}
