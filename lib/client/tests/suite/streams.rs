//! The streams of batches of the simulated stores. Each request has the same handler as a unary call.

use std::sync::Arc;

use proto::tinykvext as ext;
use proto::tinykvext::batched_request::Request as AnyRequest;
use proto::tinykvext::batched_response::Response as AnyResponse;
use proto::tinykvext::tiny_kv_ext_server::{TinyKvExt, TinyKvExtServer};
use proto::tinykvext::{BatchRequest, BatchResponse, BatchedRequest, BatchedResponse};
use tokio::sync::mpsc::{self, Sender};
use tokio::task::JoinSet;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::services::StoreService;

/// How the open streams end.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Ending {
    /// With an error for a broken connection.
    Broken,
    /// With a status that would mean for a unary call that it was not executed.
    Refused,
    /// Because the stores are stopping.
    Closing,
    /// After a response to a request that does not exist.
    Nonsense,
}

type Answer<T> = Result<Response<T>, Status>;
type Message = Result<BatchResponse, Status>;

pub(crate) struct StreamService(pub(crate) Arc<StoreService>);

impl StreamService {
    pub(crate) fn into_server(self) -> TinyKvExtServer<Self> {
        TinyKvExtServer::new(self)
    }
}

mod kv {
    pub(super) use proto::tinykvpb::tiny_kv_server::TinyKv as Calls;
}

mod tikv {
    pub(super) use proto::tikvpb::tikv_server::Tikv as Calls;
}

macro_rules! serve {
    ($($service:ident {
        $($method:ident as $batched:ident, $effect:ident: $request:path => $response:path;)+
    })+) => {
        async fn call(service: &StoreService, request: AnyRequest) -> Result<AnyResponse, Status> {
            match request {
                $($(AnyRequest::$batched(request) => {
                    let response = $service::Calls::$method(service, Request::new(*request)).await?;
                    Ok(AnyResponse::$batched(response.into_inner()))
                })+)+
            }
        }
    };
}

proto::for_each_call!(serve);

/// Serves a request, and sends the response in its own message.
async fn serve(service: Arc<StoreService>, request: BatchedRequest, sender: Sender<Message>) {
    let BatchedRequest { id, request, .. } = request;
    let result = call(&service, request.expect("the client sends no empty request")).await;
    let failure = |status: Status| ext::Failure {
        code: u32::try_from(i32::from(status.code())).expect("a code"),
        message: status.message().to_owned(),
    };
    let response = Some(result.unwrap_or_else(|status| AnyResponse::Failure(failure(status))));
    let responses = vec![BatchedResponse { id, response }];
    // The client may be gone.
    let _ = sender.send(Ok(BatchResponse { responses, is_closing: false })).await;
}

/// Serves a stream.
async fn talk(
    service: Arc<StoreService>,
    mut requests: Streaming<BatchRequest>,
    answers: Sender<Message>,
) {
    let mut endings = service.world.endings();
    let mut running = JoinSet::new();
    loop {
        tokio::select! {
            message = requests.message() => {
                let Ok(Some(batch)) = message else { break };
                service.world.state().calls.push(("message", service.id));
                for request in batch.requests {
                    running.spawn(serve(Arc::clone(&service), request, answers.clone()));
                }
            }
            ending = endings.recv() => {
                let message = match ending.expect("the world goes on") {
                    Ending::Broken => {
                        let _ = answers.send(Err(Status::unavailable("the stream broke"))).await;
                        return;
                    }
                    Ending::Refused => {
                        let _ = answers.send(Err(Status::invalid_argument("no batch"))).await;
                        return;
                    }
                    Ending::Closing => BatchResponse { is_closing: true, ..Default::default() },
                    Ending::Nonsense => BatchResponse {
                        responses: vec![BatchedResponse { id: u64::MAX, response: None }],
                        is_closing: false,
                    },
                };
                let _ = answers.send(Ok(message)).await;
            }
        }
    }
    while running.join_next().await.is_some() {}
}

/// Implements calls that the tests do not use.
macro_rules! absent {
    ($($name:ident($request:ident) -> $response:ident;)+) => {
        #[tonic::async_trait]
        impl TinyKvExt for StreamService {
            type BatchStream = ReceiverStream<Message>;

            async fn batch(
                &self,
                request: Request<Streaming<BatchRequest>>,
            ) -> Answer<Self::BatchStream> {
                {
                    let mut state = self.0.world.state();
                    state.calls.push(("batch", self.0.id));
                    if state.has_no_streams {
                        return Err(Status::unimplemented("not here"));
                    }
                }
                let (answers, receiver) = mpsc::channel(64);
                tokio::spawn(talk(Arc::clone(&self.0), request.into_inner(), answers));
                Ok(Response::new(ReceiverStream::new(receiver)))
            }

            $(async fn $name(&self, _: Request<ext::$request>) -> Answer<ext::$response> {
                Err(Status::unimplemented("not here"))
            })+
        }
    };
}

absent! {
    kv_delete_range(DeleteRangeRequest) -> DeleteRangeResponse;
    raw_delete_range(RawDeleteRangeRequest) -> DeleteRangeResponse;
    count_range_deletes(CountRangeDeletesRequest) -> CountRangeDeletesResponse;
    split_region(SplitRegionRequest) -> SplitRegionResponse;
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse;
    add_peer(ChangePeerRequest) -> ChangePeerResponse;
    remove_peer(ChangePeerRequest) -> ChangePeerResponse;
    compute_hash(ComputeHashRequest) -> ComputeHashResponse;
    region_state(RegionStateRequest) -> RegionStateResponse;
    raft_state(RaftStateRequest) -> RaftStateResponse;
    store_load(StoreLoadRequest) -> StoreLoadResponse;
    scan_locks(ScanLocksRequest) -> ScanLocksResponse;
    scan_changes(ScanChangesRequest) -> ScanChangesResponse;
}
