//! The context that all peers of a store share, and the output of one iteration of the raft thread.

use std::sync::Arc;

use engine::{Engines, WriteBatch};
use proto::StoreId;
use proto::raft_serverpb::RaftMessage;
use slog::Logger;
use util::Rng;
use util::clock::Instant;
use util::disk::DiskMonitor;
use util::progress::ProgressTracker;
use util::worker::Tasks;

use crate::config::{Config, Ticks};
use crate::liveness::Liveness;
use crate::message::Completion;
use crate::ports::Transport;
use crate::router::Router;
use crate::snapshot::SnapManager;
use crate::task::{ApplyTask, RegionTask, SchedulerTask};
use crate::unpersisted::Unpersisted;

/// The state that all peers of a store share.
pub(crate) struct Context {
    pub(crate) config: Config,
    pub(crate) ticks: Ticks,
    pub(crate) store: StoreId,
    pub(crate) engines: Engines,
    pub(crate) router: Router,
    pub(crate) liveness: Liveness,
    pub(crate) disk: DiskMonitor,
    /// The progress of the worker that computes hashes and sizes.
    pub(crate) scan_progress: ProgressTracker,
    /// The queue to which a log write reports its completion.
    pub(crate) completions: Tasks<Completion>,
    pub(crate) transport: Arc<dyn Transport>,
    /// Ticks for which a restarted peer does not vote.
    pub(crate) restart_wait_ticks: u32,
    pub(crate) snapshots: Arc<SnapManager>,
    /// Each peer gets a fork of this generator, so that their election timeouts differ.
    pub(crate) rng: Rng,
    pub(crate) log: Logger,
}

/// The effects of one iteration: one write for all regions, messages, and tasks for the other workers.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    /// The time when the iteration began, which is not later than the sending of any message of the iteration.
    pub(crate) now: Instant,
    /// The changes for the next write to the raft engine.
    pub(crate) batch: WriteBatch,
    /// The actions that wait for that write, and for the one in progress.
    pub(crate) unpersisted: Unpersisted,
    /// Messages that may be sent now.
    pub(crate) messages: Vec<RaftMessage>,
    /// The proposal time of the oldest command that this iteration has committed.
    pub(crate) oldest_committed: Option<Instant>,
    /// Tasks for the apply worker.
    pub(crate) apply: Vec<ApplyTask>,
    /// Tasks for the region worker.
    pub(crate) region: Vec<RegionTask>,
    /// Tasks for the scheduler worker.
    pub(crate) scheduler: Vec<SchedulerTask>,
}
