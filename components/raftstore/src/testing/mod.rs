//! The parts of a cluster in one process, for the tests of this crate and of those above it.

mod scheduler;

use std::sync::Arc;

use prost::Message as _;
use proto::raft_serverpb::{RaftMessage, RaftSnapshotData};
use proto::{PeerId, RegionId};
use util::reply::Reply;
use util::worker::Inline;

pub use self::scheduler::TestScheduler;
use crate::snapshot::{self, SnapKey, SnapManager};
use crate::worker::apply::ApplyWorker;
use crate::worker::raft::{RaftWorker, Workers};
use crate::worker::region::RegionWorker;
use crate::worker::scheduler::SchedulerWorker;
use crate::{Result, Router, Setup, SnapshotAccepted, StoreParts};

/// The size of a worker's queue.
pub const QUEUE: usize = 256;

/// A store without threads. The test runs each worker.
#[expect(missing_docs, reason = "the fields are those of `StoreParts`")]
pub struct SteppedStore {
    pub router: Router,
    pub raft: RaftWorker,
    pub apply: Inline<ApplyWorker>,
    pub region: Inline<RegionWorker>,
    pub scheduler: Inline<SchedulerWorker>,
    pub snapshots: Arc<SnapManager>,
}

impl SteppedStore {
    /// Starts a store. The region worker's queue holds `region_queue` tasks.
    pub fn start(setup: Setup, region_queue: usize) -> Result<Self> {
        let snapshots = Arc::clone(&setup.snapshots);
        let StoreParts { router, apply, region, scheduler, raft } = setup.into_parts(true);
        let (apply_tasks, apply) = Inline::new(QUEUE, apply);
        let (region_tasks, region) = Inline::new(region_queue, region);
        let (scheduler_tasks, scheduler) = Inline::new(QUEUE, scheduler);
        let workers =
            Workers { apply: apply_tasks, region: region_tasks, scheduler: scheduler_tasks };
        let raft = raft.build(workers)?;
        Ok(SteppedStore { router, raft, apply, region, scheduler, snapshots })
    }

    /// Returns what other stores reach.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint { router: self.router.clone(), snapshots: Arc::clone(&self.snapshots) }
    }
}

/// A store, as a transport within one process sees it.
#[derive(Clone)]
pub struct Endpoint {
    /// Takes its messages.
    pub router: Router,
    /// Has its snapshot files.
    pub snapshots: Arc<SnapManager>,
}

impl Endpoint {
    /// Copies the files of a snapshot to a store, if that runs, and delivers the message. This store learns the outcome.
    pub fn send_snapshot(&self, to: Option<&Endpoint>, message: RaftMessage) {
        self.send_snapshot_with(to, message, |_| {});
    }

    /// Like [`send_snapshot`](Self::send_snapshot). `tamper` gets the receiver between the copy and the delivery.
    pub fn send_snapshot_with(
        &self,
        to: Option<&Endpoint>,
        message: RaftMessage,
        tamper: impl FnOnce(&Endpoint),
    ) {
        let carried = message.message.as_ref().and_then(|inner| inner.snapshot.as_ref());
        let carried = carried.expect("the message has a snapshot");
        let region = RegionId::new(message.region_id);
        let key = SnapKey::of(carried, region);
        let data = RaftSnapshotData::decode(carried.data.clone()).expect("a store has built it");
        let peer = PeerId::new(message.to_peer.unwrap_or_default().id);
        let sender = self.router.clone();
        // Dropping the reply reports a failure.
        let reply = Reply::from_fn(move |SnapshotAccepted(is_accepted)| {
            sender.snapshot_sent(region, peer, key, is_accepted);
        });
        if let Some(to) = to
            && snapshot::transfer(&self.snapshots, &to.snapshots, key, &data).is_ok()
        {
            tamper(to);
            to.router.snapshot_arrived(Box::new(message), reply);
        }
    }
}

/// Returns whether a message has a snapshot, and so needs [`Endpoint::send_snapshot`].
pub fn has_snapshot(message: &RaftMessage) -> bool {
    message.message.as_ref().is_some_and(|inner| inner.snapshot.is_some())
}
