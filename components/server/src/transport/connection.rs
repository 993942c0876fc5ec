//! The stream of Raft messages to one store: a bounded queue, and a task that connects and sends.

use std::sync::Arc;
use std::time::Duration;

use proto::raft_serverpb::RaftMessage;
use proto::tinykvext::BatchRaftMessage;
use proto::tinykvext::tiny_kv_ext_client::TinyKvExtClient;
use proto::{PeerId, RegionId, StoreId};
use raftstore::Unsent;
use slog::{debug, info};
use tokio::runtime::Handle;
use tokio::sync::mpsc::channel;
use tokio::task::AbortHandle;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use super::queue::Queue;
use super::{CLUSTER_KEY, Shared, TransportError};
use crate::config::MESSAGE_BYTES_MAX;

/// Maximum number of batches between the queue and the transport. The queue counts its bytes, and this buffer does not.
const STREAM_BATCHES: usize = 4;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The first and the longest pause before the task connects again.
const BACKOFF: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(3);

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// The queue. The task ends when the queue is dropped.
pub(super) struct Connection {
    queue: Arc<Queue>,
    task: AbortHandle,
}

impl Connection {
    pub(super) fn start(runtime: &Handle, shared: Arc<Shared>, store: StoreId) -> Self {
        let queue = Arc::<Queue>::default();
        let task = Task { shared, store, queue: Arc::clone(&queue) };
        Connection { queue, task: runtime.spawn(task.run()).abort_handle() }
    }

    pub(super) fn send(&self, message: RaftMessage) -> Result<(), Unsent> {
        self.queue.push(message)
    }

    pub(super) fn flush(&self) {
        self.queue.flush();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Connects to a store, and sends the messages of the queue.
struct Task {
    shared: Arc<Shared>,
    store: StoreId,
    queue: Arc<Queue>,
}

impl Task {
    async fn run(self) {
        let mut backoff = BACKOFF;
        loop {
            match self.connect().await {
                Ok(client) => {
                    backoff = BACKOFF;
                    debug!(self.shared.log, "connected to a store"; "to" => self.store.get());
                    let ended = self.stream(client).await;
                    let why = ended.err().map(|status| status.message().to_owned());
                    info!(self.shared.log, "connection to a store lost";
                        "to" => self.store.get(), "error" => why);
                }
                Err(error) => {
                    debug!(self.shared.log, "a store cannot be reached";
                        "to" => self.store.get(), "error" => %error);
                }
            }
            self.drop_queued();
            tokio::time::sleep(backoff).await;
            self.drop_queued();
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn connect(&self) -> Result<TinyKvExtClient<rpc::dial::Connection>, TransportError> {
        let address = self.shared.resolver.resolve(self.store).await?;
        let channel = self.shared.connect(&address).await?;
        Ok(TinyKvExtClient::new(channel).max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Sends messages until the stream ends.
    async fn stream(
        &self,
        mut client: TinyKvExtClient<rpc::dial::Connection>,
    ) -> Result<(), Status> {
        let (sender, messages) = channel(STREAM_BATCHES);
        let request = with_cluster(ReceiverStream::new(messages), self.shared.cluster);
        let mut call = std::pin::pin!(client.batch_raft(request));
        loop {
            // A message leaves the queue only when the stream has room for it.
            let next =
                async { Some((sender.reserve().await.ok()?, self.queue.next_batch().await)) };
            tokio::select! {
                ended = &mut call => return ended.map(drop),
                next = next => {
                    let Some((permit, msgs)) = next else { return Ok(()) };
                    permit.send(BatchRaftMessage { msgs });
                }
            }
        }
    }

    /// Drops the messages for a store that cannot be reached, and tells their regions.
    fn drop_queued(&self) {
        for message in self.queue.take_all() {
            self.shared.metrics.messages_dropped.inc();
            let region = RegionId::new(message.region_id);
            if let Some(router) = self.shared.router() {
                router.unreachable(region, PeerId::new(message.to_peer.unwrap_or_default().id));
            }
        }
    }
}

impl Shared {
    /// Connects to the address of a store.
    pub(super) async fn connect(
        &self,
        address: &str,
    ) -> Result<rpc::dial::Connection, TransportError> {
        let url = format!("http://{address}");
        let connecting =
            rpc::dial::connect(&url, CONNECT_TIMEOUT, KEEPALIVE_INTERVAL, &self.security);
        connecting.await.map_err(|error| TransportError::Connect(address.to_owned(), error))
    }
}

/// Returns a request whose metadata contains the cluster id.
pub(super) fn with_cluster<T>(body: T, cluster: u64) -> Request<T> {
    let mut request = Request::new(body);
    request.metadata_mut().insert(CLUSTER_KEY, MetadataValue::from(cluster));
    request
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;
    use std::path::Path;

    use bytes::Bytes;
    use parking_lot::Mutex;
    use prost::Message as _;
    use proto::eraftpb;
    use raftstore::snapshot::{Limits, SnapManager};
    use slog::{Discard, Logger, o};
    use util::metrics::Registry;
    use util::units;

    use super::*;
    use crate::metrics::StreamMetrics;
    use crate::transport::queue::{QUEUE_BYTES, QUEUE_MESSAGES};
    use crate::transport::{AddressFuture, Resolver};
    use util::rate::RateLimiter;

    /// Never finds an address.
    struct Unresolved;

    impl Resolver for Unresolved {
        fn resolve(&self, _store: StoreId) -> AddressFuture<'_> {
            Box::pin(std::future::pending())
        }
    }

    /// Resolves every store to one address.
    struct Fixed(String);

    impl Resolver for Fixed {
        fn resolve(&self, _store: StoreId) -> AddressFuture<'_> {
            Box::pin(async { Ok(self.0.clone()) })
        }
    }

    fn shared(directory: &Path, resolver: Arc<dyn Resolver>) -> Arc<Shared> {
        let log = Logger::root(Discard, o!());
        let builds = 1;
        let sends = 1;
        let receives = 1;
        let age = Duration::from_mins(1);
        let limits = Limits { space_bytes: 1, builds, sends, receives, age };
        let snapshots = SnapManager::open(directory.join("snap"), limits, log.clone()).unwrap();
        Arc::new(Shared {
            cluster: 1,
            security: security::Security::default(),
            resolver,
            snapshots: Arc::new(snapshots),
            rate_limiter: Arc::new(RateLimiter::new(units::ByteSize::mib(1))),
            metrics: StreamMetrics::new(&Registry::new("tinykv")),
            log,
            router: Mutex::default(),
        })
    }

    fn message(bytes: usize) -> RaftMessage {
        let context = Bytes::from(vec![0; bytes]);
        let inner = eraftpb::Message { context, ..eraftpb::Message::default() };
        RaftMessage { region_id: 1, message: Some(inner), ..RaftMessage::default() }
    }

    /// Returns how many messages of a size fit into the queue.
    fn accepted(connection: &Connection, bytes: usize) -> usize {
        (0..4 * QUEUE_MESSAGES).take_while(|_| connection.send(message(bytes)).is_ok()).count()
    }

    #[test]
    fn the_queue_to_an_unreachable_store_is_bounded_in_messages_and_bytes() {
        let home = tempfile::tempdir().unwrap();
        let shared = shared(home.path(), Arc::new(Unresolved));
        // The runtime never runs, so the task takes nothing out of the queue.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let start = |id| Connection::start(runtime.handle(), Arc::clone(&shared), StoreId::new(id));
        assert_eq!(accepted(&start(2), 0), QUEUE_MESSAGES);
        let large = start(3);
        let count = accepted(&large, 1 << 20);
        assert_eq!(count, QUEUE_BYTES / message(1 << 20).encoded_len());
        assert_eq!(accepted(&large, 1 << 20), 0, "rejected messages are not counted");
        assert_eq!(large.queue.take_all().count(), count);
        assert_eq!(accepted(&large, 1 << 20), count);
    }

    #[test]
    fn flush_batches_small_messages_and_sends_large_ones_alone() {
        use futures_util::FutureExt as _;

        let queue = Queue::default();
        let mut first = Box::pin(queue.next_batch());
        for bytes in [10, 10, 10, 1 << 20, 10, 10] {
            assert_eq!((&mut first).now_or_never(), None, "there was no flush yet");
            queue.push(message(bytes)).unwrap();
        }
        queue.flush();
        let others = std::iter::from_fn(|| queue.next_batch().now_or_never());
        let batches = first.now_or_never().into_iter().chain(others);
        assert_eq!(batches.map(|batch| batch.len()).collect::<Vec<_>>(), [3, 1, 2]);
    }

    #[test]
    fn a_message_that_is_too_large_is_not_sent() {
        let home = tempfile::tempdir().unwrap();
        let shared = shared(home.path(), Arc::new(Unresolved));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let connection = Connection::start(runtime.handle(), shared, StoreId::new(2));
        connection.send(message(MESSAGE_BYTES_MAX)).unwrap_err();
        connection.send(message(MESSAGE_BYTES_MAX - 100)).unwrap();
    }

    /// The entry has the largest size that the settings allow, and the keys are longer than a store accepts.
    #[test]
    fn the_largest_command_fits_into_a_message_between_stores() {
        let valid = |mib: &u64| {
            let entry_size_max = units::ByteSize::mib(*mib);
            raftstore::Config { entry_size_max, ..large_limits() }.validate().is_empty()
        };
        let largest = (1..=64).rev().find(valid).expect("some size is valid");
        let data = Bytes::from(vec![0; units::ByteSize::mib(largest).as_usize()]);
        let entry = eraftpb::Entry { data, term: u64::MAX, index: u64::MAX, ..Default::default() };
        let mut message = message(0);
        message.message.as_mut().unwrap().entries.push(entry);
        message.start_key = Bytes::from(vec![0; 16 << 10]);
        message.end_key = message.start_key.clone();
        assert!(message.encoded_len() <= MESSAGE_BYTES_MAX, "{largest} MiB");
    }

    fn large_limits() -> raftstore::Config {
        let size = units::ByteSize::mib(64);
        raftstore::Config {
            applying_size_max: size,
            proposing_size_max: size,
            ..raftstore::Config::default()
        }
    }

    /// The kernel acknowledges everything that it receives, so the sender sees no error.
    #[test]
    fn task_reconnects_to_an_unresponsive_store() {
        let home = tempfile::tempdir().unwrap();
        let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = Fixed(unresponsive.local_addr().unwrap().to_string());
        let shared = shared(home.path(), Arc::new(address));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let connection = Connection::start(runtime.handle(), shared, StoreId::new(2));
        let (mut first, _) = unresponsive.accept().unwrap();
        connection.send(message(100)).unwrap();
        // The store receives the preface of HTTP/2. It never responds and never closes the connection.
        let mut preface = [0; 24];
        first.read_exact(&mut preface).unwrap();
        assert_eq!(&preface, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        unresponsive.accept().expect("the task connects again");
        let mut rest = Vec::new();
        first.read_to_end(&mut rest).expect("the task closed the first connection");
        assert!(!rest.is_empty());
    }
}
