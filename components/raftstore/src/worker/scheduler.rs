//! The RPCs to the scheduler. They may block, so they have a worker of their own.

use std::sync::Arc;

use slog::{Logger, warn};
use util::worker::{Runner, Tasks};

use crate::message::Completion;
use crate::ports::{SchedulerClient, SchedulerError};
use crate::task::SchedulerTask;

/// Sends one RPC at a time.
pub struct SchedulerWorker {
    client: Arc<dyn SchedulerClient>,
    completions: Tasks<Completion>,
    log: Logger,
}

impl SchedulerWorker {
    /// Creates a worker without tasks.
    pub fn new(
        client: Arc<dyn SchedulerClient>,
        completions: Tasks<Completion>,
        log: Logger,
    ) -> Self {
        SchedulerWorker { client, completions, log }
    }

    /// Sends all further results to `completions`. Returns the previous receiver, so that a test can stand
    /// between the worker and the raft thread.
    pub fn report_to(&mut self, completions: Tasks<Completion>) -> Tasks<Completion> {
        std::mem::replace(&mut self.completions, completions)
    }

    /// Logs a failed RPC. The store continues without the scheduler, and repeats its heartbeats and requests
    /// later.
    fn ok_or_log<T>(&self, call: &'static str, result: Result<T, SchedulerError>) -> Option<T> {
        result
            .inspect_err(|error| warn!(self.log, "the scheduler did not respond"; "call" => call, "error" => %error))
            .ok()
    }
}

impl Runner for SchedulerWorker {
    type Task = SchedulerTask;

    fn run(&mut self, task: SchedulerTask) {
        match task {
            SchedulerTask::Heartbeat(heartbeat) => {
                self.ok_or_log("region heartbeat", self.client.region_heartbeat(*heartbeat));
            }
            SchedulerTask::StoreHeartbeat(stats) => {
                self.ok_or_log("store heartbeat", self.client.store_heartbeat(&stats));
            }
            SchedulerTask::AskSplit { region, key } => {
                let ids = self.ok_or_log("ask split", self.client.ask_split(&region));
                let id = region.region_id();
                let epoch = region.epoch();
                let report = Completion::SplitIds { region: id, epoch, key, ids };
                drop(self.completions.send(report));
            }
            SchedulerTask::AskMembership(region, start) => {
                let found = match self.client.region(region) {
                    // The region may have merged into another one.
                    Ok(None) => self.client.region_at(&start),
                    found => found,
                };
                let current = self.ok_or_log("region", found).flatten();
                drop(self.completions.send(Completion::Membership { region, current }));
            }
        }
    }
}
