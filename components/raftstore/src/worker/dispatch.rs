//! Hands tasks from the raft thread to the other workers, without ever waiting for them.

use util::worker::Tasks;

use super::reports::SchedulerOutbox;
use crate::context::Outgoing;
use crate::metrics::{Gauges, number};
use crate::task::{ApplyTask, RegionTask, SchedulerTask};

/// Maximum number of unfinished hashes. Several stores compare at once after an upgrade, and each would wait in vain for
/// a hash that is skipped. But every hash keeps an engine snapshot, and delays the checks of region sizes.
const HASHES_MAX: usize = 8;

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
    /// The number of hashes that the region worker has not finished.
    hashes: usize,
}

impl Dispatcher {
    pub(super) fn new(workers: Workers) -> Self {
        Dispatcher { workers, reports: SchedulerOutbox::default(), hashes: 0 }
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
                task @ RegionTask::Hash { .. } => {
                    self.end_hash();
                    dropped.push(task);
                }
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

    /// Returns whether there is room for another hash.
    pub(super) fn begin_hash(&mut self) -> bool {
        let has_room = self.hashes < HASHES_MAX;
        self.hashes += usize::from(has_room);
        has_room
    }

    pub(super) fn end_hash(&mut self) {
        self.hashes -= 1;
    }

    /// Publishes the lengths of the queues.
    pub(super) fn measure(&self, gauges: &Gauges) {
        gauges.apply.set(number(self.workers.apply.len()));
        gauges.region.set(number(self.workers.region.len()));
        gauges.scheduler.set(number(self.workers.scheduler.len()));
    }
}
