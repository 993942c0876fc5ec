//! The stream `BatchCommands`: many requests in each message.
//!
//! A unary RPC costs more than the small read or write in it. So a message contains all requests that the client
//! had at that moment, and a response message contains all responses that are ready:
//!
//! ```text
//!   [put 1, get 2, put 3] ──►  1, 2 and 3 start together
//!           [get 4] ────────►  4 starts
//!                          ◄──  [2, 4]       reads are ready immediately
//!                          ◄──  [1, 3]       two writes, synced together
//! ```
//!
//! # Guarantees
//!
//! - A request has the same handler, the same permit and the same errors as a unary request. A
//!   [`Failure`](AnyResponse) replaces the gRPC status of the request.
//! - Every request gets one response, in any order, unless the stream breaks. If the limit on requests is reached,
//!   the response says *busy*. If the store does not know the request, the response is a failure. The other
//!   requests of the message are executed.
//! - The stream reads no message while it has [`IN_PROGRESS_MAX`] requests whose responses it has not sent. So it
//!   executes at most these for a client that does not read.
//! - If the client disconnects, the requests in progress are dropped, as unary requests are.
//! - A message that cannot be decoded, or has more than [`REQUESTS_MAX`] requests, ends the stream with its requests
//!   in progress. Other streams and requests continue.
//! - If the node stops, the client is asked to send no more requests. The store responds to those that it has sent.
//!
//! One task executes all requests of a stream: there is no task and no queue for each request, and one wake-up for all
//! responses that became ready in the meantime. The task does not wait for the client. Otherwise a client that does not
//! read could keep the latches of its writes, and nobody else could write these keys.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use prost::Message as _;
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse, BatchedRequest, BatchedResponse};
use proto::tinykvext::AtomicOperation;
use server_common::limiter::{PART_BYTES, Permit};
use slog::warn;
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::timeout;
use tonic::codegen::tokio_stream::Stream;
use tonic::{Code, Request, Status, Streaming};

use super::table::Batchable;
use super::{Handler, Service, TOO_MANY_REQUESTS};
use crate::respond::{
    Protocol, deadline_exceeded, failure, too_many_requests, too_many_streams, unknown_request,
    unmatched_ids,
};

/// Maximum number of requests in a message.
const REQUESTS_MAX: usize = 1024;

/// The stream stops reading while this many requests are in progress or have an unsent response. A connection may have
/// as many unary requests. The limit on lock waiters is lower, so the commit that they wait for is still read.
const IN_PROGRESS_MAX: usize = 1024;

/// Maximum number of responses in a message.
const RESPONSES_MAX: usize = 256;

/// A message gets no more responses once the permits of its responses hold this many bytes.
const RESPONSES_BYTES: usize = 256 << 10;

/// The task yields after this many requests or responses, or after [`RESPONSES_BYTES`]. Otherwise clients with many
/// busy streams would delay the others for seconds.
const YIELD_AFTER_REQUESTS: usize = 128;

/// The id of a request, and its response.
type TaggedResponse = (u64, AnyResponse);

type InProgress = Pin<Box<dyn Future<Output = (TaggedResponse, Permit)> + Send>>;

/// A message to the client, and the permits of its responses.
type Message = (BatchCommandsResponse, Vec<Permit>);

impl Service {
    /// Returns the responses to a stream of requests.
    pub(super) fn responses(
        &self,
        mut request: Request<Streaming<BatchCommandsRequest>>,
    ) -> Result<Responses, Status> {
        let permit = request.extensions_mut().remove::<Arc<Permit>>();
        let exchange = Exchange {
            service: Arc::new(self.for_caller(&request).for_stream()),
            requests: request.into_inner(),
            reading: permit.ok_or_else(too_many_streams)?,
            in_progress: FuturesUnordered::new(),
            ready: VecDeque::new(),
            closing: Some(Box::pin(self.limiter.closing())),
            is_closing: false,
            is_ended: false,
            failure: None,
        };
        let (sender, messages) = mpsc::channel(1);
        tokio::spawn(exchange.run(sender));
        Ok(Responses(messages))
    }
}

/// The responses to a stream of requests.
pub struct Responses(mpsc::Receiver<Result<Message, Status>>);

impl Stream for Responses {
    type Item = Result<BatchCommandsResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        // The transport encodes the message immediately. From then on, its bytes replace the permits in the limiter.
        let next = ready!(self.0.poll_recv(context));
        Poll::Ready(next.map(|next| next.map(|(message, _permits)| message)))
    }
}

/// The requests of a stream, from their arrival until the transport takes their responses.
struct Exchange {
    service: Arc<Service>,
    requests: Streaming<BatchCommandsRequest>,
    /// The permit for messages that the stream has received and not decoded.
    reading: Arc<Permit>,
    in_progress: FuturesUnordered<InProgress>,
    /// The responses that wait for the next message. Rejected requests have no permit.
    ready: VecDeque<(TaggedResponse, Option<Permit>)>,
    /// Completes when the node stops; `None` afterwards.
    closing: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// Whether the next message says that the node stops.
    is_closing: bool,
    /// Whether the client has sent its last request.
    is_ended: bool,
    /// Why there are no more requests, if the client has not ended the stream itself.
    failure: Option<Status>,
}

impl Exchange {
    /// Executes the requests until the stream ends.
    async fn run(mut self, messages: mpsc::Sender<Result<Message, Status>>) {
        loop {
            let has_message = self.is_closing || !self.ready.is_empty();
            if self.is_ended && self.in_progress.is_empty() && !has_message {
                if let Some(status) = self.failure.take() {
                    // The client may have disconnected.
                    let _ = messages.send(Err(status)).await;
                }
                return;
            }
            tokio::select! {
                // A response does not wait for requests that are still arriving.
                biased;
                room = messages.reserve(), if has_message => match room {
                    Ok(room) => room.send(Ok(self.next_message())),
                    Err(_) => return,
                },
                advanced = poll_fn(|context| self.advance(context)) => match advanced {
                    Ok(should_yield) if should_yield => yield_now().await,
                    Ok(_) => {}
                    Err(status) => {
                        drop(self);
                        // The client may have disconnected.
                        let _ = messages.send(Err(status)).await;
                        return;
                    }
                },
                () = messages.closed() => return,
            }
        }
    }

    /// Starts the requests that have arrived, and collects the responses that are ready. Completes when something has
    /// changed, and returns whether other tasks should run now.
    fn advance(&mut self, context: &mut Context<'_>) -> Poll<Result<bool, Status>> {
        let mut is_new = false;
        let mut should_yield = false;
        if self.closing.as_mut().is_some_and(|closing| closing.as_mut().poll(context).is_ready()) {
            self.closing = None;
            self.is_closing = true;
            is_new = true;
        }
        while !self.is_ended
            && !should_yield
            && self.in_progress.len() + self.ready.len() < IN_PROGRESS_MAX
        {
            let Poll::Ready(next) = Pin::new(&mut self.requests).poll_next(context) else { break };
            is_new = true;
            let batch = match next {
                Some(Ok(batch)) => batch,
                ended => {
                    // The requests that have arrived still get their responses.
                    self.is_ended = true;
                    self.failure = ended.and_then(Result::err);
                    break;
                }
            };
            // From now on, each request has its own permit.
            self.reading.release_bytes();
            let requests = batch.requests.len();
            if requests > REQUESTS_MAX {
                return Poll::Ready(Err(too_many_requests(requests, REQUESTS_MAX)));
            }
            if requests != batch.request_ids.len() {
                return Poll::Ready(Err(unmatched_ids(requests, batch.request_ids.len())));
            }
            should_yield = requests >= YIELD_AFTER_REQUESTS;
            let requests = batch.request_ids.into_iter().zip(batch.requests);
            let rejected = requests.filter_map(|(id, request)| self.start(id, request));
            let rejected: Vec<_> = rejected.map(|response| (response, None)).collect();
            self.ready.extend(rejected);
        }
        let mut responses = 0;
        let mut bytes = 0;
        while let Poll::Ready(Some((response, permit))) =
            Pin::new(&mut self.in_progress).poll_next(context)
        {
            responses += 1;
            bytes += permit.bytes();
            self.ready.push_back((response, Some(permit)));
            if responses == YIELD_AFTER_REQUESTS || bytes >= RESPONSES_BYTES {
                return Poll::Ready(Ok(true));
            }
        }
        if is_new || responses > 0 { Poll::Ready(Ok(should_yield)) } else { Poll::Pending }
    }

    /// Starts a request, or returns the response that rejects it.
    fn start(&self, id: u64, request: BatchedRequest) -> Option<TaggedResponse> {
        let encoded_bytes = request.encoded_len();
        let rejected = |response| Some((id, response));
        let Some(request) = request.request else {
            return rejected(AnyResponse::Failure(failure(&unknown_request())));
        };
        let listed = list_length(&request);
        let is_wait = matches!(request, AnyRequest::AwaitChanges(_));
        let handler = handler(request);
        let bytes = encoded_bytes + (listed + handler.known_locks()) * PART_BYTES;
        let acquire = if is_wait { Permit::acquire_wait } else { Permit::acquire_request };
        let Some(permit) = acquire(&self.reading) else {
            return rejected(handler.reject_busy(TOO_MANY_REQUESTS));
        };
        if !permit.acquire_bytes(bytes) {
            return rejected(handler.reject_busy("too many bytes of requests are in progress"));
        }
        let call = PendingRequest { service: Arc::clone(&self.service), permit, id };
        self.in_progress.push(handler.start(call));
        None
    }

    /// Returns the next message. It has at least one response, or says that the node stops.
    fn next_message(&mut self) -> Message {
        let is_closing = std::mem::take(&mut self.is_closing);
        let mut message = BatchCommandsResponse::default();
        let mut permits = Vec::new();
        message.is_closing = is_closing;
        let mut bytes = 0;
        while message.responses.len() < RESPONSES_MAX
            && bytes < RESPONSES_BYTES
            && let Some(((id, response), permit)) = self.ready.pop_front()
        {
            bytes += permit.as_ref().map_or(0, Permit::bytes);
            message.request_ids.push(id);
            message.responses.push(BatchedResponse { response: Some(response) });
            permits.extend(permit);
        }
        (message, permits)
    }
}

/// Returns how many keys, changes or ranges a request has. Each of them takes more memory than its length.
fn list_length(request: &AnyRequest) -> usize {
    match request {
        AnyRequest::Prewrite(request) => {
            let actions = &request.pessimistic_actions;
            let constraints = &request.for_update_ts_constraints;
            request.mutations.len().max(actions.len()).max(constraints.len())
                + request.secondaries.len()
        }
        AnyRequest::PessimisticLock(request) => request.mutations.len(),
        AnyRequest::PessimisticRollback(request) => request.keys.len(),
        AnyRequest::ResolveLock(request) => request.keys.len() + request.txn_infos.len(),
        AnyRequest::CheckSecondaryLocks(request) => request.keys.len(),
        AnyRequest::Commit(request) => request.keys.len(),
        AnyRequest::BatchRollback(request) => request.keys.len(),
        AnyRequest::Coprocessor(request) => request.ranges.len(),
        AnyRequest::BatchGet(request) => request.keys.len(),
        AnyRequest::RawBatchGet(request) => request.keys.len(),
        AnyRequest::RawBatchPut(request) => request.pairs.len().max(request.ttls.len()),
        AnyRequest::RawBatchDelete(request) => request.keys.len(),
        AnyRequest::RawBatchScan(request) => request.ranges.len(),
        AnyRequest::ReadValues(request) => request.changes.len(),
        AnyRequest::Atomic(request) => {
            request.operation.as_ref().map_or(0, AtomicOperation::entries)
        }
        AnyRequest::Validate(request) => request.ranges.len(),
        AnyRequest::Get(_)
        | AnyRequest::Count(_)
        | AnyRequest::Flush(_)
        | AnyRequest::BufferBatchGet(_)
        | AnyRequest::Cleanup(_)
        | AnyRequest::ScanLock(_)
        | AnyRequest::DeleteRange(_)
        | AnyRequest::RawDeleteRange(_)
        | AnyRequest::RawCompareAndSwap(_)
        | AnyRequest::Scan(_)
        | AnyRequest::ScanChanges(_)
        | AnyRequest::AwaitChanges(_)
        | AnyRequest::CheckTxnStatus(_)
        | AnyRequest::TxnHeartBeat(_)
        | AnyRequest::RawGet(_)
        | AnyRequest::RawPut(_)
        | AnyRequest::RawDelete(_)
        | AnyRequest::RawScan(_) => 0,
    }
}

/// A request with everything that its execution needs.
struct PendingRequest {
    service: Arc<Service>,
    permit: Permit,
    id: u64,
}

impl PendingRequest {
    async fn execute<C: Handler + Batchable>(self, call: C) -> (TaggedResponse, Permit) {
        let PendingRequest { service, permit, id } = self;
        let limit = call.context().map_or(0, |context| context.max_execution_duration_ms);
        let limit = Duration::from_millis(limit);
        let result = {
            // Pinned here, so that the state of the request is in this future only once.
            let executing = pin!(service.execute(Protocol::Tikv, call, &permit, None));
            if limit.is_zero() {
                executing.await
            } else {
                timeout(limit, executing).await.unwrap_or_else(|_| {
                    service.report(Protocol::Tikv, C::EFFECT, deadline_exceeded(limit).into())
                })
            }
        };
        let fail = |status: Status| {
            // TiKV's Go client does not know a `Failure`, so its user finds the reason only here.
            if status.code() == Code::InvalidArgument {
                warn!(service.log, "a batched request is invalid"; "error" => status.message());
            }
            AnyResponse::Failure(failure(&status))
        };
        ((id, result.map_or_else(fail, C::into_any)), permit)
    }
}

/// A request of a batch, of any type.
trait AnyHandler: Send {
    /// Returns the number of resolved and committed locks in its context.
    fn known_locks(&self) -> usize;

    /// Returns a response with the region error *busy*.
    fn reject_busy(&self, reason: &'static str) -> AnyResponse;

    /// Returns its execution; the first poll starts it.
    fn start(self: Box<Self>, pending: PendingRequest) -> InProgress;

    /// Runs only its handler.
    #[cfg(any(test, feature = "testing"))]
    fn respond<'a>(
        self: Box<Self>,
        service: &'a Service,
        permit: &'a Permit,
    ) -> futures_util::future::BoxFuture<'a, Result<AnyResponse, Status>>;
}

impl<C: Handler + Batchable> AnyHandler for C {
    fn known_locks(&self) -> usize {
        self.context().map_or(0, |it| it.resolved_locks.len() + it.committed_locks.len())
    }

    fn reject_busy(&self, reason: &'static str) -> AnyResponse {
        C::into_any(C::busy(reason))
    }

    fn start(self: Box<Self>, pending: PendingRequest) -> InProgress {
        Box::pin(pending.execute(*self))
    }

    #[cfg(any(test, feature = "testing"))]
    fn respond<'a>(
        self: Box<Self>,
        service: &'a Service,
        permit: &'a Permit,
    ) -> futures_util::future::BoxFuture<'a, Result<AnyResponse, Status>> {
        Box::pin(async { service.handle(Protocol::Tikv, *self, permit).await.map(C::into_any) })
    }
}

fn handler(request: AnyRequest) -> Box<dyn AnyHandler> {
    match request {
        AnyRequest::Get(request) => request,
        AnyRequest::Scan(request) => request,
        AnyRequest::Prewrite(request) => request,
        AnyRequest::Commit(request) => request,
        AnyRequest::Cleanup(request) => request,
        AnyRequest::BatchGet(request) => request,
        AnyRequest::BatchRollback(request) => request,
        AnyRequest::ScanLock(request) => request,
        AnyRequest::ResolveLock(request) => request,
        AnyRequest::DeleteRange(request) => request,
        AnyRequest::RawGet(request) => request,
        AnyRequest::RawBatchGet(request) => request,
        AnyRequest::RawPut(request) => request,
        AnyRequest::RawBatchPut(request) => request,
        AnyRequest::RawDelete(request) => request,
        AnyRequest::RawBatchDelete(request) => request,
        AnyRequest::RawScan(request) => request,
        AnyRequest::RawDeleteRange(request) => request,
        AnyRequest::RawBatchScan(request) => request,
        AnyRequest::Coprocessor(request) => request,
        AnyRequest::PessimisticLock(request) => request,
        AnyRequest::PessimisticRollback(request) => request,
        AnyRequest::CheckTxnStatus(request) => request,
        AnyRequest::TxnHeartBeat(request) => request,
        AnyRequest::CheckSecondaryLocks(request) => request,
        AnyRequest::Flush(request) => request,
        AnyRequest::BufferBatchGet(request) => request,
        AnyRequest::RawCompareAndSwap(request) => request,
        AnyRequest::ScanChanges(request) => request,
        AnyRequest::AwaitChanges(request) => request,
        AnyRequest::ReadValues(request) => request,
        AnyRequest::Atomic(request) => request,
        AnyRequest::Validate(request) => request,
        AnyRequest::Count(request) => request,
    }
}

#[cfg(any(test, feature = "testing"))]
impl Service {
    /// Executes one request of a batch, without a stream. Transactional RPCs need no runtime, and read no clock.
    pub async fn respond(&self, request: AnyRequest) -> AnyResponse {
        let handler = handler(request);
        let Some(permit) = self.limiter.admit_rpc(None) else {
            return handler.reject_busy(TOO_MANY_REQUESTS);
        };
        let result = handler.respond(self, &permit).await;
        result.unwrap_or_else(|status| AnyResponse::Failure(failure(&status)))
    }
}
