//! Encodes the responses of a stream without keeping a buffer.
//!
//! The encoder of `tonic` keeps the buffer of its last message until the next one comes, and no limit counts that buffer.
//! A thousand idle streams that once had a message of 1 MiB would take 1 GiB.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut as _, Bytes};
use http_body::Frame;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxStream, http, tokio_stream};

use super::message::PREFIX_BYTES;

/// Messages that are ready at the same time share a frame, until it has this size.
const FRAME_BYTES: usize = 32 << 10;

/// The body that takes the place of the one from `tonic`.
#[derive(Clone)]
struct Replacement(Arc<Mutex<Body>>);

/// Returns the response of a streaming RPC whose messages may be large. Its service must be [`Bounded`](super::Bounded).
pub fn unbuffered<M: Message + 'static>(messages: BoxStream<M>) -> tonic::Response<BoxStream<M>> {
    let body = Body::new(Encoding { messages: Some(messages), end: None });
    let mut response = tonic::Response::new(Box::pin(tokio_stream::empty()) as BoxStream<M>);
    response.extensions_mut().insert(Replacement(Arc::new(Mutex::new(body))));
    response
}

pub(super) fn replace_body(response: &mut http::Response<Body>) {
    if let Some(Replacement(body)) = response.extensions_mut().remove() {
        *response.body_mut() = std::mem::take(&mut *body.lock());
    }
}

/// Appends a message with its prefix.
pub fn encode_message(message: &impl Message, frame: &mut Vec<u8>) {
    let length = message.encoded_len();
    frame.reserve(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    message.encode(frame).expect("a vector grows");
}

struct Encoding<M> {
    messages: Option<BoxStream<M>>,
    end: Option<Status>,
}

impl<M: Message> http_body::Body for Encoding<M> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut frame = Vec::new();
        while frame.len() < FRAME_BYTES
            && let Some(messages) = &mut self.messages
            && let Poll::Ready(next) = messages.as_mut().poll_next(context)
        {
            match next.unwrap_or_else(|| Err(Status::ok(""))) {
                Ok(message) => encode_message(&message, &mut frame),
                Err(status) => *self = Encoding { messages: None, end: Some(status) },
            }
        }
        if !frame.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(frame.into()))));
        }
        if self.messages.is_some() {
            return Poll::Pending;
        }
        let Some(status) = self.end.take() else { return Poll::Ready(None) };
        let mut trailers = http::HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }
}
