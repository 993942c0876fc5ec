//! The metrics of a store.
//!
//! A command passes six stages. The store measures the stages of a turn and not of single commands: all
//! commands of a turn pass a stage together, so this needs only one look at the clock between two stages.
//!
//! | stage | from | to |
//! |---|---|---|
//! | `admit` | the raft thread receives the messages of a turn | the commands are checked, and proposed |
//! | `propose` | the commands are proposed | the entries are in the batch of the turn, and sent to the followers |
//! | `sync` | the write of the batch begins | the batch is synced |
//! | `commit` | the oldest of the commands was proposed | a majority has the entries |
//! | `apply` | the apply worker receives committed entries | the changes are written |
//! | `answer` | the changes are written | the clients have their responses |

use std::sync::Arc;

use util::busy::{Activity, Busy};
use util::clock::{Clock, Instant};
use util::metrics::{Amount, Counter, Gauge, Latency, Registry, Unit};
use util::progress::Steps;

/// The metrics of the raft thread.
pub(crate) struct RaftMetrics {
    clock: Arc<dyn Clock>,
    busy: Busy,
    pub(crate) admit: Latency,
    pub(crate) propose: Latency,
    pub(crate) sync: Latency,
    pub(crate) commit: Latency,
    /// The number of messages and commands in a turn.
    pub(crate) arrived: Amount,
    pub(crate) dropped: Counter,
    pub(crate) write_began: Instant,
    pub(crate) log_steps: Steps,
    pub(crate) apply_steps: Steps,
    pub(crate) gauges: Gauges,
}

/// Metrics that the raft thread updates once a tick.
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
    pub(crate) slow: Gauge,
}

/// The metrics of the apply worker.
pub(crate) struct ApplyMetrics {
    clock: Arc<dyn Clock>,
    /// The time when the first task arrived that is not written yet.
    since: Option<Instant>,
    apply: Latency,
    response: Latency,
    pub(crate) steps: Steps,
}

/// Declares all metrics of a store.
pub(crate) fn declare(registry: &Registry, clock: &Arc<dyn Clock>) -> (RaftMetrics, ApplyMetrics) {
    let registry = &registry.within("raftstore");
    let help = "Time that commands spend in a stage";
    let stages = registry.latency_by("stage", help, "stage");
    let gauge = |name: &str, help: &str| registry.gauge(name, Unit::Count, help);
    let waiting = registry.gauge_by("waiting", Unit::Count, "Tasks that wait in a queue", "queue");
    let raft = RaftMetrics {
        clock: Arc::clone(clock),
        busy: Busy::new(registry, "raft_loop", clock.now()),
        admit: stages.of("admit"),
        propose: stages.of("propose"),
        sync: stages.of("sync"),
        commit: stages.of("commit"),
        arrived: registry.amount("arrived", Unit::Count, "Messages and commands per turn"),
        dropped: registry.counter(
            "dropped_messages",
            Unit::Count,
            "Raft messages that found a queue full",
        ),
        write_began: clock.now(),
        log_steps: Steps::default(),
        apply_steps: Steps::default(),
        gauges: Gauges {
            regions: gauge("regions", "Regions on this store"),
            leaders: gauge("leaders", "Regions that this store leads"),
            hibernated: gauge("regions_hibernated", "Regions that sleep on this store"),
            installing: gauge("snapshots_installing", "Regions whose snapshot is being installed"),
            snapshots: gauge("snapshots", "Snapshots that have files here"),
            inbox: waiting.of("raft"),
            apply: waiting.of("apply"),
            region: waiting.of("region"),
            scheduler: waiting.of("scheduler"),
            slow: gauge("slow", "1 while a disk is so slow that the store gives its leaders away"),
        },
    };
    let apply = stages.of("apply");
    let response = stages.of("answer");
    let steps = raft.apply_steps.clone();
    let apply = ApplyMetrics { clock: Arc::clone(clock), since: None, apply, response, steps };
    (raft, apply)
}

impl RaftMetrics {
    pub(crate) fn now(&self) -> Instant {
        self.clock.now()
    }

    /// Records that the thread changes to another activity at `now`.
    pub(crate) fn begin(&mut self, activity: Activity, now: Instant) {
        self.busy.begin(activity, now);
    }

    /// Records a stage that began at `since` and ends now. Returns the present time.
    pub(crate) fn ended(&self, stage: &Latency, since: Instant) -> Instant {
        let now = self.now();
        stage.observe(now.since(since));
        now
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
    pub(crate) fn answered(&self, since: Instant) {
        self.response.observe(self.clock.now().since(since));
    }
}

/// Converts a number for a gauge.
pub(crate) fn number(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
