//! Serves `TinyKvExt` with the generated server, except for the frames of `Watch`.
//!
//! tonic keeps the buffer of the largest response until its stream ends. For thousands of watches, that would be memory
//! which no limit counts. Here each response has a buffer of its own.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut as _, Bytes};
use futures_util::stream::{StreamExt as _, unfold};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;
use proto::tinykvext::WatchResponse;
use proto::tinykvext::tiny_kv_ext_server::{SERVICE_NAME, TinyKvExt as _, TinyKvExtServer};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, http};
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::server::NamedService;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstDecoder;

use super::Service;
use crate::config::MESSAGE_BYTES_MAX;

const WATCH: &str = "/tinykvext.TinyKvExt/Watch";

/// The first byte of a gRPC message.
const UNCOMPRESSED: u8 = 0;

/// The gRPC service `tinykvext.TinyKvExt`.
#[derive(Clone)]
pub struct ExtServer {
    service: Arc<Service>,
    generated: TinyKvExtServer<Service>,
}

impl ExtServer {
    pub(super) fn new(service: Service) -> Self {
        let service = Arc::new(service);
        let generated = TinyKvExtServer::from_arc(Arc::clone(&service))
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        ExtServer { service, generated }
    }

    async fn watch(self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let (metadata, extensions, body) = Request::from_http(request).into_parts();
        let limit = Some(MESSAGE_BYTES_MAX);
        let mut messages = Streaming::new_request(ProstDecoder::default(), body, None, limit);
        let message = messages.message().await?;
        let message = message.ok_or_else(|| Status::internal("the request has no message"))?;
        let request = Request::from_parts(metadata, extensions, message);
        let responses = self.service.watch(request).await?.into_inner();
        let frames = unfold(Some(responses), |responses| async {
            let mut responses = responses?;
            Some(match responses.next().await.unwrap_or_else(|| Err(Status::ok(""))) {
                Ok(response) => (message_frame(&response), Some(responses)),
                Err(status) => (status_frame(&status), None),
            })
        });
        let mut response = http::Response::new(Body::new(StreamBody::new(frames.fuse())));
        response.headers_mut().insert(http::header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
        Ok(response)
    }
}

impl NamedService for ExtServer {
    const NAME: &'static str = SERVICE_NAME;
}

impl tonic::codegen::Service<http::Request<Body>> for ExtServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() != WATCH {
            return self.generated.call(request);
        }
        let watching = self.clone().watch(request);
        Box::pin(async { Ok(watching.await.unwrap_or_else(Status::into_http)) })
    }
}

fn message_frame(response: &WatchResponse) -> Result<Frame<Bytes>, Status> {
    let length = response.encoded_len();
    let mut bytes = Vec::with_capacity(1 + size_of::<u32>() + length);
    bytes.put_u8(UNCOMPRESSED);
    bytes.put_u32(length.try_into().map_err(|_| Status::out_of_range("a response exceeds 4 GiB"))?);
    response.encode(&mut bytes).expect("a vector has room");
    Ok(Frame::data(bytes.into()))
}

fn status_frame(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = http::HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}
