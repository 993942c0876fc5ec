//! The connection to etcd, over gRPC.

use std::future::Future;
use std::time::Duration;

use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseRevokeRequest, TxnRequest, TxnResponse,
};
use tokio::runtime::Handle;
use tonic::Response;
use tonic::codegen::tokio_stream::once;

use super::{Etcd, RpcResult};
use crate::metadata::replicated::endpoints::Endpoints;

/// An etcd that is reached over the network.
#[derive(Clone)]
pub struct GrpcEtcd {
    endpoints: Endpoints,
    runtime: Handle,
}

impl GrpcEtcd {
    /// Creates a client. All requests run on this runtime, also those that block a thread outside of it.
    pub fn new(endpoints: Endpoints, runtime: Handle) -> Self {
        GrpcEtcd { endpoints, runtime }
    }

    fn leases(&self) -> LeaseClient<Endpoints> {
        LeaseClient::new(self.endpoints.clone())
    }
}

impl Etcd for GrpcEtcd {
    async fn txn(&self, request: TxnRequest) -> RpcResult<TxnResponse> {
        let kv = KvClient::new(self.endpoints.clone());
        kv.max_decoding_message_size(usize::MAX).txn(request).await.map(Response::into_inner)
    }

    async fn grant(&self, request: LeaseGrantRequest) -> RpcResult<LeaseGrantResponse> {
        self.leases().lease_grant(request).await.map(Response::into_inner)
    }

    async fn renew(&self, request: LeaseKeepAliveRequest) -> RpcResult<LeaseKeepAliveResponse> {
        let responses = self.leases().lease_keep_alive(once(request)).await?;
        // A stream that ends without a response counts as an expired lease.
        Ok(responses.into_inner().message().await?.unwrap_or_default())
    }

    async fn revoke(&self, request: LeaseRevokeRequest) -> RpcResult<()> {
        self.leases().lease_revoke(request).await.map(drop)
    }

    fn switch_member(&self) {
        self.endpoints.switch_member();
    }

    async fn pause(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    fn wait<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(call)
    }
}
