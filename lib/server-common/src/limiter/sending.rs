//! Sends responses, which count against the limits until they are written to the socket.
//!
//! The transport takes the data of a response as soon as it exists, and buffers it until flow control lets it pass. So
//! a response is cut into chunks. They share one buffer, so the last chunk holds all its memory, and the slot of its RPC:
//!
//! ```text
//!   service ──► message ──► chunk ──► transport ──► socket
//!                           └────── charged ──────┘
//! ```

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http_body::{Body as _, Frame};
use tokio::sync::oneshot;
use tokio::task::{JoinError, spawn_blocking};
use tonic::Status;
use tonic::body::Body;

use super::Permit;

/// Maximum size of a chunk. The transport gets the next chunk of a message when this one is in the socket.
const CHUNK_BYTES: usize = 128 << 10;

/// A larger response is encoded on a blocking thread, because that would block the runtime for milliseconds.
const LARGE_BYTES: usize = 1 << 20;

/// The result of polling a body.
type Polled = Poll<Option<Result<Frame<Bytes>, Status>>>;

type Encoding = Pin<Box<dyn Future<Output = Result<(Body, Polled), JoinError>> + Send>>;

/// The body of a response. It holds the permit until the client has received it.
pub(super) struct Sending {
    body: Body,
    /// The body while another thread encodes the message.
    encoding: Option<Encoding>,
    /// The permit of the RPC. That of a unary RPC is also charged for the chunks, that of a stream only for requests.
    _permit: Arc<Permit>,
    chunk_permit: Arc<Permit>,
    /// Whether `chunk_permit` is still charged for the request, and for the response before it is encoded.
    has_request: bool,
    /// The rest of a message, and the signal that its last chunk is in the socket.
    rest: Bytes,
    message_bytes: usize,
    is_taken: Option<oneshot::Receiver<()>>,
}

impl Sending {
    pub(super) fn new(body: Body, permit: Arc<Permit>) -> Self {
        let is_stream = permit.is_stream();
        let chunk_permit =
            if is_stream { Arc::new(permit.for_memory()) } else { Arc::clone(&permit) };
        let rest = Bytes::new();
        let is_taken = None;
        let has_request = !is_stream;
        Sending {
            body,
            encoding: None,
            _permit: permit,
            chunk_permit,
            has_request,
            rest,
            message_bytes: 0,
            is_taken,
        }
    }

    /// Encodes the next message.
    fn poll_message(&mut self, context: &mut Context<'_>) -> Polled {
        // Until it is encoded, the permit is charged for the response's fields.
        if self.has_request && self.encoding.is_none() && self.chunk_permit.bytes() > LARGE_BYTES {
            let body = std::mem::take(&mut self.body);
            self.encoding = Some(Box::pin(encode_large(body, Arc::clone(&self.chunk_permit))));
        }
        if let Some(encoding) = &mut self.encoding {
            let encoded = ready!(encoding.as_mut().poll(context));
            self.encoding = None;
            let (body, polled) = encoded.map_err(|error| Status::internal(error.to_string()))?;
            self.body = body;
            if polled.is_ready() {
                return polled;
            }
        }
        Pin::new(&mut self.body).poll_frame(context)
    }

    /// Returns the next chunk of the message.
    fn next_chunk(&mut self) -> Bytes {
        let bytes = self.rest.split_to(self.rest.len().min(CHUNK_BYTES));
        let mut taken = None;
        if !self.rest.is_empty() {
            let (sender, receiver) = oneshot::channel();
            taken = Some(sender);
            self.is_taken = Some(receiver);
        }
        let charged = if self.rest.is_empty() { self.message_bytes } else { 0 };
        let permit = Arc::clone(&self.chunk_permit);
        let queued_in = permit.quota.as_ref().map(|quota| quota.on_chunk_queued());
        Bytes::from_owner(Chunk { bytes, charged, permit, queued_in, _taken: taken })
    }
}

/// Encodes the message of a unary RPC on a blocking thread.
///
/// Until that is done, the response is in memory twice, but charged once. So the second copies have a limit of their own.
async fn encode_large(mut body: Body, permit: Arc<Permit>) -> Result<(Body, Polled), JoinError> {
    let room = permit.limiter.room_for_copy(permit.bytes()).await;
    let encode = move || {
        let polled = Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop()));
        drop((room, permit));
        (body, polled)
    };
    spawn_blocking(encode).await
}

impl http_body::Body for Sending {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if let Some(is_taken) = &mut this.is_taken {
            // The result is an error, because the chunk drops the sender.
            let _ = ready!(Pin::new(is_taken).poll(context));
            this.is_taken = None;
        }
        if this.rest.is_empty() {
            let Some(frame) = ready!(this.poll_message(context)) else { return Poll::Ready(None) };
            match frame?.into_data() {
                Ok(message) => this.rest = message,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
            if std::mem::take(&mut this.has_request) {
                this.chunk_permit.release_bytes();
            }
            this.message_bytes = this.rest.len();
            this.chunk_permit.force_bytes(this.message_bytes);
        }
        Poll::Ready(Some(Ok(Frame::data(this.next_chunk()))))
    }

    /// An error without a message has no body. The transport must know that immediately: some clients expect a
    /// trailers-only response.
    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.encoding.is_none() && self.body.is_end_stream()
    }
}

/// A chunk of an encoded response, queued in the transport.
struct Chunk {
    bytes: Bytes,
    charged: usize,
    permit: Arc<Permit>,
    /// The watchdog period in which the chunk was queued; used to detect stalled clients.
    queued_in: Option<usize>,
    /// Tells the response that the client has room for the next chunk.
    _taken: Option<oneshot::Sender<()>>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.permit.release(self.charged);
        if let (Some(quota), Some(period)) = (&self.permit.quota, self.queued_in) {
            quota.on_chunk_written(period);
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Full};

    use super::super::{ConnectionQuota, Limiter};
    use super::*;

    fn data(frame: Option<Result<Frame<Bytes>, Status>>) -> Bytes {
        frame.expect("more is to come").expect("it is whole").into_data().expect("no trailers")
    }

    #[tokio::test]
    async fn response_is_charged_until_its_last_chunk_is_written() {
        let limiter = Limiter::new(1, 1 << 30);
        let quota = Arc::<ConnectionQuota>::default();
        let permit = Arc::new(limiter.admit_rpc(Some(&quota)).expect("below the limit"));
        assert!(permit.acquire_slot() && permit.acquire_bytes(5000));
        let body = Body::new(Full::<Bytes>::from(vec![1; CHUNK_BYTES + 1]));
        let mut sending = Sending::new(body, permit);
        let first = data(sending.frame().await);
        assert_eq!((first.len(), limiter.bytes()), (CHUNK_BYTES, CHUNK_BYTES + 1));
        tokio::select! {
            biased;
            _ = sending.frame() => panic!("the client has no room"),
            () = std::future::ready(()) => drop(first),
        }
        let last = data(sending.frame().await);
        assert_eq!((last.len(), limiter.bytes()), (1, CHUNK_BYTES + 1));
        assert!(sending.frame().await.is_none());
        drop(sending);
        assert_eq!(
            (limiter.requests(), limiter.bytes()),
            (1, CHUNK_BYTES + 1),
            "the transport still has a chunk"
        );
        drop(last);
        assert_eq!((limiter.requests(), limiter.bytes()), (0, 0));
    }

    #[tokio::test]
    async fn a_large_response_is_encoded_on_another_thread() {
        let permit = Limiter::new(1, 1 << 30).admit_rpc(None).expect("below the limit");
        assert!(permit.acquire_bytes(LARGE_BYTES + 1));
        let mut sending = Sending::new(Body::new(Full::<Bytes>::from("encoded")), Arc::new(permit));
        let polled = Pin::new(&mut sending).poll_frame(&mut Context::from_waker(Waker::noop()));
        assert!(polled.is_pending() && !sending.is_end_stream());
        assert_eq!(data(sending.frame().await), "encoded");
        assert!(sending.frame().await.is_none());
    }

    #[test]
    fn an_error_without_a_message_has_no_body() {
        let permit = Limiter::new(1, 1).admit_rpc(None).expect("below the limit");
        let rejected = Status::not_found("no lease").into_http::<Body>().into_body();
        assert!(Sending::new(rejected, Arc::new(permit)).is_end_stream());
    }
}
