//! The requests that a client sends to regions, in a batch or as unary RPCs.

use std::time::Duration;

use futures_util::future::BoxFuture;
use prost::Message as _;
use proto::calls::Effect;
use proto::eraftpb::ConfChangeType;
use proto::errorpb;
use proto::kvrpcpb::Context;
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use proto::tikvpb::{SplitRegionRequest, SplitRegionResponse};
use proto::tinykvext::{
    ChangePeerRequest, ChangePeerResponse, ComputeHashRequest, ComputeHashResponse,
    CountRangeDeletesRequest, CountRangeDeletesResponse, TransferLeaderRequest,
    TransferLeaderResponse,
};
use tokio::time::timeout;
use tonic::{Response, Status};

use crate::batch::{BatchError, REQUEST_BYTES_MAX};
use crate::budget::Payload;
use crate::failure::Failure;
use crate::stores::Stub;

/// A large request gets one more timeout for this many bytes, because its upload takes long on a slow link.
const BYTES_PER_TIMEOUT: usize = 3 << 19;

/// A request to a region.
pub trait Rpc: Clone + Send + Sync + 'static {
    /// The response to the request.
    type Response: Payload + Send;
    /// Whether the client may retry the request.
    const EFFECT: Effect;

    /// Addresses the request to a region.
    fn set_context(&mut self, context: Context);

    /// Returns how long an attempt may take, if that of a small request may take `usual`.
    fn timeout(&self, usual: Duration) -> Duration {
        usual
    }

    /// Sends the request as a unary RPC. Boxing it keeps the future of every request small, and the RPC is compiled only in
    /// this crate.
    fn send(self, stub: &Stub) -> BoxFuture<'_, Result<Response<Self::Response>, Status>>;

    /// Converts the request for a batch, if it can be batched.
    fn into_batch(self) -> Option<AnyRequest> {
        None
    }

    /// Extracts the response from a batch response, if it has the right type.
    fn from_batch(_: AnyResponse) -> Option<Self::Response> {
        None
    }

    /// Removes the region error from a response.
    fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>>;
}

/// Implements [`Rpc`] for the request of a method of the service `tikv` or `ext`.
macro_rules! rpc {
    ($service:ident.$method:ident $(as $batched:ident)?, $effect:ident:
        $request:path => $response:path) => {
        impl Rpc for $request {
            type Response = $response;
            const EFFECT: Effect = Effect::$effect;

            fn set_context(&mut self, context: Context) {
                self.context = Some(context);
            }

            fn timeout(&self, usual: Duration) -> Duration {
                usual * (1 + u32::try_from(self.encoded_len() / BYTES_PER_TIMEOUT).unwrap_or(0))
            }

            fn send(self, stub: &Stub) -> BoxFuture<'_, Result<Response<$response>, Status>> {
                Box::pin(async move { stub.$service.clone().$method(self).await })
            }

            $(fn into_batch(self) -> Option<AnyRequest> {
                Some(AnyRequest::$batched(Box::new(self)))
            }

            fn from_batch(response: AnyResponse) -> Option<$response> {
                if let AnyResponse::$batched(response) = response { Some(response) } else { None }
            })?

            fn take_region_error(response: &mut $response) -> Option<Box<errorpb::Error>> {
                response.region_error.take()
            }
        }
    };
}

macro_rules! batched {
    ($($method:ident as $batched:ident, $effect:ident: $request:path => $response:path;)+) => {
        $(rpc!(tikv.$method as $batched, $effect: $request => $response);)+
    };
}

proto::for_each_rpc!(batched);

rpc!(tikv.split_region, NonIdempotent: SplitRegionRequest => SplitRegionResponse);
rpc!(ext.count_range_deletes, Read: CountRangeDeletesRequest => CountRangeDeletesResponse);
rpc!(ext.transfer_leader, Idempotent: TransferLeaderRequest => TransferLeaderResponse);
rpc!(ext.compute_hash, Idempotent: ComputeHashRequest => ComputeHashResponse);

/// A request to add or to remove a peer. Both have the same message.
#[derive(Clone)]
pub(crate) struct ChangePeer {
    pub(crate) change: ConfChangeType,
    pub(crate) request: ChangePeerRequest,
}

impl Rpc for ChangePeer {
    type Response = ChangePeerResponse;
    const EFFECT: Effect = Effect::NonIdempotent;

    fn set_context(&mut self, context: Context) {
        self.request.context = Some(context);
    }

    fn send(self, stub: &Stub) -> BoxFuture<'_, Result<Response<Self::Response>, Status>> {
        let mut ext = stub.ext.clone();
        Box::pin(async move {
            match self.change {
                ConfChangeType::AddNode | ConfChangeType::AddLearnerNode => {
                    ext.add_peer(self.request).await
                }
                ConfChangeType::RemoveNode => ext.remove_peer(self.request).await,
            }
        })
    }

    fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>> {
        response.region_error.take()
    }
}

/// Waits at most `limit` for the response to a unary RPC.
pub(crate) async fn unary<T>(
    limit: Duration,
    rpc: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    let response = timeout(limit, rpc).await.map_err(|_| Failure::from_timeout(limit))?;
    response.map(Response::into_inner).map_err(|status| Failure::from_status(&status))
}

/// Sends a request to a region, and returns the response. The caller sets the timeout.
pub(crate) async fn exchange<R: Rpc>(
    stub: &Stub,
    request: &R,
    region: &Context,
) -> Result<R::Response, Failure> {
    let with_context = || {
        let mut request = request.clone();
        request.set_context(region.clone());
        request
    };
    // A batch is cheaper than a unary RPC, but a large request would delay the small requests behind it.
    if let Some(batches) = stub.batches()
        && let Some(request) = with_context().into_batch()
        && request.encoded_len() <= REQUEST_BYTES_MAX
    {
        match batches.send(request).await {
            Ok(response) => {
                let wrong_type = || Failure::NoResponse("a response of the wrong type".to_owned());
                return R::from_batch(response).ok_or_else(wrong_type);
            }
            Err(BatchError::Failed(failure)) => return Err(failure),
            // The store has not executed the request, so it is safe to send it again below.
            Err(BatchError::Unsupported) => {}
        }
    }
    // The semaphore is closed if the client has given this connection up.
    let is_gone = |_| Failure::Busy("the connection has failed".to_owned());
    let _slot = stub.unary_slots.acquire().await.map_err(is_gone)?;
    let response = with_context().send(stub).await;
    response.map(Response::into_inner).map_err(|status| Failure::from_status(&status))
}
