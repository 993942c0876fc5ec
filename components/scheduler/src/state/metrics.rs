//! The metrics of the scheduler.

use util::metrics::{Counter, Gauge, Registry, Unit};

/// All metrics.
#[derive(Clone, Debug)]
pub struct SchedulerMetrics {
    /// Issued timestamps.
    pub timestamps: Counter,
    /// Accepted region heartbeats.
    pub heartbeats: Counter,
    /// Rejected region heartbeats: stale or invalid.
    pub heartbeats_rejected: Counter,
    /// Commands that were sent to leaders.
    pub commands_sent: Counter,
    /// Commands that were dropped, because the store had no stream or its stream was full.
    pub commands_dropped: Counter,
    /// Known regions.
    pub regions: Gauge,
    /// 1 while the known regions do not cover all keys.
    pub regions_incomplete: Gauge,
    /// Known stores.
    pub stores: Gauge,
    /// 1 while this scheduler is the leader.
    pub leader: Gauge,
    /// Schedulers and members of their etcd that are down.
    pub members_down: Gauge,
    /// Stores that send no heartbeats.
    pub stores_down: Gauge,
    /// Stores whose disk is almost full.
    pub stores_full: Gauge,
    /// Number of damaged stores whose replicas cannot move.
    pub stores_stranded: Gauge,
    /// 1 while garbage collection is stuck.
    pub gc_stuck: Gauge,
    /// Largest number of replicas that any region lacks.
    pub replicas_missing: Gauge,
    /// Registered gateways that send no heartbeats.
    pub gateways_down: Gauge,
    /// Gateways that report a problem.
    pub gateways_impaired: Gauge,
    /// Operators in progress.
    pub operators: Gauge,
    /// When the last backup was reported, as a Unix timestamp.
    pub last_backup: Gauge,
}

impl SchedulerMetrics {
    /// Registers the metrics.
    pub fn new(registry: &Registry) -> Self {
        let count = |name: &str, help: &str| registry.counter(name, Unit::Count, help);
        let gauge = |name: &str, help: &str| registry.gauge(name, Unit::Count, help);
        SchedulerMetrics {
            timestamps: count("timestamps", "Timestamps assigned"),
            heartbeats: count("region_reports", "Region heartbeats accepted"),
            heartbeats_rejected: count("region_reports_rejected", "Region heartbeats rejected"),
            commands_sent: count("commands_sent", "Commands sent to leaders"),
            commands_dropped: count("commands_dropped", "Commands that could not be sent"),
            regions: gauge("regions", "Regions known"),
            regions_incomplete: gauge("regions_incomplete", "1 while a region has not reported"),
            stores: gauge("stores", "Stores known"),
            leader: gauge("leader", "1 while this scheduler is the leader"),
            members_down: gauge(
                "members_down",
                "Schedulers and members of their etcd that are down",
            ),
            stores_down: gauge("stores_down", "Stores that send no heartbeats"),
            stores_full: gauge("stores_full", "Stores whose disk is almost full"),
            stores_stranded: gauge("stores_stranded", "Damaged stores whose replicas cannot move"),
            gc_stuck: gauge("gc_stuck", "1 while garbage collection is stuck"),
            replicas_missing: gauge(
                "replicas_missing",
                "Largest number of replicas that any region lacks",
            ),
            gateways_down: gauge("gateways_down", "Registered gateways that send no heartbeats"),
            gateways_impaired: gauge("gateways_impaired", "Gateways that report a problem"),
            operators: gauge("operators", "Operators in progress"),
            last_backup: registry.gauge(
                "last_backup_timestamp",
                Unit::Seconds,
                "When a backup was last reported to this process, as a Unix timestamp; otherwise 0",
            ),
        }
    }
}
