//! A node in the process of the test, whose writes wait for a signal.

use std::sync::Arc;

use crate::node::TRANSPORT;
use crate::service::Service;
use bytes::Bytes;
use engine::{Engine, Layout, MemoryEngine};
use proto::kvrpcpb::{Context, RawGetRequest, RawGetResponse};
use proto::tikvpb::tikv_client::TikvClient;
use proto::tikvpb::{
    BatchCommandsRequest, BatchCommandsResponse, BatchedRequest, batched_response,
};
use proto::tinykvext::RegionStateRequest;
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use security::Security;
use server_common::Failure;
use server_common::incoming::Incoming;
use server_common::limiter::Limiter;
use slog::{Discard, Logger, o};
use storage::testing::Wrapper;
use storage::{Changes, Kv, Limits, Pending, Standalone, Storage};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};
use util::metrics::Registry;
use util::shutdown::Stop;

/// A storage whose writes wait until the gate is open.
struct Gated {
    inner: Standalone,
    gate: watch::Receiver<bool>,
}

impl Wrapper for Gated {
    fn inner(&self) -> &dyn Storage {
        &self.inner
    }

    fn write<'a>(&'a self, context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        let mut gate = self.gate.clone();
        Box::pin(async move {
            gate.wait_for(|open| *open).await.expect("the gate's sender is alive");
            self.inner.write(context, changes).await
        })
    }
}

/// A node whose gate is closed.
pub(crate) struct Node {
    pub(crate) limiter: Arc<Limiter>,
    pub(crate) address: String,
    gate: watch::Sender<bool>,
    channel: Channel,
}

impl Node {
    pub(crate) async fn start(limiter: Arc<Limiter>) -> Self {
        let (gate, watching) = watch::channel(false);
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new(Layout::Kv));
        let inner = Standalone::unsynced(engine).expect("an empty engine opens");
        let storage: Arc<dyn Storage> = Arc::new(Gated { inner, gate: watching });
        let kv = Arc::new(Kv::new(storage, Limits::default()));
        let failure = Arc::new(Failure::new(Stop::new().trigger()));
        let registry = Registry::new("tinykv");
        let log = Logger::root(Discard, o!());
        let service = Service::new(kv, failure, None, Arc::clone(&limiter), &registry, log.clone());
        let server = TRANSPORT
            .server()
            .add_service(service.clone().into_server())
            .add_service(service.into_tikv_server());
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("there are ports");
        let address = listener.local_addr().expect("it is bound").to_string();
        let incoming = Incoming::new(listener, Security::default().acceptor(log), &limiter);
        tokio::spawn(server.serve_with_incoming(incoming));
        let channel = connect(&address).await;
        Node { limiter, address, gate, channel }
    }

    /// Lets all writes continue.
    pub(crate) fn open(&self) {
        self.gate.send_replace(true);
    }

    /// Opens another connection for the next streams, because the number of streams on a connection is
    /// limited.
    pub(crate) async fn reconnect(&mut self) {
        self.channel = connect(&self.address).await;
    }

    pub(crate) async fn try_stream(&self) -> Result<Client, Status> {
        let channel = self.channel.clone();
        let (sender, receiver) = mpsc::channel(16);
        let mut stub = TikvClient::new(channel);
        let responses = stub.batch_commands(ReceiverStream::new(receiver)).await?.into_inner();
        Ok(Client { sender: Some(sender), responses, ahead: Vec::new() })
    }

    pub(crate) async fn stream(&self) -> Client {
        self.try_stream().await.expect("there is room for a stream")
    }

    /// Tries to open a stream until the node has noticed that another one has ended.
    pub(crate) async fn until_opened(&self) {
        while self.try_stream().await.is_err() {
            tokio::task::yield_now().await;
        }
    }

    pub(crate) async fn raw_get(&self, key: &'static str) -> RawGetResponse {
        let request = RawGetRequest { key: Bytes::from(key), ..RawGetRequest::default() };
        let mut stub = TinyKvClient::new(self.channel.clone());
        stub.raw_get(request).await.expect("it serves").into_inner()
    }
}

async fn connect(address: &str) -> Channel {
    let endpoint = Endpoint::try_from(format!("http://{address}")).expect("an address");
    endpoint.connect().await.expect("the node serves")
}

/// A response with the id of its request.
#[derive(Debug)]
pub(crate) struct TaggedResponse {
    pub(crate) id: u64,
    pub(crate) response: Option<batched_response::Response>,
}

pub(crate) fn responses_of(message: BatchCommandsResponse) -> Vec<TaggedResponse> {
    assert_eq!(message.request_ids.len(), message.responses.len());
    let pairs = message.request_ids.into_iter().zip(message.responses);
    pairs.map(|(id, it)| TaggedResponse { id, response: it.response }).collect()
}

/// The client's side of a stream.
pub(crate) struct Client {
    sender: Option<mpsc::Sender<BatchCommandsRequest>>,
    responses: Streaming<BatchCommandsResponse>,
    /// Responses that the test has not read yet.
    ahead: Vec<TaggedResponse>,
}

impl Client {
    pub(crate) async fn send(&mut self, requests: Vec<(u64, BatchedRequest)>) {
        let (request_ids, requests) = requests.into_iter().unzip();
        self.send_message(BatchCommandsRequest { requests, request_ids }).await;
    }

    pub(crate) async fn send_message(&mut self, message: BatchCommandsRequest) {
        let sender = self.sender.as_ref().expect("it was not ended");
        sender.send(message).await.expect("the stream is open");
    }

    /// Ends the client's side of the stream.
    pub(crate) fn end(&mut self) {
        self.sender = None;
    }

    pub(crate) async fn message(&mut self) -> Result<Option<BatchCommandsResponse>, Status> {
        self.responses.message().await
    }

    /// Returns the next `count` responses.
    pub(crate) async fn next_responses(&mut self, count: usize) -> Vec<TaggedResponse> {
        while self.ahead.len() < count {
            let message =
                self.message().await.expect("the stream is open").expect("another message");
            self.ahead.extend(responses_of(message));
        }
        self.ahead.drain(..count).collect()
    }
}

/// Sends a message that is no batch, and returns the status with which the stream ends.
pub(crate) async fn send_malformed(address: &str) -> Status {
    let mut grpc = tonic::client::Grpc::new(connect(address).await);
    grpc.ready().await.expect("the node serves");
    // The first field of this message is a number. In a batch it is a message.
    let message = RegionStateRequest { region_id: 1 };
    let (sender, receiver) = mpsc::channel(1);
    sender.send(message).await.expect("there is room");
    let codec = tonic_prost::ProstCodec::<RegionStateRequest, BatchCommandsResponse>::new();
    let path = PathAndQuery::from_static("/tikvpb.Tikv/BatchCommands");
    let request = Request::new(ReceiverStream::new(receiver));
    let opened = grpc.streaming(request, path, codec).await;
    let ended = match opened {
        Ok(responses) => responses.into_inner().message().await.map(drop),
        Err(status) => Err(status),
    };
    ended.expect_err("the message is invalid")
}
