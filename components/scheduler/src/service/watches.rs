//! The stream of watch requests and responses. The thread that owns the key space writes the responses.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchRequest, WatchResponse};
use server_common::limiter::Permit;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{OwnedPermit, Sender};
use tokio::time::sleep;
use tonic::Streaming;
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use util::worker::{Rejected, Tasks};

use crate::meta::MetaError;
use crate::meta::watch::{SendResult, Sink};
use crate::meta::worker::{Task, WatchCallback};
use crate::service::STREAM_QUEUE;
use crate::service::respond::meta_status;
use crate::state::Message;

/// The pause before a full queue is tried again.
const PAUSE: Duration = Duration::from_millis(50);

/// The number of the next stream.
static STREAMS: AtomicU64 = AtomicU64::new(0);

/// The channel for the responses of a stream.
#[derive(Clone)]
pub struct Responses {
    sender: Sender<Message<WatchResponse>>,
    /// The memory of the events that wait in the channel.
    memory: Option<Arc<Permit>>,
}

/// The other end of the channel, which the transport reads.
pub struct Waiting {
    receiver: ReceiverStream<Message<WatchResponse>>,
    memory: Option<Arc<Permit>>,
}

/// Returns a channel for responses. Its events count against the limits of the stream with this permit.
pub fn channel(stream: Option<&Permit>) -> (Responses, Waiting) {
    let (sender, receiver) = tokio::sync::mpsc::channel(STREAM_QUEUE);
    let memory = stream.map(|permit| Arc::new(permit.for_memory()));
    let receiver = ReceiverStream::new(receiver);
    (Responses { sender, memory: memory.clone() }, Waiting { receiver, memory })
}

/// What a response takes without its events.
const RESPONSE_BYTES: usize = 256;

fn size(response: &WatchResponse) -> usize {
    RESPONSE_BYTES + response.events.iter().map(prost::Message::encoded_len).sum::<usize>()
}

impl Stream for Waiting {
    type Item = Message<WatchResponse>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(Pin::new(&mut self.receiver).poll_next(context));
        if let (Some(Ok(response)), Some(memory)) = (&next, &self.memory) {
            memory.release(size(response));
        }
        Poll::Ready(next)
    }
}

impl Responses {
    /// Returns the end of the channel for a watcher whose keys have so many bytes, or `None` if there are too many
    /// watchers.
    fn watcher(&self, keys: usize) -> Option<Box<dyn Sink>> {
        let place = match &self.memory {
            Some(memory) => {
                Some(memory.acquire_watcher().filter(|place| place.acquire_bytes(keys))?)
            }
            None => None,
        };
        Some(Box::new(Watcher { responses: self.clone(), _place: place }))
    }

    /// Returns the function that sends the response to a request, or `None` if there is no memory for it.
    fn callback(&self, permit: OwnedPermit<Message<WatchResponse>>) -> Option<WatchCallback> {
        // The request may get no response. Then the permit of the response releases its memory.
        let own = self.memory.as_ref().map(|memory| (Arc::clone(memory), memory.for_memory()));
        let fits = own.as_ref().is_none_or(|(_, own)| own.acquire_bytes(RESPONSE_BYTES));
        fits.then(|| -> WatchCallback {
            Box::new(move |response| {
                if let Some((memory, own)) = own {
                    memory.take_over(&own);
                }
                permit.send(Ok(response));
            })
        })
    }

    /// Acquires the memory of a message. If nothing else waits, the message may be larger than the share of the
    /// connection: it cannot be divided, and would never fit.
    fn acquire(&self, bytes: usize) -> bool {
        self.memory.as_ref().is_none_or(|memory| match memory.bytes() {
            0 => memory.acquire_undivided(bytes),
            _ => memory.acquire_bytes(bytes),
        })
    }
}

/// A watcher with its place in the limits.
struct Watcher {
    responses: Responses,
    _place: Option<Permit>,
}

impl Sink for Watcher {
    fn send(&self, response: WatchResponse) -> SendResult {
        let size = size(&response);
        let Responses { sender, memory } = &self.responses;
        if !self.responses.acquire(size) {
            return if sender.is_closed() { SendResult::Closed } else { SendResult::Full };
        }
        let rejected = match sender.try_send(Ok(response)) {
            Ok(()) => return SendResult::Sent,
            Err(TrySendError::Full(_)) => SendResult::Full,
            Err(TrySendError::Closed(_)) => SendResult::Closed,
        };
        if let Some(memory) = memory {
            memory.release(size);
        }
        rejected
    }

    fn may_have_room(&self) -> bool {
        self.responses.sender.capacity() > 0 || self.responses.sender.is_closed()
    }
}

/// Handles a stream until it ends.
pub async fn serve(
    tasks: Tasks<Task>,
    mut requests: Streaming<WatchRequest>,
    responses: Responses,
) {
    let stream = STREAMS.fetch_add(1, Ordering::Relaxed);
    while let Ok(Some(request)) = requests.message().await {
        let Some(request) = request.request_union else { continue };
        // The response gets its position in the channel before the request is executed, so that events cannot take
        // that position.
        let Ok(permit) = responses.sender.clone().reserve_owned().await else { break };
        let task = responses.callback(permit).map(|it| task(stream, request, it, &responses));
        if task.is_none_or(|task| tasks.try_send(task).is_err()) {
            let _ = responses.sender.send(Err(meta_status(&MetaError::TooManyRequests))).await;
            break;
        }
    }
    // If this task were lost, watchers of keys that never change would remain.
    let mut task = Task::CloseStream { stream };
    while let Err(Rejected::Full(rejected)) = tasks.try_send(task) {
        task = rejected;
        sleep(PAUSE).await;
    }
}

fn task(
    stream: u64,
    request: RequestUnion,
    callback: WatchCallback,
    responses: &Responses,
) -> Task {
    match request {
        RequestUnion::CreateRequest(mut request) => {
            // The keys are slices of a larger network buffer. Copies do not keep that buffer in memory.
            for key in [&mut request.key, &mut request.range_end] {
                *key = Bytes::copy_from_slice(key);
            }
            let sink = responses.watcher(request.key.len() + request.range_end.len());
            Task::Watch { stream, request, callback, sink }
        }
        RequestUnion::CancelRequest(request) => {
            Task::CancelWatch { stream, watch: request.watch_id, callback }
        }
        RequestUnion::ProgressRequest(_) => Task::Progress { stream, callback },
    }
}
