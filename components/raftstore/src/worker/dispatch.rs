//! Hands tasks from the raft thread to the other workers, without ever waiting for them.

use util::worker::Tasks;

use super::reports::SchedulerOutbox;
use crate::context::Outgoing;
use crate::metrics::{Gauges, number};
use crate::task::{ApplyTask, RegionTask, SchedulerTask};

/// The queues of the other workers.
pub struct Workers {
    /// The queue of the apply worker.
    pub apply: Tasks<Vec<ApplyTask>>,
    /// The queue of the region worker.
    pub region: Tasks<RegionTask>,
    /// The queue of the scheduler worker.
    pub scheduler: Tasks<SchedulerTask>,
}

/// Offers tasks to the workers, and keeps those that must not be dropped.
pub(super) struct Dispatcher {
    workers: Workers,
    reports: SchedulerOutbox,
    /// The region worker is computing a hash.
    is_hashing: bool,
}

impl Dispatcher {
    pub(super) fn new(workers: Workers) -> Self {
        Dispatcher { workers, reports: SchedulerOutbox::default(), is_hashing: false }
    }

    /// Offers the tasks in `out`. Those that must be executed stay there until their queue has room. Returns the
    /// tasks that are dropped.
    pub(super) fn offer(&mut self, out: &mut Outgoing) -> Vec<RegionTask> {
        if !out.apply.is_empty()
            && let Err(rejected) = self.workers.apply.try_send(std::mem::take(&mut out.apply))
        {
            // Each region limits the size of its unapplied entries, so this list is bounded.
            out.apply = rejected.into_task();
        }
        let mut dropped = Vec::new();
        for task in std::mem::take(&mut out.region) {
            let Err(rejected) = self.workers.region.try_send(task) else { continue };
            match rejected.into_task() {
                task @ (RegionTask::Install(_) | RegionTask::DeleteLog { .. }) => {
                    out.region.push(task);
                }
                RegionTask::Hash { .. } => self.is_hashing = false,
                task @ (RegionTask::BuildSnapshot(_)
                | RegionTask::CheckSize { .. }
                | RegionTask::CheckSnapshot { .. }
                | RegionTask::CollectSnapshots) => dropped.push(task),
            }
        }
        for task in std::mem::take(&mut out.scheduler) {
            self.reports.add(task);
        }
        self.reports.offer(&self.workers.scheduler);
        dropped
    }

    /// Returns whether a hash may be computed now. Only one is computed at a time, because any client may request
    /// hashes, and other tasks must not wait for them.
    pub(super) fn begin_hash(&mut self) -> bool {
        !std::mem::replace(&mut self.is_hashing, true)
    }

    pub(super) fn end_hash(&mut self) {
        assert!(self.is_hashing, "one hash is computed at a time");
        self.is_hashing = false;
    }

    /// Publishes the lengths of the queues.
    pub(super) fn measure(&self, gauges: &Gauges) {
        gauges.apply.set(number(self.workers.apply.len()));
        gauges.region.set(number(self.workers.region.len()));
        gauges.scheduler.set(number(self.workers.scheduler.len()));
    }
}
