//! Sends the requests to one store in batches, over one stream of `BatchCommands`.
//!
//! A unary RPC costs more than the small read or write in it. So callers put their requests into a queue, and a
//! task sends everything in the queue as one message. New requests collect in the meantime:
//!
//! ```text
//!   put a ──┐
//!   get b ──┼──► queue ──► [1: put a, 2: get b, 3: put c] ──► store
//!   put c ──┘                                                   │
//!             b ◄── [2] ◄───────────────────────────────────────┤
//!          a, c ◄── [1, 3] ◄────────────────────────────────────┘
//! ```
//!
//! Callers see no difference from a unary RPC. The response or the status is the same, and a broken stream leaves
//! the outcome as uncertain as a failed unary RPC does:
//!
//! | event | requests that were sent | requests in the queue |
//! |---|---|---|
//! | the client cannot connect | not executed | not executed |
//! | the store does not support the stream | sent again as unary RPCs | sent as unary RPCs, like all later ones |
//! | the stream breaks | **unknown** | not executed |
//! | the store is stopping | executed | not executed |
//!
//! A broken stream is not opened again. The caller that gets the error removes the connection from the cache, as
//! after any other error, and the next request opens a new connection with a new stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use proto::tikvpb::tikv_client::TikvClient;
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse, BatchedRequest};
use tokio::sync::{mpsc, oneshot};
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::dial::Connection;
use crate::failure::{Failure, is_marked_not_done};

/// Size of the queue. Callers wait while it is full.
const QUEUE_MAX: usize = 1024;

/// Maximum number of requests in flight. Further requests stay in the queue.
const IN_FLIGHT_MAX: usize = 1024;

/// Maximum number of requests in a message.
const REQUESTS_MAX: usize = 256;

/// A larger request is a unary RPC. In the stream it would gain nothing, and delay the small requests behind it.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 << 10;

/// Soft limit on the size of a message. The last request may exceed it.
const BYTES_MAX: usize = 1 << 20;

/// Why a request has no response.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum BatchError {
    /// A unary RPC would have failed in the same way.
    Failed(Failure),
    /// The store does not support the stream, and has not executed the request. The caller sends a unary RPC.
    Unsupported,
}

/// A request in the queue.
struct Queued {
    request: AnyRequest,
    caller: Caller,
}

type Caller = oneshot::Sender<Result<AnyResponse, BatchError>>;

/// The queue of requests to one store. The stream ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Batches {
    queue: mpsc::Sender<Queued>,
    is_supported: Arc<AtomicBool>,
}

impl Batches {
    /// Starts the task that sends the batches.
    pub(crate) fn start(store: TikvClient<Connection>) -> Self {
        let (sender, queue) = mpsc::channel(QUEUE_MAX);
        let is_supported = Arc::new(AtomicBool::new(true));
        let task = Task {
            queue,
            in_flight: BTreeMap::new(),
            next_id: 1,
            is_supported: Arc::clone(&is_supported),
        };
        tokio::spawn(task.run(store));
        Batches { queue: sender, is_supported }
    }

    /// Returns whether the store supports the stream, as far as the client knows.
    pub(crate) fn is_supported(&self) -> bool {
        self.is_supported.load(Ordering::Relaxed)
    }

    /// Sends a request, and returns the response. The caller sets the timeout.
    pub(crate) async fn send(&self, request: AnyRequest) -> Result<AnyResponse, BatchError> {
        let (caller, response) = oneshot::channel();
        let ended = || Failure::Unreachable("the stream to the store has ended".to_owned());
        let queued = self.queue.send(Queued { request, caller }).await;
        queued.map_err(|_| BatchError::Failed(ended()))?;
        // A task that ended without a result may have sent the request.
        let lost = || Failure::NoResponse("the stream to the store is gone".to_owned());
        response.await.unwrap_or_else(|_| Err(BatchError::Failed(lost())))
    }
}

/// Sends the requests of the queue, and returns the responses to the callers.
struct Task {
    queue: mpsc::Receiver<Queued>,
    /// The callers of the requests in flight, by request id.
    in_flight: BTreeMap<u64, Caller>,
    next_id: u64,
    is_supported: Arc<AtomicBool>,
}

impl Task {
    async fn run(mut self, mut store: TikvClient<Connection>) {
        let (sender, messages) = mpsc::channel(1);
        let mut opening = Box::pin(store.batch_commands(ReceiverStream::new(messages)));
        let sender = Some(sender);
        // The first requests are sent before the store has accepted the stream.
        let opened = loop {
            tokio::select! {
                opened = &mut opening => break opened,
                batch = next(&mut self.queue, sender.as_ref(), self.in_flight.len()) =>
                match batch {
                    Some((permit, batch)) => self.send(permit, batch),
                    None => return,
                },
            }
        };
        drop(opening);
        let failure = match opened {
            Ok(responses) => match self.exchange(sender, responses.into_inner()).await {
                Ok(()) => return,
                Err(reason) => Failure::NoResponse(reason),
            },
            Err(status) if is_unsupported(&status) => {
                self.is_supported.store(false, Ordering::Relaxed);
                return self.fail_all(&BatchError::Unsupported, &BatchError::Unsupported).await;
            }
            Err(status) => Failure::from_status(&status),
        };
        // The requests in the queue have never left the client, so their callers may retry even a raw put.
        let unsent = Failure::Unreachable(failure.to_string());
        self.fail_all(&BatchError::Failed(failure), &BatchError::Failed(unsent)).await;
    }

    /// Sends requests and receives responses until all callers are gone, or the stream breaks. The store may then have
    /// executed the requests in flight: the error describes the stream, not the requests.
    async fn exchange(
        &mut self,
        mut sender: Option<mpsc::Sender<BatchCommandsRequest>>,
        mut responses: Streaming<BatchCommandsResponse>,
    ) -> Result<(), String> {
        loop {
            let is_closing = tokio::select! {
                message = responses.message() => match message {
                    Ok(Some(message)) => {
                        let is_closing = message.is_closing;
                        self.receive(message)?;
                        is_closing
                    }
                    Ok(None) => return Err("the store has ended the stream".to_owned()),
                    Err(status) => return Err(Failure::from_status(&status).to_string()),
                },
                batch = next(&mut self.queue, sender.as_ref(), self.in_flight.len()) =>
                match batch {
                    Some((permit, batch)) => {
                        self.send(permit, batch);
                        false
                    }
                    None => return Ok(()),
                },
            };
            if is_closing {
                // The store is stopping. It gets no new requests, but the loop goes on for the responses to those
                // in flight.
                sender = None;
                let failure = Failure::Unreachable("the store is about to stop".to_owned());
                self.fail_queued(&BatchError::Failed(failure)).await;
            }
        }
    }

    /// Sends a batch, without the requests whose callers are gone.
    fn send(&mut self, permit: mpsc::Permit<'_, BatchCommandsRequest>, batch: Vec<Queued>) {
        let mut requests = Vec::with_capacity(batch.len());
        let mut request_ids = Vec::with_capacity(batch.len());
        for Queued { request, caller } in batch {
            if caller.is_closed() {
                continue;
            }
            let id = self.next_id;
            self.next_id += 1;
            self.in_flight.insert(id, caller);
            request_ids.push(id);
            requests.push(BatchedRequest { request: Some(request) });
        }
        if !requests.is_empty() {
            permit.send(BatchCommandsRequest { requests, request_ids });
        }
    }

    /// Returns the responses to their callers. An id that is not in flight is an error.
    fn receive(&mut self, message: BatchCommandsResponse) -> Result<(), String> {
        for (id, response) in message.request_ids.into_iter().zip(message.responses) {
            let unknown = || format!("a response to unknown request {id}");
            let caller = self.in_flight.remove(&id).ok_or_else(unknown)?;
            let result = match response.response {
                Some(AnyResponse::Failure(failure)) => Err(Failure::from_batch(&failure)),
                Some(response) => Ok(response),
                None => Err(Failure::NoResponse("an empty response".to_owned())),
            };
            // The caller may have timed out.
            let _ = caller.send(result.map_err(BatchError::Failed));
        }
        Ok(())
    }

    /// Returns errors to all callers: `sent` for requests in flight, `unsent` for those in the queue.
    async fn fail_all(mut self, sent: &BatchError, unsent: &BatchError) {
        for (_, caller) in std::mem::take(&mut self.in_flight) {
            let _ = caller.send(Err(sent.clone()));
        }
        self.fail_queued(unsent).await;
    }

    /// Closes the queue, and returns an error to the callers in it.
    async fn fail_queued(&mut self, error: &BatchError) {
        self.queue.close();
        while let Some(queued) = self.queue.recv().await {
            let _ = queued.caller.send(Err(error.clone()));
        }
    }
}

/// Returns whether the store does not support the stream, or has too many streams. In both cases it has executed
/// nothing.
fn is_unsupported(status: &Status) -> bool {
    status.code() == Code::Unimplemented || is_marked_not_done(status)
}

/// Waits until a batch can be sent, and takes it from the queue. Returns `None` if all callers are gone. Never
/// completes while the limit on requests in flight is reached or the store is stopping.
async fn next<'a>(
    queue: &mut mpsc::Receiver<Queued>,
    sender: Option<&'a mpsc::Sender<BatchCommandsRequest>>,
    in_flight: usize,
) -> Option<(mpsc::Permit<'a, BatchCommandsRequest>, Vec<Queued>)> {
    let free = IN_FLIGHT_MAX.saturating_sub(in_flight);
    let sender = match sender {
        Some(sender) if free > 0 => sender,
        // The caller also waits for responses, and calls this function again after each.
        Some(_) | None => return std::future::pending().await,
    };
    // If the transport has dropped the channel, the responses are about to end, too.
    let Ok(permit) = sender.reserve().await else { return std::future::pending().await };
    // This is the last wait, so the caller's `select!` cannot drop a batch that has left the queue. It also means
    // that a request never waits for others: the batch has only those that are queued already.
    let first = queue.recv().await?;
    let mut bytes = first.request.encoded_len();
    let mut batch = vec![first];
    while batch.len() < REQUESTS_MAX.min(free)
        && bytes < BYTES_MAX
        && let Ok(more) = queue.try_recv()
    {
        bytes += more.request.encoded_len();
        batch.push(more);
    }
    Some((permit, batch))
}
