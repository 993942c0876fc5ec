//! A Watch stream: creates and cancels its watchers, merges their events, and responds to progress requests.

mod watcher;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::{
    AbortHandle, Abortable, BoxStream, FuturesUnordered, Stream, StreamFuture, abortable,
    try_unfold,
};
use prost::Message as _;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tinykv_client::{Environment, ProgressRequests, Timestamp};
use util_core::clock::Instant;
use util_core::memory::{Charge, MemoryQuota};

use self::watcher::Update;
use crate::keys::Span;
use crate::revision::timestamp;
use crate::{Access, Error, Layer, REQUEST_BYTES_MAX, Result};

/// The id in a response that concerns no single watcher.
const NO_WATCHER: i64 = -1;

/// How long a progress request holds back events. A watcher that is slower is catching up, or has a dead region.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum time between a response to a watcher and its next progress notification.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);

/// A watcher keeps several copies of its keys, so long keys take further slots.
const KEY_BYTES_PER_SLOT: usize = 1 << 10;

/// The updates of a watcher, each with the id of the watcher.
type Updates = Abortable<BoxStream<'static, (i64, Update)>>;

/// What a watcher holds of a limit.
type Slot = Box<dyn Send>;

/// A watcher, as its stream knows it.
struct RegisteredWatcher {
    /// It wants the events after this timestamp, which may be in the future.
    since: Timestamp,
    progress_notify: bool,
    fragment: bool,
    last_response: Instant,
    abort: AbortHandle,
    _slots: Vec<Slot>,
}

/// A progress request that waits for the watchers.
struct Barrier {
    at: Timestamp,
    behind: BTreeSet<i64>,
    /// The updates after the timestamp, with the rest of their streams.
    held: Vec<(i64, Update, Updates)>,
    timeout: BoxFuture<'static, ()>,
}

struct WatchStream<E> {
    layer: Layer<E>,
    /// It continues after the end of the requests.
    requests: Option<BoxStream<'static, WatchRequest>>,
    watchers: BTreeMap<i64, RegisteredWatcher>,
    acquire_slot: Box<dyn Fn() -> Option<Slot> + Send>,
    next_id: i64,
    updates: FuturesUnordered<StreamFuture<Updates>>,
    progress: ProgressRequests,
    is_progress_requested: bool,
    barrier: Option<Barrier>,
    responses: VecDeque<WatchResponse>,
    /// The memory of these responses.
    charges: Vec<Charge>,
    memory: Arc<MemoryQuota>,
}

impl<E: Environment> Layer<E> {
    /// Returns the responses of a Watch stream. It reads from the cluster only as fast as they are taken.
    ///
    /// Each watcher holds a result of `acquire_slot`, and is rejected without one. Events wait for room in `memory`,
    /// which they leave when they are returned.
    pub fn watch<S: Send + 'static>(
        &self,
        requests: impl Stream<Item = WatchRequest> + Send + 'static,
        acquire_slot: impl Fn() -> Option<S> + Send + 'static,
        memory: Arc<MemoryQuota>,
    ) -> BoxStream<'static, Result<WatchResponse>> {
        let stream = WatchStream {
            layer: self.clone(),
            requests: Some(requests.boxed()),
            watchers: BTreeMap::new(),
            acquire_slot: Box::new(move || Some(Box::new(acquire_slot()?))),
            next_id: 0,
            updates: FuturesUnordered::new(),
            progress: ProgressRequests::default(),
            is_progress_requested: false,
            barrier: None,
            responses: VecDeque::new(),
            charges: Vec::new(),
            memory,
        };
        try_unfold(stream, WatchStream::next).boxed()
    }
}

impl<E: Environment> WatchStream<E> {
    async fn next(mut self) -> Result<Option<(WatchResponse, Self)>> {
        loop {
            if self.responses.len() <= 1 {
                self.charges.clear();
            }
            if let Some(response) = self.responses.pop_front() {
                return Ok(Some((response, self)));
            }
            if self.is_progress_requested && self.barrier.is_none() {
                self.begin_barrier().await?;
            }
            let request = OptionFuture::from(self.requests.as_mut().map(|it| it.next()));
            let timeout = OptionFuture::from(self.barrier.as_mut().map(|it| &mut it.timeout));
            tokio::select! {
                biased;
                Some(()) = timeout => self.end_barrier()?,
                Some(request) = request => match request {
                    Some(request) => self.on_request(request).await?,
                    None => self.requests = None,
                },
                Some((next, rest)) = self.updates.next() => {
                    if let Some((id, update)) = next {
                        self.on_update(id, update, rest)?;
                    }
                }
                else => return Ok(None),
            }
            if let Some(barrier) = self.barrier.as_ref().filter(|it| it.behind.is_empty()) {
                self.responses.push_back(self.response(NO_WATCHER, barrier.at)?);
                self.end_barrier()?;
            }
        }
    }

    fn response(&self, watch_id: i64, at: Timestamp) -> Result<WatchResponse> {
        Ok(WatchResponse {
            header: Some(self.layer.header(at)?),
            watch_id,
            ..WatchResponse::default()
        })
    }

    async fn on_request(&mut self, request: WatchRequest) -> Result<()> {
        let Some(request) = request.request_union else { return Ok(()) };
        if let RequestUnion::ProgressRequest(_) = request {
            self.is_progress_requested = true;
            return Ok(());
        }
        // The barrier is for the watchers that existed at its start.
        self.is_progress_requested |= self.barrier.is_some();
        self.end_barrier()?;
        let now = self.layer.client.timestamp().await?;
        let response = match request {
            RequestUnion::CreateRequest(create) => match self.create(create, now) {
                Ok(id) => WatchResponse { created: true, ..self.response(id, now)? },
                Err(cancel_reason) => WatchResponse {
                    created: true,
                    canceled: true,
                    cancel_reason,
                    ..self.response(NO_WATCHER, now)?
                },
            },
            RequestUnion::CancelRequest(cancel) if self.remove(cancel.watch_id) => {
                WatchResponse { canceled: true, ..self.response(cancel.watch_id, now)? }
            }
            RequestUnion::CancelRequest(_) | RequestUnion::ProgressRequest(_) => return Ok(()),
        };
        self.responses.push_back(response);
        Ok(())
    }

    /// Returns the id of the new watcher, or why there is none.
    fn create(&mut self, mut request: WatchCreateRequest, now: Timestamp) -> Result<i64, String> {
        if request.key.is_empty() {
            request.key = "\0".into();
        }
        if let Err(error) = self.layer.scope.check(Access::Read, &request.key, &request.range_end) {
            return Err(format!("rpc error: code = PermissionDenied desc = {error}"));
        }
        if request.start_revision < 0 {
            return Err(Error::Compacted.to_string());
        }
        if Span::new(&request.key, &request.range_end).is_empty() {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        if request.watch_id != 0 && self.watchers.contains_key(&request.watch_id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
        }
        let needed = 1 + (request.key.len() + request.range_end.len()) / KEY_BYTES_PER_SLOT;
        let Some(slots) = (0..needed).map(|_| (self.acquire_slot)()).collect() else {
            return Err(
                "tinykv: too many watchers; use more gateways, or raise limits.streams".to_owned()
            );
        };
        let id = if request.watch_id == 0 { self.free_id() } else { request.watch_id };
        let since = match request.start_revision {
            0 => now,
            start => timestamp(start - 1),
        };
        let updates = watcher::updates(
            &self.layer,
            &request,
            since,
            now,
            self.progress.clone(),
            Arc::clone(&self.memory),
        );
        let (updates, abort) = abortable(updates.map(move |update| (id, update)).boxed());
        self.updates.push(updates.into_future());
        let watcher = RegisteredWatcher {
            since,
            progress_notify: request.progress_notify,
            fragment: request.fragment,
            last_response: self.layer.client.now(),
            abort,
            _slots: slots,
        };
        self.watchers.insert(id, watcher);
        Ok(id)
    }

    fn free_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    fn remove(&mut self, id: i64) -> bool {
        self.watchers.remove(&id).inspect(|watcher| watcher.abort.abort()).is_some()
    }

    fn on_update(&mut self, id: i64, update: Update, rest: Updates) -> Result<()> {
        if let Some(barrier) = &mut self.barrier {
            // The client must learn of a watcher's end before any progress, which it would take for that watcher's too.
            let Update::Revision { at, .. } = update else {
                barrier.behind.remove(&id);
                return self.deliver(id, update, rest);
            };
            if at >= barrier.at {
                barrier.behind.remove(&id);
            }
            if at > barrier.at {
                barrier.held.push((id, update, rest));
                return Ok(());
            }
        }
        self.deliver(id, update, rest)
    }

    fn deliver(&mut self, id: i64, update: Update, rest: Updates) -> Result<()> {
        let (at, events) = match update {
            Update::Revision { at, events, memory } => {
                self.charges.push(memory);
                (at, events)
            }
            Update::Compacted { floor, now } => {
                self.remove(id);
                let response = self.response(id, now)?;
                let response =
                    WatchResponse { canceled: true, compact_revision: floor, ..response };
                self.responses.push_back(response);
                return Ok(());
            }
            // The client resumes all its watchers, perhaps at another gateway.
            Update::Failed(error) => return Err(error),
        };
        self.updates.push(rest.into_future());
        let mut response = self.response(id, at)?;
        let now = self.layer.client.now();
        let watcher = self.watchers.get_mut(&id).expect("a removed watcher has no updates");
        let is_due = watcher.progress_notify && now.since(watcher.last_response) >= NOTIFY_INTERVAL;
        if at <= watcher.since || (events.is_empty() && !is_due) {
            return Ok(());
        }
        watcher.last_response = now;
        let mut bytes = 0;
        for event in events {
            bytes += event.encoded_len();
            if watcher.fragment && bytes > REQUEST_BYTES_MAX && !response.events.is_empty() {
                let events = std::mem::take(&mut response.events);
                self.responses.push_back(WatchResponse {
                    fragment: true,
                    events,
                    ..response.clone()
                });
                bytes = event.encoded_len();
            }
            response.events.push(event);
        }
        self.responses.push_back(response);
        Ok(())
    }

    async fn begin_barrier(&mut self) -> Result<()> {
        self.is_progress_requested = false;
        // No event is sent meanwhile, so all that were sent are before this timestamp.
        let at = self.layer.client.timestamp().await?;
        // The client would move the start of a future watcher back to the timestamp.
        if self.watchers.is_empty() || self.watchers.values().any(|watcher| watcher.since > at) {
            return Ok(());
        }
        let client = self.layer.client.clone();
        let timeout = Box::pin(async move { client.sleep(BARRIER_TIMEOUT).await });
        let behind = self.watchers.keys().copied().collect();
        self.barrier = Some(Barrier { at, behind, held: Vec::new(), timeout });
        self.progress.request(at);
        Ok(())
    }

    fn end_barrier(&mut self) -> Result<()> {
        let held = self.barrier.take().map_or_default(|barrier| barrier.held);
        held.into_iter().try_for_each(|(id, update, rest)| self.deliver(id, update, rest))
    }
}
