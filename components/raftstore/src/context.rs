//! What all peers of a store share, and what one turn of the raft thread produces.

use std::sync::Arc;

use engine::{Engines, WriteBatch};
use proto::StoreId;
use proto::raft_serverpb::RaftMessage;
use slog::Logger;
use util::Rng;
use util::clock::Instant;

use crate::config::{Config, Ticks};
use crate::ports::Transport;
use crate::router::Router;
use crate::snapshot::SnapManager;
use crate::task::{ApplyTask, RegionTask, SchedulerTask};

/// The state that all peers of a store share.
pub(crate) struct Context {
    pub(crate) config: Config,
    pub(crate) ticks: Ticks,
    pub(crate) store: StoreId,
    pub(crate) engines: Engines,
    pub(crate) router: Router,
    pub(crate) transport: Arc<dyn Transport>,
    /// Ticks for which a restarted peer does not vote.
    pub(crate) restart_wait_ticks: u32,
    pub(crate) snapshots: Arc<SnapManager>,
    /// Each peer gets a fork, so that their election timeouts differ.
    pub(crate) rng: Rng,
    pub(crate) log: Logger,
}

/// The effects of one turn: one write for all regions, messages, and tasks for the other workers.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    /// The time when the turn began, which is not later than the sending of any message of the turn.
    pub(crate) now: Instant,
    /// The changes of the raft engine.
    pub(crate) batch: WriteBatch,
    /// The batch contains state that a message of this turn confirms, so it must be synced.
    pub(crate) must_sync: bool,
    /// Messages that may leave before the batch is written.
    pub(crate) messages: Vec<RaftMessage>,
    /// Messages that confirm what the batch contains, so they may leave only after the sync.
    pub(crate) persisted_messages: Vec<RaftMessage>,
    /// The time when the oldest command was proposed that this turn has committed.
    pub(crate) oldest_committed: Option<Instant>,
    /// Tasks for the apply worker.
    pub(crate) apply: Vec<ApplyTask>,
    /// Tasks for the region worker.
    pub(crate) region: Vec<RegionTask>,
    /// Tasks for the scheduler worker.
    pub(crate) scheduler: Vec<SchedulerTask>,
}
