//! The part of etcd's API that TinySQL and TiKV's clients need: they read, write and delete a few small keys.
//!
//! One scheduler and several serve the same API with the same limits. Only the [`KeyStore`] differs. The etcd of several
//! also contains the schedulers' metadata. A client that reached it could make itself an administrator, and a client
//! that filled etcd would stop all schedulers. So clients are confined to one prefix:
//!
//! ```text
//! /pd/...      the metadata: no request of a client touches it
//! /tidb/...    the keys of clients, such as /tidb/store/gcworker/saved_safe_point
//! ```
//!
//! Revisions, transactions, watches and leases are not supported.
//!
//! The member list and the leader are never forwarded. Clients replace their endpoints by the addresses in the member
//! list, and would then connect to etcd directly.

mod forward;
mod local;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::cluster_server::{Cluster, ClusterServer};
use proto::etcdserverpb::kv_server::{Kv, KvServer};
use proto::etcdserverpb::maintenance_server::{Maintenance, MaintenanceServer};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, DefragmentRequest,
    DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse, Member, MemberAddRequest,
    MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
    StatusRequest, StatusResponse, TxnRequest, TxnResponse,
};
use server_common::limiter::Permit;
use tokio::sync::Mutex;
use tonic::{Code, Request, Response, Status};

pub use self::forward::Forwarder;
pub use self::local::Local;
use super::respond::RpcResult;
use crate::metadata::key_space::{CLIENT_PREFIX, CLIENT_PREFIX_END};
use crate::state::State;

/// The key that `etcdctl endpoint health` reads.
const HEALTH: &[u8] = b"health";

/// Maximum number of keys of all clients.
const KEYS_MAX: usize = 256;

/// Maximum size of a request, and so of a key with its value.
const REQUEST_BYTES_MAX: usize = 1 << 10;

/// Requests up to this size are decoded, so that they are rejected with etcd's error. It is etcd's own limit.
const DECODED_BYTES_MAX: usize = 2 << 20;

/// Maximum size of a response, for each key that it may contain.
const RESPONSE_BYTES_PER_KEY: usize = 2 * REQUEST_BYTES_MAX;

/// Why a request is rejected. Where etcd has the same error, the text is etcd's, because its clients match on it.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum EtcdError {
    #[error("etcdserver: request is too large")]
    TooLarge,
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    #[error("the scheduler serves only the etcd keys that begin with /tidb/")]
    OutsidePrefix,
    #[error(
        "the scheduler does not support etcd's revisions, sorting, transactions, watches and leases; \
         use an etcd of your own"
    )]
    Unsupported,
    #[error(
        "the schedulers maintain their etcd themselves; change its members with `tinykv-ctl members`"
    )]
    Unchangeable,
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Self {
        let code = match error {
            EtcdError::TooLarge => Code::InvalidArgument,
            EtcdError::NoSpace | EtcdError::TooManyRequests => Code::ResourceExhausted,
            EtcdError::OutsidePrefix => Code::PermissionDenied,
            EtcdError::Unsupported | EtcdError::Unchangeable => Code::Unimplemented,
        };
        Status::new(code, error.to_string())
    }
}

/// Where the keys are stored.
#[derive(Clone)]
pub enum KeyStore {
    /// The scheduler's own key space.
    Local(Local),
    /// The etcd of several schedulers.
    Forwarded(Forwarder),
}

/// Serves etcd's API.
#[derive(Clone)]
pub struct Etcd {
    state: Arc<State>,
    backend: KeyStore,
    /// Serializes writes, so that a put is not overtaken between its check of the limits and its write.
    writing: Arc<Mutex<()>>,
}

impl Etcd {
    /// Creates the services for a backend.
    pub fn new(state: Arc<State>, backend: KeyStore) -> Self {
        Etcd { state, backend, writing: Arc::default() }
    }

    /// Returns the service for keys.
    pub fn kv(&self) -> KvServer<Self> {
        KvServer::new(self.clone()).max_decoding_message_size(DECODED_BYTES_MAX)
    }

    /// Returns the service for members.
    pub fn members(&self) -> ClusterServer<Self> {
        ClusterServer::new(self.clone())
    }

    /// Returns the service for maintenance.
    pub fn maintenance(&self) -> MaintenanceServer<Self> {
        MaintenanceServer::new(self.clone())
    }

    #[expect(clippy::unnecessary_wraps, reason = "a response has it as an option")]
    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.state.cluster_id,
            member_id: self.state.membership.me().member_id,
            revision: local::REVISION,
            raft_term: 1,
        })
    }

    async fn read(&self, request: RangeRequest, keys: usize) -> RpcResult<RangeResponse> {
        match &self.backend {
            KeyStore::Local(local) => Ok(Response::new(local.range(&request, self.header()))),
            KeyStore::Forwarded(forwarder) => forwarder.client(keys).range(request).await,
        }
    }

    async fn count(&self, key: &[u8], range_end: &[u8]) -> Result<usize, Status> {
        let key = Bytes::copy_from_slice(key);
        let range_end = Bytes::copy_from_slice(range_end);
        let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let count = self.read(request, 1).await?.into_inner().count;
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    }
}

#[tonic::async_trait]
impl Kv for Etcd {
    async fn range(&self, request: Request<RangeRequest>) -> RpcResult<RangeResponse> {
        let range = request.get_ref();
        let is_health = range.key == HEALTH && range.range_end.is_empty();
        let keys = if is_health { 1 } else { check_range(&range.key, &range.range_end)? };
        require(is_plain_read(range), EtcdError::Unsupported)?;
        let (range, _permit) = admit(request, keys)?;
        self.read(range, keys).await
    }

    async fn put(&self, request: Request<PutRequest>) -> RpcResult<PutResponse> {
        let keys = check_range(&request.get_ref().key, b"")?;
        let (put, _permit) = admit(request, keys)?;
        require(put.lease == 0 && !put.ignore_lease && !put.ignore_value, EtcdError::Unsupported)?;
        let writing = Arc::clone(&self.writing).lock_owned().await;
        let fits = self.count(CLIENT_PREFIX, CLIENT_PREFIX_END).await? < KEYS_MAX
            || self.count(&put.key, b"").await? > 0;
        require(fits, EtcdError::NoSpace)?;
        match &self.backend {
            KeyStore::Local(local) => {
                local.put(put, self.header(), writing).await.map(Response::new)
            }
            KeyStore::Forwarded(forwarder) => {
                forwarder.check_quota().await?;
                forwarder.client(keys).put(put).await
            }
        }
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> RpcResult<DeleteRangeResponse> {
        let keys = check_range(&request.get_ref().key, &request.get_ref().range_end)?;
        let (delete, _permit) = admit(request, keys)?;
        let writing = Arc::clone(&self.writing).lock_owned().await;
        match &self.backend {
            KeyStore::Local(local) => {
                local.delete_range(delete, self.header(), writing).await.map(Response::new)
            }
            KeyStore::Forwarded(forwarder) => forwarder.client(keys).delete_range(delete).await,
        }
    }

    async fn txn(&self, _: Request<TxnRequest>) -> RpcResult<TxnResponse> {
        Err(EtcdError::Unsupported.into())
    }

    /// Only administrators have the permission for this request.
    async fn compact(&self, request: Request<CompactionRequest>) -> RpcResult<CompactionResponse> {
        let (compaction, _permit) = admit(request, 1)?;
        match &self.backend {
            KeyStore::Local(_) => Ok(Response::new(CompactionResponse { header: self.header() })),
            KeyStore::Forwarded(forwarder) => forwarder.client(1).compact(compaction).await,
        }
    }
}

fn require(condition: bool, otherwise: EtcdError) -> Result<(), Status> {
    if condition { Ok(()) } else { Err(otherwise.into()) }
}

/// Checks the size of a request, and reserves the memory for a response with `keys` keys.
fn admit<T: Message>(
    mut request: Request<T>,
    keys: usize,
) -> Result<(T, Option<Arc<Permit>>), Status> {
    require(request.get_ref().encoded_len() <= REQUEST_BYTES_MAX, EtcdError::TooLarge)?;
    let permit = request.extensions_mut().remove::<Arc<Permit>>();
    let fits =
        permit.as_ref().is_none_or(|permit| permit.acquire_bytes(keys * RESPONSE_BYTES_PER_KEY));
    require(fits, EtcdError::TooManyRequests)?;
    Ok((request.into_inner(), permit))
}

/// Checks that a range contains only keys of clients. Returns how many keys it contains at most.
fn check_range(key: &[u8], end: &[u8]) -> Result<usize, Status> {
    let ends_inside = end.is_empty() || end.starts_with(CLIENT_PREFIX) || end == CLIENT_PREFIX_END;
    require(key.starts_with(CLIENT_PREFIX) && ends_inside, EtcdError::OutsidePrefix)?;
    Ok(if end.is_empty() { 1 } else { KEYS_MAX })
}

/// Returns whether a request reads the current values in the order of their keys.
fn is_plain_read(request: &RangeRequest) -> bool {
    let revisions = [
        request.revision,
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    revisions == [0; 5]
        && request.sort_target() == SortTarget::Key
        && request.sort_order() != SortOrder::Descend
}

#[tonic::async_trait]
impl Maintenance for Etcd {
    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<StatusResponse> {
        let mut status = match &self.backend {
            KeyStore::Local(_) => Local::status(self.header()),
            KeyStore::Forwarded(forwarder) => forwarder.status().await?.into_inner(),
        };
        status.leader = self
            .state
            .membership
            .leader(self.state.clock.now())
            .map_or(0, |leader| leader.member_id);
        if let Some(header) = &mut status.header {
            header.member_id = self.state.membership.me().member_id;
        }
        Ok(Response::new(status))
    }

    async fn alarm(&self, _: Request<AlarmRequest>) -> RpcResult<AlarmResponse> {
        unchangeable()
    }

    async fn defragment(&self, _: Request<DefragmentRequest>) -> RpcResult<DefragmentResponse> {
        unchangeable()
    }
}

fn unchangeable<T>() -> RpcResult<T> {
    Err(EtcdError::Unchangeable.into())
}

#[tonic::async_trait]
impl Cluster for Etcd {
    async fn member_list(&self, _: Request<MemberListRequest>) -> RpcResult<MemberListResponse> {
        let member = |member: proto::schedulerpb::Member| Member {
            id: member.member_id,
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
            is_learner: false,
        };
        let members = self.state.membership.members().into_iter().map(member).collect();
        Ok(Response::new(MemberListResponse { header: self.header(), members }))
    }

    async fn member_add(&self, _: Request<MemberAddRequest>) -> RpcResult<MemberAddResponse> {
        unchangeable()
    }

    async fn member_remove(
        &self,
        _: Request<MemberRemoveRequest>,
    ) -> RpcResult<MemberRemoveResponse> {
        unchangeable()
    }

    async fn member_update(
        &self,
        _: Request<MemberUpdateRequest>,
    ) -> RpcResult<MemberUpdateResponse> {
        unchangeable()
    }

    async fn member_promote(
        &self,
        _: Request<MemberPromoteRequest>,
    ) -> RpcResult<MemberPromoteResponse> {
        unchangeable()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_must_stay_within_the_client_prefix() {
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
