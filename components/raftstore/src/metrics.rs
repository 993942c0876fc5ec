//! The metrics of a store.
//!
//! A command passes six stages. The store measures the stages of an iteration and not of single commands: all
//! commands of an iteration pass a stage together, so this needs only one clock read between two stages.
//!
//! | stage | from | to |
//! |---|---|---|
//! | `admit` | the raft thread receives the messages of an iteration | the commands are checked, and proposed |
//! | `propose` | the commands are proposed | the entries are in the batch of the iteration, and sent to the followers |
//! | `sync` | the write of the batch begins | the batch is synced |
//! | `commit` | the oldest of the commands was proposed | a majority has the entries |
//! | `apply` | the apply worker receives committed entries | the changes are written |
//! | `respond` | the changes are written | the clients have their responses |

use std::sync::Arc;

use util::busy::{Activity, Busy};
use util::clock::{Clock, Instant};
use util::metrics::{Amount, Counter, Gauge, Latency, Registry, Unit};

/// The metrics of the raft thread.
pub(crate) struct RaftMetrics {
    clock: Arc<dyn Clock>,
    busy: Busy,
    admit: Latency,
    propose: Latency,
    sync: Latency,
    commit: Latency,
    /// The number of messages and commands in an iteration.
    arrived: Amount,
    pub(crate) dropped: Counter,
    pub(crate) violations: Counter,
    /// When the commands of this iteration were admitted.
    admitted: Option<Instant>,
    write_began: Instant,
    pub(crate) gauges: Gauges,
}

/// Metrics that the raft thread updates once per tick.
pub(crate) struct Gauges {
    pub(crate) regions: Gauge,
    pub(crate) leaders: Gauge,
    pub(crate) hibernated: Gauge,
    pub(crate) installing: Gauge,
    pub(crate) snapshots: Gauge,
    pub(crate) inbox: Gauge,
    pub(crate) apply: Gauge,
    pub(crate) region: Gauge,
    pub(crate) scheduler: Gauge,
}

/// The metrics of the apply worker.
pub(crate) struct ApplyMetrics {
    clock: Arc<dyn Clock>,
    /// The time when the first task arrived that is not written yet.
    since: Option<Instant>,
    apply: Latency,
    response: Latency,
}

/// Declares all metrics of a store.
pub(crate) fn declare(registry: &Registry, clock: &Arc<dyn Clock>) -> (RaftMetrics, ApplyMetrics) {
    let registry = &registry.within("raftstore");
    let help = "Time that commands spend in a stage";
    let stages = registry.latency_by("stage", help, "stage");
    let gauge = |name: &str, help: &str| registry.gauge(name, Unit::Count, help);
    let waiting =
        registry.family::<Gauge>("waiting", Unit::Count, "Tasks that wait in a queue", "queue");
    let raft = RaftMetrics {
        clock: Arc::clone(clock),
        busy: Busy::new(registry, "raft_loop", clock.now()),
        admit: stages.of("admit"),
        propose: stages.of("propose"),
        sync: stages.of("sync"),
        commit: stages.of("commit"),
        arrived: registry.amount("arrived", Unit::Count, "Messages and commands per iteration"),
        dropped: registry.counter(
            "dropped_messages",
            Unit::Count,
            "Raft messages that found a queue full",
        ),
        violations: registry.counter(
            "protocol_violations",
            Unit::Count,
            "Raft messages that contradict the state of their receiver",
        ),
        admitted: None,
        write_began: clock.now(),
        gauges: Gauges {
            regions: gauge("regions", "Regions on this store"),
            leaders: gauge("leaders", "Regions that this store leads"),
            hibernated: gauge("regions_hibernated", "Regions that hibernate on this store"),
            installing: gauge("snapshots_installing", "Regions whose snapshot is being installed"),
            snapshots: gauge("snapshots", "Snapshots that have files here"),
            inbox: waiting.of("raft"),
            apply: waiting.of("apply"),
            region: waiting.of("region"),
            scheduler: waiting.of("scheduler"),
        },
    };
    let apply = stages.of("apply");
    let response = stages.of("respond");
    let apply = ApplyMetrics { clock: Arc::clone(clock), since: None, apply, response };
    (raft, apply)
}

impl RaftMetrics {
    /// Records that the thread changes to another activity at `now`.
    pub(crate) fn begin(&mut self, activity: Activity, now: Instant) {
        self.busy.begin(activity, now);
    }

    /// Records that `count` messages and commands were handled in an iteration that began at `since`.
    pub(crate) fn on_admitted(&mut self, count: usize, since: Instant) {
        let now = self.clock.now();
        self.arrived.observe(count as u64);
        self.admit.observe(now.since(since));
        self.admitted = Some(now);
    }

    /// Records that no write begins after this iteration.
    pub(crate) fn on_no_write(&mut self) {
        self.admitted = None;
    }

    pub(crate) fn on_write_begun(&mut self) {
        let now = self.clock.now();
        if let Some(admitted) = self.admitted.take() {
            self.propose.observe(now.since(admitted));
        }
        self.write_began = now;
    }

    pub(crate) fn on_write_ended(&self) {
        self.sync.observe(self.clock.now().since(self.write_began));
    }

    /// Records the commit of commands, of which the oldest was proposed at `proposed`.
    pub(crate) fn on_committed(&self, proposed: Instant) {
        self.commit.observe(self.clock.now().since(proposed));
    }
}

impl ApplyMetrics {
    /// Records the arrival of a task.
    pub(crate) fn begin(&mut self) {
        self.since.get_or_insert_with(|| self.clock.now());
    }

    /// Records that all tasks are written. Returns the present time.
    pub(crate) fn written(&mut self) -> Instant {
        let now = self.clock.now();
        if let Some(since) = self.since.take() {
            self.apply.observe(now.since(since));
        }
        now
    }

    /// Records that the clients of the tasks written at `since` have their responses.
    pub(crate) fn responded(&self, since: Instant) {
        self.response.observe(self.clock.now().since(since));
    }
}

/// Converts a number for a gauge.
pub(crate) fn number(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
