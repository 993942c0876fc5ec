//! The server side of gRPC.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{BufMut as _, Bytes};
use futures_util::stream::unfold;
use http::header::CONTENT_TYPE;
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::tokio_stream::{Stream, StreamExt};
use tonic::server::{ClientStreamingService, Grpc, StreamingService, UnaryService};
use tonic::{Request, Response, Status, Streaming};

use super::codec::{AsBytes, AsMessages, MessageCodec, Outgoing, decode};

/// The future of an HTTP response.
pub type ResponseFuture =
    Pin<Box<dyn Future<Output = Result<http::Response<Body>, Infallible>> + Send + 'static>>;

/// The future of a method.
pub type MethodFuture<A> =
    Pin<Box<dyn Future<Output = Result<Response<A>, Status>> + Send + 'static>>;

/// The messages of a server in one RPC. It is a struct because the compiler cannot prove that the future of
/// an RPC is `Send` if the trait object is a type parameter.
struct Responses(Pin<Box<dyn Stream<Item = Result<Outgoing, Status>> + Send>>);

impl Stream for Responses {
    type Item = Result<Outgoing, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

/// The limits on the size of messages. Without one, a request may have 4 MiB.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// The limit for requests.
    pub decoding: Option<usize>,
    /// The limit for responses.
    pub encoding: Option<usize>,
}

/// A method in the form that tonic needs. It is called once.
struct Method<Q, A>(Option<Once<Q, A>>);

type Once<Q, A> = Box<dyn FnOnce(Request<Q>) -> MethodFuture<A> + Send>;

impl<Q, A> Method<Q, A> {
    fn new(method: impl FnOnce(Request<Q>) -> MethodFuture<A> + Send + 'static) -> Self {
        Method(Some(Box::new(method)))
    }

    fn call_once(&mut self, request: Request<Q>) -> MethodFuture<A> {
        self.0.take().expect("a method is called once")(request)
    }
}

impl UnaryService<Bytes> for Method<Bytes, Outgoing> {
    type Response = Outgoing;
    type Future = MethodFuture<Outgoing>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        self.call_once(request)
    }
}

impl<Q> ClientStreamingService<Q> for Method<Streaming<Q>, Outgoing> {
    type Response = Outgoing;
    type Future = MethodFuture<Outgoing>;

    fn call(&mut self, request: Request<Streaming<Q>>) -> Self::Future {
        self.call_once(request)
    }
}

impl<Q> StreamingService<Q> for Method<Streaming<Q>, Responses> {
    type Response = Outgoing;
    type ResponseStream = Responses;
    type Future = MethodFuture<Responses>;

    fn call(&mut self, request: Request<Streaming<Q>>) -> Self::Future {
        self.call_once(request)
    }
}

fn grpc<D>(limits: Limits) -> Grpc<MessageCodec<D>>
where
    MessageCodec<D>: tonic::codec::Codec,
{
    Grpc::new(MessageCodec::NEW).apply_max_message_size_config(limits.decoding, limits.encoding)
}

fn exchange(
    limits: Limits,
    request: http::Request<Body>,
    method: Method<Bytes, Outgoing>,
) -> ResponseFuture {
    Box::pin(async move { Ok(grpc::<AsBytes>(limits).unary(method, request).await) })
}

/// Serves an RPC with one request and one response.
pub fn unary<Q, A>(
    limits: Limits,
    request: http::Request<Body>,
    method: impl FnOnce(Request<Q>) -> MethodFuture<A> + Send + 'static,
) -> ResponseFuture
where
    Q: Message + Default + 'static,
    A: Message + 'static,
{
    let method = Method::new(|request: Request<Bytes>| {
        let (metadata, extensions, bytes) = request.into_parts();
        let request = decode(bytes);
        let request = request.map(|message| Request::from_parts(metadata, extensions, message));
        Box::pin(async move { Ok(method(request?).await?.map(Outgoing::new)) })
    });
    exchange(limits, request, method)
}

/// Serves an RPC with a stream of requests and one response.
pub fn client_streaming<Q, A>(
    limits: Limits,
    request: http::Request<Body>,
    method: impl FnOnce(Request<Streaming<Q>>) -> MethodFuture<A> + Send + 'static,
) -> ResponseFuture
where
    Q: Message + Default + 'static,
    A: Message + 'static,
{
    let method = Method::new(|request| {
        let response = method(request);
        Box::pin(async move { Ok(response.await?.map(Outgoing::new)) })
    });
    Box::pin(
        async move { Ok(grpc::<AsMessages<Q>>(limits).client_streaming(method, request).await) },
    )
}

/// Serves an RPC with one request and a stream of responses.
///
/// tonic would keep the buffer of the largest response until the stream ends, for each of thousands of watches.
pub fn server_streaming<Q, A, S>(
    limits: Limits,
    request: http::Request<Body>,
    method: impl FnOnce(Request<Q>) -> MethodFuture<S> + Send + 'static,
) -> ResponseFuture
where
    Q: Message + Default + 'static,
    A: Message + 'static,
    S: Stream<Item = Result<A, Status>> + Send + 'static,
{
    let open = async move {
        let (metadata, extensions, body) = Request::from_http(request).into_parts();
        let mut messages =
            Streaming::new_request(AsMessages::default(), body, None, limits.decoding);
        let message = messages.message().await?;
        let message = message.ok_or_else(|| Status::internal("the request has no message"))?;
        let responses = method(Request::from_parts(metadata, extensions, message)).await?;
        let frames = unfold(Some(Box::pin(responses.into_inner())), |responses| async {
            let mut responses = responses?;
            Some(match responses.next().await.unwrap_or_else(|| Err(Status::ok(""))) {
                Ok(response) => (message_frame(&response), Some(responses)),
                Err(status) => (status_frame(&status), None),
            })
        });
        let mut response = http::Response::new(Body::new(StreamBody::new(frames.fuse())));
        response.headers_mut().insert(CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
        Ok(response)
    };
    Box::pin(async { Ok(open.await.unwrap_or_else(Status::into_http)) })
}

fn message_frame(message: &impl Message) -> Result<Frame<Bytes>, Status> {
    const UNCOMPRESSED: u8 = 0;
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(1 + size_of::<u32>() + length);
    bytes.put_u8(UNCOMPRESSED);
    bytes.put_u32(length.try_into().map_err(|_| Status::out_of_range("a response exceeds 4 GiB"))?);
    message.encode(&mut bytes).expect("a vector has room");
    Ok(Frame::data(bytes.into()))
}

fn status_frame(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = http::HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

/// Serves an RPC with a stream in both directions.
pub fn streaming<Q, A, S>(
    limits: Limits,
    request: http::Request<Body>,
    method: impl FnOnce(Request<Streaming<Q>>) -> MethodFuture<S> + Send + 'static,
) -> ResponseFuture
where
    Q: Message + Default + 'static,
    A: Message + 'static,
    S: Stream<Item = Result<A, Status>> + Send + 'static,
{
    let method = Method::new(|request| {
        let response = method(request);
        Box::pin(async move {
            let boxed = |responses: S| {
                Responses(Box::pin(responses.map(|response| response.map(Outgoing::new))))
            };
            Ok(response.await?.map(boxed))
        })
    });
    Box::pin(async move { Ok(grpc::<AsMessages<Q>>(limits).streaming(method, request).await) })
}

/// Returns the response to an RPC of an unknown method.
pub fn unimplemented() -> ResponseFuture {
    Box::pin(async { Ok(Status::unimplemented("").into_http()) })
}
