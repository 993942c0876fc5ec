//! The client side of gRPC.

use std::fmt;
use std::pin::Pin;

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codegen::tokio_stream::{Stream, StreamExt, once};
use tonic::codegen::{Service, StdError};
use tonic::{Request, Response, Status, Streaming};
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;

use super::codec::{AsBytes, AsMessages, MessageCodec, Outgoing, decode};

/// An RPC in progress.
pub type Call<'a, A> = Pin<Box<dyn Future<Output = Result<Response<A>, Status>> + Send + 'a>>;

/// The messages of a client in one RPC.
pub type Messages<M> = Pin<Box<dyn Stream<Item = M> + Send>>;

type Transport = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Status>;

/// Makes RPCs over a channel. Clones share it.
#[derive(Clone)]
pub struct Client(Grpc<Transport>);

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Client")
    }
}

impl Client {
    /// Returns a client for a channel.
    pub fn new<T>(channel: T) -> Self
    where
        T: Service<http::Request<Body>, Response = http::Response<Body>>,
        T: Clone + Send + Sync + 'static,
        T::Future: Send + 'static,
        T::Error: Into<StdError>,
    {
        let failed = |error: T::Error| Status::from_error(error.into());
        Client(Grpc::new(BoxCloneSyncService::new(channel.map_err(failed))))
    }

    /// Limits the size of responses.
    #[must_use]
    pub fn max_decoding_message_size(self, bytes: usize) -> Self {
        Client(self.0.max_decoding_message_size(bytes))
    }

    /// Limits the size of requests.
    #[must_use]
    pub fn max_encoding_message_size(self, bytes: usize) -> Self {
        Client(self.0.max_encoding_message_size(bytes))
    }

    async fn ready(&mut self) -> Result<(), Status> {
        let ready = self.0.ready().await;
        ready.map_err(|status| {
            Status::unknown(format!("Service was not ready: {}", status.message()))
        })
    }

    fn exchange(&mut self, path: &'static str, request: Request<Outgoing>) -> Call<'_, Bytes> {
        Box::pin(async move {
            self.ready().await?;
            let path = PathAndQuery::from_static(path);
            self.0.unary(request, path, MessageCodec::<AsBytes>::NEW).await
        })
    }

    fn send(
        &mut self,
        path: &'static str,
        request: Request<Messages<Outgoing>>,
    ) -> Call<'_, Bytes> {
        Box::pin(async move {
            self.ready().await?;
            let path = PathAndQuery::from_static(path);
            self.0.client_streaming(request, path, MessageCodec::<AsBytes>::NEW).await
        })
    }

    /// Makes an RPC with one request and one response.
    pub fn unary<Q, A>(&mut self, path: &'static str, request: Request<Q>) -> Call<'_, A>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        decoded(self.exchange(path, request.map(Outgoing::new)))
    }

    /// Makes an RPC with a stream of requests and one response.
    pub fn client_streaming<Q, A>(
        &mut self,
        path: &'static str,
        request: Request<Messages<Q>>,
    ) -> Call<'_, A>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        decoded(self.send(path, request.map(outgoing)))
    }

    /// Makes an RPC with one request and a stream of responses.
    pub fn server_streaming<Q, A>(
        &mut self,
        path: &'static str,
        request: Request<Q>,
    ) -> Call<'_, Streaming<A>>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.streaming(path, request.map(|message| -> Messages<Q> { Box::pin(once(message)) }))
    }

    /// Makes an RPC with a stream in both directions.
    pub fn streaming<Q, A>(
        &mut self,
        path: &'static str,
        request: Request<Messages<Q>>,
    ) -> Call<'_, Streaming<A>>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let request = request.map(outgoing);
        Box::pin(async move {
            self.ready().await?;
            let path = PathAndQuery::from_static(path);
            self.0.streaming(request, path, MessageCodec::<AsMessages<A>>::NEW).await
        })
    }
}

fn outgoing<M: Message + 'static>(messages: Messages<M>) -> Messages<Outgoing> {
    Box::pin(messages.map(Outgoing::new))
}

fn decoded<A: Message + Default + 'static>(response: Call<'_, Bytes>) -> Call<'_, A> {
    Box::pin(async move {
        let (metadata, bytes, extensions) = response.await?.into_parts();
        Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
    })
}
