//! The thread that owns the key space. It executes requests in batches, syncs once for each batch, and then
//! answers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Durability, Engine};
use prost::Message;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, StatusResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};
use proto::mvccpb::KeyValue;
use server_common::Failure;
use server_common::limiter::Permit;
use util::Rng;
use util::clock::Clock;
use util::reply::Reply;
use util::worker::Runner;

use super::error::{MetaError, Outcome};
use super::key_range::KeyRange;
use super::space::KeySpace;
use super::watch::{Sink, WatchOptions, Watchers};
use super::{range, response_size};
use crate::metrics::SchedulerMetrics;

/// Maximum number of leases that expire in one tick. The next tick continues.
const EXPIRED_PER_TICK: usize = 1000;

/// Number of ticks between two progress notifications: ten minutes, as in etcd, at ten ticks a second.
const TICKS_PER_NOTICE: u64 = 6000;

/// The version of etcd with the same API.
pub const ETCD_VERSION: &str = "3.4.3";

/// Sends one response on the stream of a watcher.
pub type WatchCallback = Box<dyn FnOnce(WatchResponse) + Send>;

/// A response that waits until the batch is on disk. It receives the result of the write.
type Deferred = Box<dyn FnOnce(Result<(), MetaError>) + Send>;

/// A request to the key space.
#[expect(missing_docs, reason = "they are called as the calls of etcd's API that they carry out")]
pub enum Task {
    Range(RangeRequest, Reply<Outcome<RangeResponse>>),
    Put(PutRequest, Reply<Outcome<PutResponse>>),
    DeleteRange(DeleteRangeRequest, Reply<Outcome<DeleteRangeResponse>>),
    Txn(TxnRequest, Reply<Outcome<TxnResponse>>),
    Compact(CompactionRequest, Reply<Outcome<CompactionResponse>>),
    LeaseGrant(LeaseGrantRequest, Reply<Outcome<LeaseGrantResponse>>),
    LeaseRevoke(LeaseRevokeRequest, Reply<Outcome<LeaseRevokeResponse>>),
    LeaseKeepAlive(LeaseKeepAliveRequest, Reply<Outcome<LeaseKeepAliveResponse>>),
    LeaseTimeToLive(LeaseTimeToLiveRequest, Reply<Outcome<LeaseTimeToLiveResponse>>),
    LeaseLeases(Reply<Outcome<LeaseLeasesResponse>>),
    Status(Reply<Outcome<StatusResponse>>),
    /// A request whose response counts against the limit on memory.
    Limited {
        permit: Arc<Permit>,
        task: Box<Task>,
    },
    /// Creates a watcher. The client receives a confirmation first, and then the events. Without a sink there are too
    /// many watchers.
    Watch {
        stream: u64,
        request: WatchCreateRequest,
        callback: WatchCallback,
        sink: Option<Box<dyn Sink>>,
    },
    CancelWatch {
        stream: u64,
        watch: i64,
        callback: WatchCallback,
    },
    Progress {
        stream: u64,
        callback: WatchCallback,
    },
    /// A stream has ended.
    CloseStream {
        stream: u64,
    },
}

/// Owns the key space and its watchers.
pub struct KeySpaceWorker {
    space: KeySpace,
    watchers: Watchers,
    engine: Arc<dyn Engine>,
    clock: Arc<dyn Clock>,
    rng: Rng,
    failure: Arc<Failure>,
    /// The responses that wait for the disk.
    responses: Vec<Deferred>,
    /// The last revision that was sent to watchers.
    notified: i64,
    /// The next id of a watcher, by stream.
    next_ids: BTreeMap<u64, i64>,
    /// Clients that requested a progress notification, by stream. They receive it when all watchers of the
    /// stream are synced.
    progress: Vec<(u64, WatchCallback)>,
    /// Those whose streams were not synced. They wait for the next tick.
    late_progress: Vec<(u64, WatchCallback)>,
    /// The permit of the present request.
    permit: Option<Arc<Permit>>,
    metrics: Option<SchedulerMetrics>,
    ticks: u64,
}

impl KeySpaceWorker {
    /// Creates a worker for a key space that was read from `engine`.
    pub fn new(
        space: KeySpace,
        engine: Arc<dyn Engine>,
        clock: Arc<dyn Clock>,
        rng: Rng,
        failure: Arc<Failure>,
    ) -> Self {
        let notified = space.revision();
        KeySpaceWorker {
            space,
            watchers: Watchers::default(),
            engine,
            clock,
            rng,
            failure,
            responses: Vec::new(),
            notified,
            next_ids: BTreeMap::new(),
            progress: Vec::new(),
            late_progress: Vec::new(),
            permit: None,
            metrics: None,
            ticks: 0,
        }
    }

    /// Reports the numbers of leases and watchers in these metrics.
    #[must_use]
    pub fn measured_by(self, metrics: SchedulerMetrics) -> Self {
        KeySpaceWorker { metrics: Some(metrics), ..self }
    }

    /// Acquires the memory for the response to the present request, if the limit allows it.
    fn acquire(&self, bytes: usize) -> Result<(), MetaError> {
        let fits = self.permit.as_ref().is_none_or(|permit| permit.acquire_bytes(bytes));
        if fits { Ok(()) } else { Err(MetaError::TooManyRequests) }
    }

    /// Acquires the memory for the response to a read, which consists of so many parts.
    fn admit<T: Message>(&self, response: T, parts: usize) -> Result<T, MetaError> {
        self.acquire(response.encoded_len() + parts * size_of::<KeyValue>()).map(|()| response)
    }

    /// Queues a response until the batch is on disk. A rejection also waits, so that responses keep their order.
    fn respond_after_write<T: Send + 'static>(
        &mut self,
        reply: Reply<Outcome<T>>,
        outcome: Result<T, MetaError>,
    ) {
        self.responses.push(Box::new(move |written| {
            reply.respond(Outcome(written.and(outcome)));
        }));
    }

    fn keep_alive(&mut self, id: i64) -> LeaseKeepAliveResponse {
        // For a missing lease, the response contains the time to live 0 and no error.
        let ttl = self.space.leases.renew(id, self.clock.now()).unwrap_or(0);
        LeaseKeepAliveResponse { header: Some(self.space.header()), id, ttl }
    }

    fn range(&self, request: RangeRequest) -> Result<RangeResponse, MetaError> {
        let response = range::range(&self.space, request)?;
        let keys = response.kvs.len();
        self.admit(response, keys)
    }

    fn time_to_live(
        &self,
        request: &LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, MetaError> {
        let header = Some(self.space.header());
        let id = request.id;
        let none = LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() };
        let Some((ttl, granted_ttl, keys)) = self.space.leases.describe(id, self.clock.now())
        else {
            return Ok(none);
        };
        let keys = if request.keys { keys.cloned().collect() } else { Vec::new() };
        let parts = keys.len();
        self.admit(LeaseTimeToLiveResponse { ttl, granted_ttl, keys, ..none }, parts)
    }

    fn leases(&self) -> Result<LeaseLeasesResponse, MetaError> {
        let leases: Vec<_> = self.space.leases.ids().map(|id| LeaseStatus { id }).collect();
        let parts = leases.len();
        self.admit(LeaseLeasesResponse { header: Some(self.space.header()), leases }, parts)
    }

    fn status(&self) -> StatusResponse {
        let header = self.space.header();
        let size = i64::try_from(self.space.bytes()).unwrap_or(i64::MAX);
        let index = u64::try_from(self.space.revision()).unwrap_or_default();
        StatusResponse {
            version: ETCD_VERSION.to_owned(),
            db_size: size,
            db_size_in_use: size,
            leader: header.member_id,
            raft_index: index,
            raft_applied_index: index,
            raft_term: header.raft_term,
            header: Some(header),
            ..StatusResponse::default()
        }
    }

    fn watch(
        &mut self,
        stream: u64,
        request: &WatchCreateRequest,
        callback: WatchCallback,
        sink: Option<Box<dyn Sink>>,
    ) {
        // The response contains a revision from which the client can resume. A crash must not undo that
        // revision.
        self.flush();
        let mut response = WatchResponse {
            header: Some(self.space.header()),
            watch_id: -1,
            created: true,
            ..WatchResponse::default()
        };
        let sink = sink.ok_or("etcdserver: too many watchers");
        match sink.and_then(|sink| Ok((self.watch_id(stream, request.watch_id)?, sink))) {
            Ok((watch, sink)) => {
                response.watch_id = watch;
                callback(response);
                let options = options(request, self.space.revision());
                self.watchers.insert((stream, watch), options, sink, &self.space);
                self.watchers.sync_untried(&self.space);
            }
            Err(reason) => {
                response.canceled = true;
                reason.clone_into(&mut response.cancel_reason);
                callback(response);
            }
        }
    }

    fn watch_id(&mut self, stream: u64, wanted: i64) -> Result<i64, &'static str> {
        if wanted != 0 {
            let is_taken = self.watchers.contains((stream, wanted));
            return if is_taken { Err("mvcc: duplicate watch ID") } else { Ok(wanted) };
        }
        let next = self.next_ids.entry(stream).or_default();
        while self.watchers.contains((stream, *next)) {
            *next += 1;
        }
        *next += 1;
        Ok(*next - 1)
    }

    fn cancel_watch(&mut self, stream: u64, watch: i64, callback: WatchCallback) {
        if self.watchers.remove((stream, watch)) {
            callback(WatchResponse {
                header: Some(self.space.header()),
                watch_id: watch,
                canceled: true,
                ..WatchResponse::default()
            });
        }
    }

    /// Sends the changes that are on disk to the watchers.
    fn notify(&mut self) {
        let space = &self.space;
        for revision in space.since(self.notified + 1) {
            self.watchers.notify(revision, space);
        }
        self.notified = space.revision();
        self.watchers.sync_untried(space);
        for (stream, callback) in std::mem::take(&mut self.progress) {
            if self.watchers.is_synced(stream) {
                let header = Some(space.header());
                callback(WatchResponse { header, watch_id: -1, ..WatchResponse::default() });
            } else {
                self.late_progress.push((stream, callback));
            }
        }
    }

    fn write(&mut self) -> Result<(), MetaError> {
        if !self.space.is_dirty() {
            return Ok(());
        }
        self.engine.write(&self.space.take_batch(), Durability::Synced).map_err(|error| {
            self.failure.report(&error.to_string());
            MetaError::Disk(error.to_string())
        })
    }
}

impl Runner for KeySpaceWorker {
    type Task = Task;

    fn run(&mut self, task: Task) {
        let now = self.clock.now();
        match task {
            Task::Range(request, reply) => {
                let outcome = self.range(request);
                self.respond_after_write(reply, outcome);
            }
            Task::Put(request, reply) => {
                let admitted = self.acquire(response_size::of_put(&self.space, &request));
                let outcome = admitted.and_then(|()| self.space.execute_put(request));
                self.respond_after_write(reply, outcome);
            }
            Task::DeleteRange(request, reply) => {
                let admitted = self.acquire(response_size::of_delete(&self.space, &request));
                let outcome = admitted.and_then(|()| self.space.execute_delete(&request));
                self.respond_after_write(reply, outcome);
            }
            Task::Txn(request, reply) => {
                let admitted = response_size::of_txn(&self.space, &request)
                    .and_then(|size| self.acquire(size));
                let outcome = admitted.and_then(|()| self.space.execute_txn(request));
                self.respond_after_write(reply, outcome);
            }
            Task::Compact(request, reply) => {
                let outcome = self.space.compact(request);
                self.respond_after_write(reply, outcome);
            }
            Task::LeaseGrant(request, reply) => {
                let outcome = self.space.grant(request, &mut self.rng, now);
                self.respond_after_write(reply, outcome);
            }
            Task::LeaseRevoke(request, reply) => {
                let outcome = self.space.revoke(request);
                self.respond_after_write(reply, outcome);
            }
            Task::LeaseKeepAlive(request, reply) => {
                let outcome = self.keep_alive(request.id);
                self.respond_after_write(reply, Ok(outcome));
            }
            Task::LeaseTimeToLive(request, reply) => {
                let outcome = self.time_to_live(&request);
                self.respond_after_write(reply, outcome);
            }
            Task::LeaseLeases(reply) => {
                let outcome = self.leases();
                self.respond_after_write(reply, outcome);
            }
            Task::Status(reply) => {
                let outcome = self.status();
                self.respond_after_write(reply, Ok(outcome));
            }
            Task::Limited { permit, task } => {
                self.permit = Some(permit);
                self.run(*task);
                self.permit = None;
            }
            Task::Watch { stream, request, callback, sink } => {
                self.watch(stream, &request, callback, sink);
            }
            Task::CancelWatch { stream, watch, callback } => {
                self.cancel_watch(stream, watch, callback);
            }
            Task::Progress { stream, callback } => self.progress.push((stream, callback)),
            Task::CloseStream { stream } => {
                self.watchers.remove_stream(stream);
                self.next_ids.remove(&stream);
                self.progress.retain(|(of, _)| *of != stream);
                self.late_progress.retain(|(of, _)| *of != stream);
            }
        }
    }

    /// E2: writes first, and then answers.
    fn flush(&mut self) {
        let written = self.write();
        for response in self.responses.drain(..) {
            response(written.clone());
        }
        if written.is_ok() {
            self.notify();
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        self.space.expire(self.clock.now(), EXPIRED_PER_TICK);
        self.space.auto_compact();
        // Streams that were full may have room again.
        self.watchers.sync(&self.space);
        self.progress.append(&mut self.late_progress);
        self.flush();
        if let Some(metrics) = &self.metrics {
            let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
            metrics.leases.set(number(self.space.leases.len()));
            metrics.watchers.set(number(self.watchers.len()));
        }
        if self.ticks.is_multiple_of(TICKS_PER_NOTICE) {
            self.watchers.notify_progress(&self.space);
        }
    }
}

fn options(request: &WatchCreateRequest, revision: i64) -> WatchOptions {
    // A request without a key watches all keys.
    let key = if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.key.clone() };
    let filters: Vec<FilterType> = request.filters().collect();
    WatchOptions {
        range: KeyRange::new(&key, &request.range_end),
        from: if request.start_revision > 0 { request.start_revision } else { revision + 1 },
        wants_prev: request.prev_kv,
        no_puts: filters.contains(&FilterType::Noput),
        no_deletes: filters.contains(&FilterType::Nodelete),
        wants_progress: request.progress_notify,
    }
}
