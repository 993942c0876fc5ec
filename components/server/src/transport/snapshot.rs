//! Sends a snapshot on its own stream: first its Raft message, then its files.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use proto::raft_serverpb::{RaftMessage, RaftSnapshotData, SnapshotChunk};
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use proto::{PeerId, RegionId, StoreId};
use raftstore::Router;
use raftstore::snapshot::{CHUNK_BYTES, Outgoing, SnapKey};
use slog::{info, warn};
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::Instant;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

use super::connection::with_cluster;
use util::clock::{Clock as _, SystemClock};

use super::{Shared, TransportError};

/// Maximum number of chunks that are read from disk and not sent yet.
const CHUNKS_WAITING: usize = 4;

/// How long it may take to send a snapshot. After that, the leader sends a new one. Four full regions at a time
/// need 26 minutes at the lowest `limits.snapshot-bytes`.
const SEND_TIMEOUT: Duration = Duration::from_mins(30);

/// How often the transport reports the progress of a snapshot to the leader.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Sends the snapshot of a Raft message, and reports the result to its region.
pub(super) async fn send(
    shared: Arc<Shared>,
    router: Router,
    store: StoreId,
    message: RaftMessage,
) {
    let region = RegionId::new(message.region_id);
    let to = message.to_peer.unwrap_or_default().id;
    let snapshot = message.message.as_ref().and_then(|inner| inner.snapshot.as_ref());
    let Some(snapshot) = snapshot else { return };
    let key = SnapKey::of(snapshot, RegionId::new(message.region_id));
    let data = RaftSnapshotData::decode(snapshot.data.clone()).unwrap_or_default();
    let progress = || router.snapshot_progress(region, PeerId::new(to));
    let sending = send_files(&shared, store, message, key, data, progress);
    let sent = match tokio::time::timeout(SEND_TIMEOUT, sending).await {
        Ok(sent) => sent,
        Err(_) => Err(TransportError::Timeout(SEND_TIMEOUT)),
    };
    let metrics = &shared.metrics;
    match &sent {
        Ok(()) => {
            metrics.snapshots_sent.inc();
            info!(shared.log, "snapshot sent";
                "region" => region.get(), "to" => store.get(), "index" => key.index);
        }
        Err(error) => {
            metrics.snapshots_not_sent.inc();
            warn!(shared.log, "a snapshot was not sent";
                "region" => region.get(), "to" => store.get(), "error" => %error);
        }
    }
    // The leader sends this follower no entries until it knows the result, so a failure is reported as well.
    router.snapshot_sent(region, PeerId::new(to), key, sent.is_ok());
}

async fn send_files(
    shared: &Shared,
    store: StoreId,
    message: RaftMessage,
    key: SnapKey,
    data: RaftSnapshotData,
    report_progress: impl Fn(),
) -> Result<(), TransportError> {
    // Opening the files takes one of the slots for sending, so it comes before the connection.
    let files = Outgoing::open(&shared.snapshots, key, &data, CHUNK_BYTES)?;
    let address = shared.resolver.resolve(store).await?;
    let mut client = TinyKvClient::new(shared.connect(&address).await?);
    // Reading the files blocks, so it has its own thread. The channel is bounded, which keeps that
    // thread from reading a whole region into memory ahead of the network.
    let (from_disk, mut chunks) = channel::<SnapshotChunk>(CHUNKS_WAITING);
    let reading = tokio::task::spawn_blocking(move || read(files, message, &from_disk));
    let (to_stream, body) = channel(1);
    // Not a part of the body: the transport owns the body, and a timeout has to end it.
    let forwarding = async {
        let mut reported = Instant::now();
        while let Some(chunk) = chunks.recv().await {
            let bytes = chunk.data.len();
            let wait = shared.rate_limiter.reserve(bytes, SystemClock.now()).start;
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
            shared.metrics.snapshot_bytes.inc_by(bytes as u64);
            if to_stream.send(chunk).await.is_err() {
                break;
            }
            // These reports keep the leader from giving up on a slow transfer, and from compacting the entries that
            // follow the snapshot.
            if reported.elapsed() >= REPORT_INTERVAL {
                report_progress();
                reported = Instant::now();
            }
        }
        // Ends the thread that reads, and the stream.
        drop((chunks, to_stream));
    };
    let request = with_cluster(ReceiverStream::new(body), shared.cluster);
    let (response, ()) = tokio::join!(client.snapshot(request), forwarding);
    // If reading failed, that is the cause, and the other store only reports an incomplete snapshot.
    reading.await??;
    response.map(drop).map_err(|status| TransportError::Stream(status.message().to_owned()))
}

/// Reads the files, and waits while too many chunks are not sent.
fn read(
    files: Outgoing,
    message: RaftMessage,
    chunks: &Sender<SnapshotChunk>,
) -> Result<(), TransportError> {
    let first = SnapshotChunk { message: Some(message), data: Bytes::new() };
    let closed = "the other store ended the transfer";
    chunks.blocking_send(first).map_err(|_| TransportError::Stream(closed.to_owned()))?;
    for chunk in files {
        let chunk = SnapshotChunk { message: None, data: chunk? };
        if chunks.blocking_send(chunk).is_err() {
            // The other store may have the snapshot already; its response says whether it does.
            return Ok(());
        }
    }
    Ok(())
}
