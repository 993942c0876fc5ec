//! The RPCs from other stores: Raft messages and snapshots.
//!
//! Both are streams whose metadata contains the cluster id. The store trusts other stores of its cluster, but
//! not the network: `raftstore` drops invalid messages, and a snapshot must match the sizes and checksums in
//! its Raft message.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::Engine;
use prost::Message as _;
use proto::RegionId;
use proto::raft_serverpb::{DiskUsage, Done, RaftMessage, RaftSnapshotData, SnapshotChunk};
use raftstore::snapshot::{Incoming, SnapGuard, SnapKey, SnapManager};
use raftstore::{Router, SnapshotAccepted};
use server_common::limiter::Permit;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::sync::watch;
use tonic::{Request, Status, Streaming};
use util::reply::Reply;

use crate::cluster::ClusterView;
use crate::disk::Disk;
use crate::metrics::StreamMetrics;
use crate::respond::{snapshot_rejected, snapshot_timeout, wrong_cluster, wrong_store};
use crate::transport::{CLUSTER_KEY, CutOff, MessageTrace};

/// Maximum number of chunks that were received and not written to disk yet.
const CHUNKS_WAITING: usize = 4;

/// A Raft message up to this size is accepted regardless of the memory limit. The queue of the Raft thread limits their
/// number, and they let a stream notice that the thread has consumed large ones.
const SMALL_BYTES: usize = 4 << 10;

/// How long the sender of a snapshot may send nothing.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// The parts of a cluster store that the handlers use.
#[derive(Clone)]
pub struct StoreHandle {
    /// The id of the cluster.
    pub cluster: u64,
    /// Sends commands and messages to the regions.
    pub router: Router,
    /// The snapshot files.
    pub snapshots: Arc<SnapManager>,
    /// The kv engine, which has the tombstones of removed peers.
    pub kv: Arc<dyn Engine>,
    pub(crate) scheduler: Arc<dyn raftstore::SchedulerClient>,
    pub(crate) view: Arc<ClusterView>,
    /// Sends requests to the other stores.
    pub(crate) admin: rpc::Admin,
    /// Whether the store is stopping. It closes all streams then.
    pub is_closing: watch::Receiver<bool>,
    /// The metrics.
    pub metrics: StreamMetrics,
    /// The trace of the latest messages to other stores.
    pub record: Arc<MessageTrace>,
    /// Whether the store is cut off from the others.
    pub(crate) cut_off: CutOff,
}

impl StoreHandle {
    /// Rejects a stream from a store of another cluster.
    fn check_cluster<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let value = request.metadata().get(CLUSTER_KEY);
        let cluster = value.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        if cluster == Some(self.cluster) {
            return Ok(());
        }
        self.metrics.foreign.inc();
        Err(wrong_cluster(self.cluster))
    }

    /// Receives Raft messages until the stream ends. `unpack` returns those of one message of the stream.
    pub(super) async fn raft<T, I: IntoIterator<Item = RaftMessage>>(
        &self,
        mut request: Request<Streaming<T>>,
        unpack: fn(T) -> I,
        disk: &Disk,
    ) -> Result<Done, Status> {
        self.check_cluster(&request)?;
        let mut waiting = request.extensions_mut().remove::<Arc<Permit>>().map(Waiting::new);
        let mut messages = request.into_inner();
        let mut is_closing = self.is_closing.clone();
        loop {
            let message = tokio::select! {
                message = messages.message() => message?,
                // An error means that the store has stopped already.
                _ = is_closing.wait_for(|closing| *closing) => return Ok(Done {}),
            };
            let Some(message) = message else { return Ok(Done {}) };
            if self.cut_off.is_on() {
                continue;
            }
            for message in unpack(message) {
                // A name may still lead to an IP address that this store has taken over. An open stream would stay there for ever.
                let own = self.router.store().get();
                if message.to_peer.is_some_and(|to| to.store_id != own) {
                    return Err(wrong_store(own));
                }
                disk.on_message(&message);
                let bytes = message.encoded_len();
                if self.has_no_space_for(&message, disk)
                    || waiting.as_mut().is_some_and(|all| !all.add(bytes, self.router.waiting()))
                {
                    // Raft sends the message again.
                    self.metrics.messages_dropped.inc();
                    continue;
                }
                self.metrics.messages_received.inc();
                self.router.raft_message(Box::new(message));
            }
        }
    }

    fn has_no_space_for(&self, envelope: &RaftMessage, disk: &Disk) -> bool {
        let region =
            || Some(self.router.delegate(proto::RegionId::new(envelope.region_id))?.region);
        let own = self.router.store().get();
        envelope.message.as_ref().is_some_and(|message| disk.drops(own, message, region))
    }

    /// Receives a snapshot, and passes it to its region once all files are on disk.
    pub(super) async fn snapshot(
        &self,
        mut request: Request<Streaming<SnapshotChunk>>,
        disk: &Disk,
    ) -> Result<Done, Status> {
        self.check_cluster(&request)?;
        check_space(disk)?;
        if self.cut_off.is_on() {
            return Err(snapshot_rejected("the store is cut off"));
        }
        let permit = request.extensions_mut().remove::<Arc<Permit>>();
        let received = self.receive(request.into_inner(), permit.as_deref(), disk).await;
        if received.is_ok() {
            self.metrics.snapshots_received.inc();
        } else {
            self.metrics.snapshots_not_received.inc();
        }
        received
    }

    /// Rejects a snapshot that would overwrite a replica which may be the last good one. A learner has only a recent copy
    /// of the leader's data.
    async fn check_replaceable(&self, region: RegionId) -> Result<(), Status> {
        if let Some(own) = self.router.delegate(region)
            && own.region.voters().any(|peer| peer.id == own.peer.id)
            && self.view.differs(&own.region).await
        {
            return Err(snapshot_rejected(
                "the replicas differ, and this store may have the last good one; see `tinykv-ctl status`",
            ));
        }
        Ok(())
    }

    async fn receive(
        &self,
        mut chunks: Streaming<SnapshotChunk>,
        permit: Option<&Permit>,
        disk: &Disk,
    ) -> Result<Done, Status> {
        let first = next(&mut chunks).await?.and_then(|chunk| chunk.message);
        let message =
            first.ok_or_else(|| snapshot_rejected("the first chunk has no Raft message"))?;
        let snapshot = message.message.as_ref().and_then(|inner| inner.snapshot.as_ref());
        let snapshot =
            snapshot.ok_or_else(|| snapshot_rejected("its Raft message has no snapshot"))?;
        let key = SnapKey::of(snapshot, RegionId::new(message.region_id));
        let data = RaftSnapshotData::decode(snapshot.data.clone())
            .map_err(|error| snapshot_rejected(&error.to_string()))?;
        self.check_replaceable(RegionId::new(message.region_id)).await?;

        let (to_disk, received) = channel(CHUNKS_WAITING);
        let snapshots = Arc::clone(&self.snapshots);
        let writing = tokio::task::spawn_blocking(move || write(&snapshots, key, &data, received));
        while let Some(chunk) = next(&mut chunks).await? {
            // The snapshots that arrive at a time can be larger than the space that a full disk has left.
            check_space(disk)?;
            let Some(data) = counted(chunk.data, permit) else {
                return Err(snapshot_rejected("too many bytes of snapshots wait for the disk"));
            };
            if to_disk.send(data).await.is_err() {
                // The writer has finished or failed; its result says which.
                break;
            }
        }
        // Closing the channel tells the writer that no more chunks will come.
        drop(to_disk);
        let written = writing.await.map_err(|error| snapshot_rejected(&error.to_string()))?;
        let files = written.map_err(|error| snapshot_rejected(&error.to_string()))?;
        // The leader sends nothing else to the region until it knows the result. So the response has to wait
        // until the region has accepted the snapshot, and the files stay on disk until then.
        let (reply, accepted) = Reply::new();
        self.router.snapshot_arrived(Box::new(message), reply);
        let SnapshotAccepted(is_accepted) = accepted.await;
        drop(files);
        if is_accepted {
            Ok(Done {})
        } else {
            Err(snapshot_rejected("its region cannot take it now"))
        }
    }
}

fn check_space(disk: &Disk) -> Result<(), Status> {
    if disk.usage() == DiskUsage::AlreadyFull {
        return Err(snapshot_rejected("the disk is full"));
    }
    Ok(())
}

/// The memory of the messages of a stream that wait for the Raft thread.
///
/// The thread does not report which messages it has taken. But its queue is in order: if it is shorter than the number
/// of messages that this stream has sent since a checkpoint, all messages before the checkpoint have been taken.
struct Waiting {
    permit: Permit,
    /// The bytes of the messages before the checkpoint.
    earlier: usize,
    /// The number of messages after the checkpoint.
    later: usize,
}

impl Waiting {
    #[expect(clippy::needless_pass_by_value, reason = "the stream's own permit is not needed")]
    fn new(stream: Arc<Permit>) -> Self {
        Waiting { permit: stream.for_memory(), earlier: 0, later: 0 }
    }

    /// Acquires the memory for another message, if the limit allows it. `queued` is the length of the queue.
    fn add(&mut self, bytes: usize, queued: usize) -> bool {
        if queued == 0 {
            self.permit.release_bytes();
            self.earlier = 0;
            self.later = 0;
        } else if queued < self.later {
            self.permit.release(self.earlier);
            self.earlier = self.permit.bytes();
            self.later = 0;
        }
        let fits = bytes <= SMALL_BYTES || self.permit.acquire_bytes(bytes);
        self.later += usize::from(fits);
        fits
    }
}

/// Returns a chunk that counts against the limit until it is dropped, or `None` beyond the limit.
fn counted(chunk: Bytes, permit: Option<&Permit>) -> Option<Bytes> {
    let Some(permit) = permit else { return Some(chunk) };
    let memory = permit.for_memory();
    memory.acquire_bytes(chunk.len()).then(|| memory.attach_to(chunk))
}

/// Returns the next chunk, or an error after the timeout.
async fn next(chunks: &mut Streaming<SnapshotChunk>) -> Result<Option<SnapshotChunk>, Status> {
    match tokio::time::timeout(CHUNK_TIMEOUT, chunks.message()).await {
        Ok(chunk) => chunk,
        Err(_) => Err(snapshot_timeout(CHUNK_TIMEOUT)),
    }
}

/// Writes the chunks, and checks them against the sizes and checksums. The result keeps the files from being
/// deleted.
fn write(
    snapshots: &SnapManager,
    key: SnapKey,
    data: &RaftSnapshotData,
    mut chunks: Receiver<Bytes>,
) -> raftstore::snapshot::Result<SnapGuard> {
    // The store may have the snapshot already.
    if let Some(mut incoming) = Incoming::open(snapshots, key, data)? {
        while let Some(chunk) = chunks.blocking_recv() {
            incoming.push(&chunk)?;
        }
        incoming.finish()?;
    }
    snapshots.accept(key, data)
}

#[cfg(test)]
mod tests {
    use server_common::limiter::Limiter;

    use super::*;

    #[test]
    fn messages_count_until_the_raft_thread_has_taken_them() {
        const MIB: usize = 1 << 20;
        let stream = Limiter::new(1, 1).acquire_vital_stream(None).expect("a stream slot is free");
        let mut waiting = Waiting::new(Arc::new(stream));
        for queued in 0..64 {
            assert!(waiting.add(MIB, queued), "{queued}");
        }
        assert!(!waiting.add(MIB, 64), "the thread has taken nothing");
        assert!(!waiting.add(MIB, 63), "the consumed message may be another stream's");
        assert!(waiting.add(100, 63) && waiting.add(100, 64), "small messages pass");
        assert!(waiting.add(MIB, 1), "everything before the checkpoint is gone");
        assert_eq!(waiting.permit.bytes(), MIB);
        assert!(waiting.add(MIB, 0) && waiting.permit.bytes() == MIB, "the queue was empty");
        assert!(
            waiting.add(100, 0) && waiting.permit.bytes() == 0,
            "a small message must release consumed bytes, too"
        );
        for _ in 0..1000 {
            assert!(waiting.add(MIB, 10), "the queue need not become empty");
        }
    }
}
