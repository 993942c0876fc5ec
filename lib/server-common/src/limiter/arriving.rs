//! Receives request bodies, and acquires memory for each chunk as it arrives.
//!
//! A unary RPC reaches its service only when its request is complete:
//!
//! ```text
//!   headers ──► chunk ──► chunk ──► end ──► slot ──► service
//!      └──── only the chunks are in memory ────┘
//! ```
//!
//! So an RPC whose request never arrives needs no more memory than its headers. It also times out: its client must
//! send [`PROGRESS_BYTES`] in each [`PERIOD`]. The same is true for the messages of a stream. Between two messages, a
//! stream may be idle for as long as its client is connected.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::{Body as _, Frame};
use http_body_util::Full;
use proto::lists::Lists;
use tokio::task::spawn_blocking;
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;

use super::{Permit, RpcPolicy, message};

/// How long a request may take for its next [`PROGRESS_BYTES`], or for its end.
const PERIOD: Duration = Duration::from_secs(10);

/// A request that delivers fewer bytes in a [`PERIOD`] is stalled.
const PROGRESS_BYTES: usize = 4 << 10;

/// A larger request is expensive to copy, and its fields are counted on a blocking thread.
const LARGE_BYTES: usize = 64 << 10;

/// The memory charged to an RPC while it waits for its request: its headers, and its state in the transport.
const WAITING_BYTES: usize = 4 << 10;

/// Returns the request of a unary RPC, once it is complete and has a slot.
pub(super) async fn receive(
    body: Body,
    permit: &Arc<Permit>,
    policy: RpcPolicy,
    lists: &'static Lists,
) -> Result<Body, Status> {
    receive_within(PERIOD, body, permit, policy, lists).await
}

async fn receive_within(
    period: Duration,
    mut body: Body,
    permit: &Permit,
    policy: RpcPolicy,
    lists: &'static Lists,
) -> Result<Body, Status> {
    let mut request = Chunks::default();
    let mut deadline = Deadline::new(period);
    let mut waits = false;
    // Every protobuf field has at least two bytes.
    let mut counted_at = 2 * message::PARTS_MAX;
    while !body.is_end_stream() && !request.is_oversized() {
        let next = poll_fn(|context| {
            let next = Pin::new(&mut body).poll_frame(context);
            if next.is_pending() {
                if !std::mem::replace(&mut waits, true) && !permit.acquire_bytes(WAITING_BYTES) {
                    return Poll::Ready(Some(Err((policy.too_much)())));
                }
                request.detach();
                ready!(deadline.poll(context));
                return Poll::Ready(Some(Err((policy.stalled)())));
            }
            next
        });
        let Some(frame) = next.await else { break };
        // Trailers end the request.
        let Ok(part) = frame?.into_data() else { break };
        if !permit.acquire_bytes(part.len()) {
            return Err((policy.too_much)());
        }
        deadline.note(part.len());
        request.push(part);
        // A request with too many fields is rejected before the rest of it arrives.
        if request.bytes().len() > counted_at {
            counted_at = 2 * request.bytes().len();
            let begun = Bytes::copy_from_slice(request.bytes());
            if decoded_bytes(begun, lists).await == usize::MAX {
                return Err((policy.too_much)());
            }
        }
    }
    if waits {
        permit.release(WAITING_BYTES);
    }
    let request = request.into_bytes();
    if !permit.acquire_bytes(decoded_bytes(request.clone(), lists).await) {
        return Err((policy.too_much)());
    }
    match policy.no_slot {
        Some(no_slot) if !permit.acquire_slot() => Err(no_slot()),
        Some(_) | None => Ok(Body::new(Full::new(request))),
    }
}

/// Returns the memory that decoding a request needs in addition to its length. Counting the fields of a large request
/// would block the runtime for milliseconds, so it runs on a blocking thread.
async fn decoded_bytes(request: Bytes, lists: &'static Lists) -> usize {
    if request.len() <= LARGE_BYTES {
        return message::decoded_bytes(&request, lists);
    }
    let counting = spawn_blocking(move || message::decoded_bytes(&request, lists));
    // It fails only when the server stops.
    counting.await.unwrap_or(usize::MAX)
}

/// The chunks of a request.
#[derive(Debug, Default)]
struct Chunks {
    /// The first chunk, as the transport received it. Most requests have no other.
    first: Bytes,
    /// All chunks, if there are several or the request waits.
    all: BytesMut,
}

impl Chunks {
    fn push(&mut self, part: Bytes) {
        if self.first.is_empty() && self.all.is_empty() {
            self.first = part;
        } else {
            self.detach();
            self.all.extend_from_slice(&part);
        }
    }

    /// Copies the first chunk. It may be a small slice of a large buffer, which it would keep in memory.
    fn detach(&mut self) {
        self.all.extend_from_slice(&std::mem::take(&mut self.first));
    }

    /// Returns whether the request is longer than any service accepts. Its service rejects the start of it.
    fn is_oversized(&self) -> bool {
        message::is_oversized(self.bytes())
    }

    fn bytes(&self) -> &[u8] {
        if self.all.is_empty() { &self.first } else { &self.all }
    }

    fn into_bytes(self) -> Bytes {
        if self.all.is_empty() { self.first } else { self.all.freeze() }
    }
}

/// Detects a stalled request.
#[derive(Debug)]
struct Deadline {
    period: Duration,
    /// The end of the current period. `None` if the request has never waited.
    timer: Option<Pin<Box<Sleep>>>,
    /// The bytes received in the current period.
    bytes: usize,
}

impl Deadline {
    fn new(period: Duration) -> Self {
        Deadline { period, timer: None, bytes: 0 }
    }

    fn note(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Restarts the deadline for the next message.
    fn reset(&mut self) {
        self.timer = None;
        self.bytes = 0;
    }

    /// Completes when a period is over without progress.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(self.period)));
            ready!(timer.as_mut().poll(context));
            if self.bytes < PROGRESS_BYTES {
                return Poll::Ready(());
            }
            self.reset();
        }
    }
}

/// The request body of a stream. Its service receives complete messages. A message's memory is charged until the
/// service asks for the next one, or releases it.
pub(super) struct Arriving {
    body: Body,
    permit: Arc<Permit>,
    policy: RpcPolicy,
    lists: &'static Lists,
    deadline: Deadline,
    /// The message that is arriving, and its memory.
    partial: BytesMut,
    memory: Permit,
}

impl Arriving {
    pub(super) fn new(
        body: Body,
        permit: Arc<Permit>,
        policy: RpcPolicy,
        lists: &'static Lists,
    ) -> Self {
        let deadline = Deadline::new(PERIOD);
        let partial = BytesMut::new();
        let memory = permit.for_messages();
        Arriving { body, permit, policy, lists, deadline, partial, memory }
    }

    /// Adds a chunk. Returns the messages that are complete now.
    fn add(&mut self, mut part: Bytes) -> Result<Bytes, Status> {
        if !self.memory.acquire_bytes(part.len()) {
            return Err((self.policy.too_much)());
        }
        self.deadline.note(part.len());
        let messages = if self.partial.is_empty() {
            let messages = part.split_to(message::complete(&part));
            self.partial.extend_from_slice(&part);
            messages
        } else {
            self.partial.extend_from_slice(&part);
            self.partial.split_to(message::complete(&self.partial)).freeze()
        };
        if !messages.is_empty() {
            self.deadline.reset();
            self.memory.release(messages.len());
            let decoded = message::decoded_bytes(&messages, self.lists);
            if !self.permit.acquire_bytes(decoded.saturating_add(messages.len())) {
                return Err((self.policy.too_much)());
            }
        }
        Ok(messages)
    }
}

impl http_body::Body for Arriving {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        // The decoder asks for more only when the service has received all complete messages.
        this.permit.release_bytes();
        loop {
            let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
                if this.partial.is_empty() {
                    return Poll::Pending;
                }
                ready!(this.deadline.poll(context));
                return Poll::Ready(Some(Err((this.policy.stalled)())));
            };
            let part = match frame {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(part) => part,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                // The decoder reports a message that is not complete.
                None if !this.partial.is_empty() => {
                    return Poll::Ready(Some(Ok(Frame::data(this.partial.split().freeze()))));
                }
                ended => return Poll::Ready(ended),
            };
            match this.add(part) {
                Ok(messages) if messages.is_empty() => {}
                Ok(messages) => return Poll::Ready(Some(Ok(Frame::data(messages)))),
                Err(status) => return Poll::Ready(Some(Err(status))),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.partial.is_empty() && self.body.is_end_stream()
    }
}

/// A body that passes the prefix of a large message on its own.
///
/// When tonic's decoder has read a prefix, it reserves the announced length in addition to what it has buffered. If
/// that is the complete message already, its buffer is doubled and copied.
pub(super) struct PrefixFirst {
    body: Body,
    /// What follows the prefix that was passed last.
    rest: Option<Bytes>,
}

impl PrefixFirst {
    pub(super) fn new(body: Body) -> Self {
        PrefixFirst { body, rest: None }
    }
}

impl http_body::Body for PrefixFirst {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(rest) = self.rest.take() {
            return Poll::Ready(Some(Ok(Frame::data(rest))));
        }
        Pin::new(&mut self.body).poll_frame(context).map_ok(|frame| {
            frame.map_data(|mut messages| {
                if messages.len() > LARGE_BYTES {
                    self.rest = Some(messages.split_off(message::PREFIX_BYTES));
                }
                messages
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, StreamBody};
    use proto::lists::FLAT;
    use tonic::codegen::tokio_stream::{StreamExt as _, iter, pending};

    use super::super::Limiter;
    use super::*;

    const SHORT: Duration = Duration::from_millis(1);

    /// A body of which only these chunks arrive.
    fn unfinished(parts: &'static [&'static [u8]]) -> Body {
        let parts = iter(parts).map(|part| Ok::<_, Status>(Frame::data(Bytes::from_static(part))));
        Body::new(StreamBody::new(parts.chain(pending())))
    }

    fn policy() -> RpcPolicy {
        let too_much = || Status::aborted("too much");
        let stalled = || Status::cancelled("stalled");
        RpcPolicy { too_much, stalled, no_slot: None }
    }

    #[tokio::test]
    async fn a_request_that_stops_arriving_ends() {
        let limiter = Limiter::new(1, 1 << 20);
        let permit = limiter.admit_rpc(None).expect("below the limit");
        let received =
            receive_within(SHORT, unfinished(&[b"half"]), &permit, policy(), &FLAT).await;
        let ended = received.expect_err("it never arrives");
        assert_eq!(ended.code(), tonic::Code::Cancelled);
        assert_eq!(permit.bytes(), 4 + WAITING_BYTES);
    }

    #[tokio::test]
    async fn chunks_are_reassembled() {
        let limiter = Limiter::new(1, 7);
        let permit = limiter.admit_rpc(None).expect("below the limit");
        for parts in [&["abc"][..], &["a", "b", "c"], &[]] {
            let frames = iter(parts).map(|part| Ok::<_, Status>(Frame::data(Bytes::from(*part))));
            let body = Body::new(StreamBody::new(frames));
            let received = receive_within(SHORT, body, &permit, policy(), &FLAT).await;
            let whole = received.expect("it is complete").collect().await.expect("it is in memory");
            assert_eq!(whole.to_bytes(), parts.concat());
        }
        assert_eq!(permit.bytes(), 6);
        let body = Body::new(Full::<Bytes>::from("ab"));
        let rejected = receive_within(SHORT, body, &permit, policy(), &FLAT).await;
        assert_eq!(rejected.expect_err("over the limit").code(), tonic::Code::Aborted);
    }

    #[tokio::test]
    async fn the_prefix_of_a_large_message_is_passed_first() {
        for (length, expected) in [(100, &[100][..]), (1 << 20, &[5, (1 << 20) - 5])] {
            let mut body = PrefixFirst::new(Body::new(Full::<Bytes>::from(vec![0; length])));
            let mut lengths = Vec::new();
            while let Some(frame) = body.frame().await {
                lengths
                    .push(frame.expect("it is in memory").into_data().expect("it is data").len());
            }
            assert_eq!(lengths, expected);
        }
    }

    #[tokio::test]
    async fn a_request_with_too_many_parts_is_rejected_before_it_is_complete() {
        let limiter = Limiter::new(1, 100 << 20);
        let permit = limiter.admit_rpc(None).expect("below the limit");
        let head = iter([Bytes::from_static(&[0, 0, 0xf0, 0, 0])]);
        let empty = Bytes::from([0x0a, 0].repeat(32 << 10));
        let frames = head
            .chain(iter(std::iter::repeat(empty)))
            .map(|part| Ok::<_, Status>(Frame::data(part)));
        let received =
            receive_within(PERIOD, Body::new(StreamBody::new(frames)), &permit, policy(), &FLAT);
        assert_eq!(received.await.expect_err("too many parts").code(), tonic::Code::Aborted);
        assert!(permit.bytes() < 2 << 20, "{} of 15 MiB have arrived", permit.bytes());
    }

    #[tokio::test]
    async fn stream_may_idle_only_between_messages() {
        let limiter = Limiter::new(1, 100);
        let stream = |parts| {
            let permit = Arc::new(limiter.acquire_stream(None).expect("below the limit"));
            let arriving = Arriving::new(unfinished(parts), permit, policy(), &FLAT);
            Arriving { deadline: Deadline::new(SHORT), ..arriving }
        };
        let mut idle = stream(&[&[0, 0, 0, 0, 1, 7]]);
        idle.frame().await.expect("one frame").expect("it is complete");
        assert!(tokio::time::timeout(10 * SHORT, idle.frame()).await.is_err());
        let mut stalled = stream(&[&[0, 0, 0, 0, 2, 7]]);
        let ended = stalled.frame().await.expect("it ends").expect_err("a stall is an error");
        assert_eq!(ended.code(), tonic::Code::Cancelled);
    }

    #[tokio::test]
    async fn slow_requests_continue_while_they_make_progress() {
        // Only the test ends a period, so a late wakeup cannot end two.
        let mut deadline = Deadline::new(Duration::from_hours(1));
        for (bytes, is_over) in [(PROGRESS_BYTES, false), (PROGRESS_BYTES, false), (1, true)] {
            deadline.note(bytes);
            deadline.timer.insert(Box::pin(sleep(Duration::ZERO))).await;
            let polled = poll_fn(|context| Poll::Ready(deadline.poll(context))).await;
            assert_eq!(polled.is_ready(), is_over);
        }
    }

    #[tokio::test]
    async fn a_stream_passes_complete_messages() {
        let limiter = Limiter::new(1, 100);
        let message = |length: u8| [&[0, 0, 0, 0, length][..], &vec![7; length.into()]].concat();
        let sent = [message(3), message(0), message(60), message(1)].concat();
        for size in [1, 2, 4, 7, 300] {
            let parts: Vec<_> = sent.chunks(size).map(Bytes::copy_from_slice).collect();
            let parts = iter(parts).map(|part| Ok::<_, Status>(Frame::data(part)));
            let permit = Arc::new(limiter.acquire_stream(None).expect("below the limit"));
            let mut stream =
                Arriving::new(Body::new(StreamBody::new(parts)), permit, policy(), &FLAT);
            let mut received = Vec::new();
            while let Some(frame) = stream.frame().await {
                let messages = frame.expect("there is room").into_data().expect("it is data");
                assert_eq!(message::complete(&messages), messages.len());
                assert!(limiter.bytes() >= messages.len());
                received.extend_from_slice(&messages);
            }
            assert_eq!((received, limiter.bytes()), (sent.clone(), 0));
        }
    }
}
