//! The backend of several schedulers: requests are forwarded to their etcd.
//!
//! Before each put, the scheduler asks etcd how much space is in use. So the quota includes old versions, and applies
//! across all schedulers and their restarts. The latest puts may exceed it, because etcd has not counted them yet.

use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{StatusRequest, StatusResponse};
use tonic::Status;

use super::{EtcdError, RESPONSE_BYTES_PER_KEY, require};
use crate::metadata::replicated::endpoints::Endpoints;
use crate::service::respond::RpcResult;

/// Forwards requests to the schedulers' etcd.
#[derive(Clone)]
pub struct Forwarder {
    endpoints: Endpoints,
    quota: usize,
}

impl Forwarder {
    /// Creates a forwarder that rejects puts while etcd uses more than `quota` bytes.
    pub fn new(endpoints: Endpoints, quota: usize) -> Self {
        Forwarder { endpoints, quota }
    }

    /// Returns a client that reads no response larger than `keys` keys may be.
    pub(super) fn client(&self, keys: usize) -> KvClient<Endpoints> {
        KvClient::new(self.endpoints.clone())
            .max_decoding_message_size(keys * RESPONSE_BYTES_PER_KEY)
    }

    pub(super) async fn check_quota(&self) -> Result<(), Status> {
        let used = self.status().await?.into_inner().db_size_in_use;
        require(usize::try_from(used).is_ok_and(|used| used <= self.quota), EtcdError::NoSpace)
    }

    pub(super) async fn status(&self) -> RpcResult<StatusResponse> {
        MaintenanceClient::new(self.endpoints.clone()).status(StatusRequest {}).await
    }
}
