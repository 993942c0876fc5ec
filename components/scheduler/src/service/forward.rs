//! The calls of clients that the scheduler forwards to an external etcd.
//!
//! This etcd also holds the records of the schedulers. A client that reaches the records can make itself an
//! administrator, and a client that fills etcd stops all schedulers. So clients get only what TinySQL and the clients of
//! TiKV need: they read, write and delete a few small keys.
//!
//! ```text
//! /pd/...      the records: no request of a client touches them
//! /tidb/...    the keys of clients, such as /tidb/store/gcworker/saved_safe_point
//! ```
//!
//! Before each put, the scheduler asks etcd how much is in use. So the quota includes old versions, and holds over all
//! schedulers and their restarts. The puts of the last moment may exceed it, because etcd has not counted them yet.
//!
//! Transactions, watches and leases are left out: the scheduler could not limit what they cost in etcd.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, StatusRequest, StatusResponse,
};
use server_common::limiter::Permit;
use tokio::sync::Mutex;
use tonic::Status;

use super::respond::{RpcResult, meta_status};
use crate::endpoints::Endpoints;
use crate::meta::MetaError;

/// The prefix of the keys of clients, and the first key after them.
const PREFIX: &[u8] = b"/tidb/";
const PREFIX_END: &[u8] = b"/tidb0";

/// The key that `etcdctl endpoint health` reads.
const HEALTH: &[u8] = b"health";

/// Maximum number of keys of all clients.
const KEYS_MAX: usize = 256;

/// Maximum size of a request, and so of a key with its value.
const REQUEST_BYTES_MAX: usize = 1 << 10;

/// Maximum size of a response, for each key that it may contain.
const RESPONSE_BYTES_PER_KEY: usize = 2 * REQUEST_BYTES_MAX;

/// Forwards calls to an external etcd.
#[derive(Clone)]
pub struct Forwarder {
    endpoints: Endpoints,
    quota: usize,
    /// Held from the check of the quota until the end of the put.
    writing: Arc<Mutex<()>>,
}

impl Forwarder {
    /// Creates a forwarder that rejects puts while etcd uses more than `quota` bytes.
    pub fn new(endpoints: Endpoints, quota: usize) -> Self {
        Forwarder { endpoints, quota, writing: Arc::default() }
    }

    pub(super) async fn range(
        &self,
        request: RangeRequest,
        permit: Option<&Permit>,
    ) -> RpcResult<RangeResponse> {
        let is_health = request.key == HEALTH && request.range_end.is_empty();
        let keys = if is_health { 1 } else { check_range(&request.key, &request.range_end)? };
        self.admit(&request, keys, permit)?.range(request).await
    }

    pub(super) async fn put(
        &self,
        request: PutRequest,
        permit: Option<&Permit>,
    ) -> RpcResult<PutResponse> {
        let keys = check_range(&request.key, b"")?;
        // All leases belong to the schedulers.
        require(request.lease == 0, &MetaError::NotForwarded)?;
        let mut client = self.admit(&request, keys, permit)?;
        let _writing = self.writing.lock().await;
        let used = self.status().await?.into_inner().db_size_in_use;
        require(usize::try_from(used).is_ok_and(|used| used <= self.quota), &MetaError::NoSpace)?;
        let fits = self.count(PREFIX, PREFIX_END).await? < KEYS_MAX
            || self.count(&request.key, b"").await? > 0;
        require(fits, &MetaError::NoSpace)?;
        client.put(request).await
    }

    pub(super) async fn delete_range(
        &self,
        request: DeleteRangeRequest,
        permit: Option<&Permit>,
    ) -> RpcResult<DeleteRangeResponse> {
        let keys = check_range(&request.key, &request.range_end)?;
        self.admit(&request, keys, permit)?.delete_range(request).await
    }

    /// Only administrators have the permission for this call.
    pub(super) async fn compact(
        &self,
        request: CompactionRequest,
        permit: Option<&Permit>,
    ) -> RpcResult<CompactionResponse> {
        self.admit(&request, 1, permit)?.compact(request).await
    }

    pub(super) async fn status(&self) -> RpcResult<StatusResponse> {
        MaintenanceClient::new(self.endpoints.clone()).status(StatusRequest {}).await
    }

    /// Acquires the memory for a response with so many keys, and returns a client that reads no larger response.
    fn admit(
        &self,
        request: &impl Message,
        keys: usize,
        permit: Option<&Permit>,
    ) -> Result<KvClient, Status> {
        require(request.encoded_len() <= REQUEST_BYTES_MAX, &MetaError::TooLarge)?;
        let bytes = keys * RESPONSE_BYTES_PER_KEY;
        let fits = permit.is_none_or(|permit| permit.acquire_bytes(bytes));
        require(fits, &MetaError::TooManyRequests)?;
        Ok(KvClient::new(self.endpoints.clone()).max_decoding_message_size(bytes))
    }

    async fn count(&self, key: &[u8], range_end: &[u8]) -> Result<usize, Status> {
        let [key, range_end] = [key, range_end].map(Bytes::copy_from_slice);
        let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let response = KvClient::new(self.endpoints.clone()).range(request).await?;
        Ok(usize::try_from(response.into_inner().count).unwrap_or(usize::MAX))
    }
}

fn require(holds: bool, otherwise: &MetaError) -> Result<(), Status> {
    if holds { Ok(()) } else { Err(meta_status(otherwise)) }
}

/// Checks that a range contains only keys of clients. Returns how many keys it contains at most.
fn check_range(key: &[u8], end: &[u8]) -> Result<usize, Status> {
    let ends_inside = end.is_empty() || end.starts_with(PREFIX) || end == PREFIX_END;
    require(key.starts_with(PREFIX) && ends_inside, &MetaError::OutsidePrefix)?;
    Ok(if end.is_empty() { 1 } else { KEYS_MAX })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_range_leaves_the_keys_of_clients() {
        let cases = [
            ("/tidb/a", "", Some(1)),
            ("/tidb/a", "/tidb/b", Some(KEYS_MAX)),
            ("/tidb/", "/tidb0", Some(KEYS_MAX)),
            ("/tidb/", "/tidb00", None),
            ("/tidb/", "\0", None),
            ("/tidb", "", None),
            ("/pd/7/leader", "", None),
            ("/a", "/tidb/b", None),
            ("\0", "\0", None),
            ("", "", None),
        ];
        for (key, end, keys) in cases {
            assert_eq!(check_range(key.as_bytes(), end.as_bytes()).ok(), keys, "{key} to {end}");
        }
    }
}
