//! The heartbeats and requests to the scheduler that are not sent yet.
//!
//! If the scheduler is slow, the queue of its worker is full. Then the store keeps all tasks in FIFO order. A newer
//! task on the same subject replaces the older one, and keeps its position. Otherwise the peers with the highest ids
//! would lose their heartbeats each time, because peers send them in the order of their ids.

use std::collections::{BTreeMap, VecDeque};

use proto::RegionId;
use util::worker::Tasks;

use crate::task::SchedulerTask;

/// The newest task on each subject, first come, first served. There are at most three subjects for each
/// region, and one for the store.
#[derive(Debug, Default)]
pub(super) struct SchedulerOutbox {
    order: VecDeque<Subject>,
    newest: BTreeMap<Subject, SchedulerTask>,
}

/// The subject of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Store,
    Region(RegionId),
    Split(RegionId),
    Membership(RegionId),
}

impl Subject {
    fn of(task: &SchedulerTask) -> Self {
        match task {
            SchedulerTask::Heartbeat(report) => Subject::Region(report.region.region_id()),
            SchedulerTask::StoreHeartbeat(_) => Subject::Store,
            SchedulerTask::AskSplit { region, .. } => Subject::Split(region.region_id()),
            SchedulerTask::AskMembership(region, _) => Subject::Membership(*region),
        }
    }
}

impl SchedulerOutbox {
    pub(super) fn add(&mut self, task: SchedulerTask) {
        let subject = Subject::of(&task);
        if self.newest.insert(subject, task).is_none() {
            // Queued behind thousands of region heartbeats, the store heartbeat would be so late that the store
            // looks disconnected.
            let index = if subject == Subject::Store { 0 } else { self.order.len() };
            self.order.insert(index, subject);
        }
    }

    /// Offers the tasks to the worker, until its queue is full.
    pub(super) fn offer(&mut self, worker: &Tasks<SchedulerTask>) {
        assert_eq!(self.order.len(), self.newest.len(), "each subject is in the queue once");
        while let Some(subject) = self.order.front().copied() {
            // The worker waits for the response to each store heartbeat. If those took longer than their period, they
            // would pile up in its queue, and delay the region heartbeats more and more.
            if subject == Subject::Store && !worker.is_empty() {
                break;
            }
            let Some(task) = self.newest.remove(&subject) else { break };
            if let Err(rejected) = worker.try_send(task) {
                self.newest.insert(subject, rejected.into_task());
                break;
            }
            self.order.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::metapb::{Peer, Region};
    use util::worker::{self, Queue};

    use super::*;
    use crate::ports::RegionHeartbeat;

    fn heartbeat(region: u64, term: u64) -> SchedulerTask {
        SchedulerTask::Heartbeat(Box::new(RegionHeartbeat {
            region: Region { id: region, ..Region::default() },
            leader: Peer::default(),
            term,
            down_peers: Vec::new(),
            pending_peers: Vec::new(),
            approximate_size: 0,
            split_size: 0,
            is_hibernated: false,
        }))
    }

    fn reported(queue: &Queue<SchedulerTask>) -> Vec<(u64, u64)> {
        let tasks = std::iter::from_fn(|| queue.try_take());
        let reported = tasks.map(|task| {
            let SchedulerTask::Heartbeat(report) = task else {
                panic!("not a heartbeat: {task:?}")
            };
            (report.region.id, report.term)
        });
        reported.collect()
    }

    #[test]
    fn a_slow_scheduler_gets_no_backlog_of_old_heartbeats() {
        let (tasks, queue) = worker::queue(1000, true);
        let mut reports = SchedulerOutbox::default();
        for term in 1..=100 {
            reports.add(SchedulerTask::StoreHeartbeat(Box::default()));
            reports.add(heartbeat(1, term));
            reports.offer(&tasks);
        }
        for newest_term in [1, 100] {
            assert!(matches!(queue.try_take(), Some(SchedulerTask::StoreHeartbeat(_))));
            assert_eq!(reported(&queue), [(1, newest_term)]);
            reports.offer(&tasks);
        }
    }

    #[test]
    fn full_queue_starves_no_region() {
        let (tasks, queue) = worker::queue(2, true);
        let mut reports = SchedulerOutbox::default();
        let mut all = Vec::new();
        for term in 1..=3 {
            for region in 1..=3 {
                reports.add(heartbeat(region, term));
            }
            reports.offer(&tasks);
            all.extend(reported(&queue));
        }
        assert_eq!(
            all,
            [(1, 1), (2, 1), (3, 2), (1, 2), (2, 3), (1, 3)],
            "round robin, with the newest heartbeat"
        );
    }
}
