//! The thread that calls [`Core::tick`](crate::schedule::core::Core::tick) and sends the resulting commands.

use std::sync::Arc;

use slog::{Logger, info, warn};
use util::clock::Instant;
use util::worker::Runner;

use crate::cluster::Cluster;
use crate::cluster::shortage::Shortage;
use crate::state::State;

/// Ticks the core while this scheduler is the leader.
pub struct TickWorker {
    state: Arc<State>,
    /// The shortage that the last log line described.
    logged: Option<Shortage>,
    logger: Logger,
}

/// The worker has no tasks. Its queue exists only to keep the worker alive.
pub enum NoTask {}

impl TickWorker {
    /// Creates a worker for this state.
    pub fn new(state: Arc<State>, logger: Logger) -> Self {
        TickWorker { state, logged: None, logger }
    }

    /// Logs a shortage of stores when it changes, and its end.
    fn log_shortage(&mut self, cluster: &Cluster, now: Instant) {
        match cluster.shortage(now) {
            Some(shortage) if self.logged != Some(shortage) => {
                warn!(self.logger, "{}", cluster.describe(shortage));
                self.logged = Some(shortage);
            }
            None if self.logged.is_some() && cluster.is_fully_replicated() => {
                info!(self.logger, "every region has {} replicas", cluster.replicas());
                self.logged = None;
            }
            Some(_) | None => {}
        }
    }
}

impl Runner for TickWorker {
    type Task = NoTask;

    fn run(&mut self, task: NoTask) {
        match task {}
    }

    fn tick(&mut self) {
        let state = Arc::clone(&self.state);
        let now = state.clock.now();
        if !state.membership.is_leader(now) {
            self.logged = None;
            return;
        }
        let commands = {
            let mut core = state.core();
            self.log_shortage(&core.cluster, now);
            core.tick(now)
        };
        state.send(commands);
    }
}
