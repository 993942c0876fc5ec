//! The batch streams of the simulated stores. Each request has the same handler as a unary RPC.

use std::sync::Arc;

use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use proto::tikvpb::tikv_server::Tikv;
use proto::tikvpb::{
    BatchCommandsRequest, BatchCommandsResponse, BatchedRequest, BatchedResponse, Failure,
};
use tokio::sync::mpsc::{self, Sender};
use tokio::task::JoinSet;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use crate::services::StoreService;

/// How the open streams end.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Ending {
    /// With an error for a broken connection.
    Broken,
    /// With a status that would mean for a unary RPC that it was not executed.
    Rejected,
    /// Because the stores are stopping.
    Closing,
    /// After a response to a request that does not exist.
    UnknownId,
}

type Message = Result<BatchCommandsResponse, Status>;

pub(crate) type Messages = ReceiverStream<Message>;

macro_rules! serve {
    ($($method:ident as $batched:ident, $effect:ident: $request:path => $response:path;)+) => {
        async fn call(service: &StoreService, request: AnyRequest) -> Result<AnyResponse, Status> {
            match request {
                $(AnyRequest::$batched(request) => {
                    let response = Tikv::$method(service, Request::new(*request)).await?;
                    Ok(AnyResponse::$batched(response.into_inner()))
                })+
            }
        }
    };
}

proto::for_each_rpc!(serve);

/// Serves a request, and sends the response in its own message.
async fn serve(
    service: Arc<StoreService>,
    id: u64,
    request: BatchedRequest,
    sender: Sender<Message>,
) {
    let BatchedRequest { request } = request;
    let result = call(&service, request.expect("the client sends no empty request")).await;
    let failure = |status: Status| Failure {
        is_corrupt: false,
        code: u32::try_from(i32::from(status.code())).expect("a code"),
        message: status.message().to_owned(),
    };
    let response = Some(result.unwrap_or_else(|status| AnyResponse::Failure(failure(status))));
    let responses = vec![BatchedResponse { response }];
    // The client may be gone.
    let _ = sender
        .send(Ok(BatchCommandsResponse { responses, request_ids: vec![id], is_closing: false }))
        .await;
}

/// Serves a stream.
async fn serve_stream(
    service: Arc<StoreService>,
    mut requests: Streaming<BatchCommandsRequest>,
    responses: Sender<Message>,
) {
    let mut endings = service.cluster.endings();
    let mut running = JoinSet::new();
    loop {
        tokio::select! {
            message = requests.message() => {
                let Ok(Some(batch)) = message else { break };
                service.cluster.state().calls.push(("message", service.id));
                for (id, request) in batch.request_ids.into_iter().zip(batch.requests) {
                    running.spawn(serve(Arc::clone(&service), id, request, responses.clone()));
                }
            }
            ending = endings.recv() => {
                let message = match ending.expect("the cluster is running") {
                    Ending::Broken => {
                        let _ = responses.send(Err(Status::unavailable("the stream broke"))).await;
                        return;
                    }
                    Ending::Rejected => {
                        let _ = responses.send(Err(Status::invalid_argument("no batch"))).await;
                        return;
                    }
                    Ending::Closing => {
                        BatchCommandsResponse { is_closing: true, ..Default::default() }
                    }
                    Ending::UnknownId => BatchCommandsResponse {
                        responses: vec![BatchedResponse { response: None }],
                        request_ids: vec![u64::MAX],
                        is_closing: false,
                    },
                };
                let _ = responses.send(Ok(message)).await;
            }
        }
    }
    while running.join_next().await.is_some() {}
}

/// Starts a stream, if the stores support it.
pub(crate) fn open(
    service: &StoreService,
    requests: Streaming<BatchCommandsRequest>,
) -> Option<Messages> {
    service.cluster.state().calls.push(("batch", service.id));
    if service.cluster.state().has_no_streams {
        return None;
    }
    let (responses, receiver) = mpsc::channel(64);
    tokio::spawn(serve_stream(Arc::new(service.clone()), requests, responses));
    Some(ReceiverStream::new(receiver))
}
