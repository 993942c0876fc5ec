//! Several schedulers share an etcd cluster. It stores their metadata, and a record decides which scheduler is
//! the leader. Either each scheduler supervises one member, or the operator runs an external etcd. Only the endpoints differ.
//!
//! ```text
//! /pd/cluster_id                     the cluster id, written once
//! /pd/<id>/term                      the leader, its lease, and a checksum of the metadata
//! /pd/<id>/timestamp, alloc_id, raft, raft/s/..., gc/safe_point      the metadata
//! /pd/<id>/members/<name>            a running scheduler; attached to a lease of etcd
//! /pd/<id>/unreachable/<name>        its fitness, and which servers it reaches; attached to the same lease
//! ```
//!
//! The leader's lease is not one of etcd. That would be renewed in memory, so a leader with a hung disk would keep it.
//! And etcd restarts its leases after its own elections, which delays a failover. Here, *only a write renews the lease*.
//!
//! # Why two schedulers never issue timestamps at the same time
//!
//! 1. Each write is a compare-and-swap of `term`, and so is an election. So a deposed leader cannot write, a delayed
//!    write cannot revert a later one, and a new leader has read all records.
//! 2. A follower campaigns only when it has seen the same `term` for the lease that this record names. The leader
//!    counts that lease from *before* it sent the write. So its count ends first, if the clocks run at the same pace.
//! 3. A scheduler checks its lease after it has computed a response (see [`member`](crate::state::member)).
//!
//! # Structure
//!
//! All requests go through the trait [`Etcd`]. The process implements it with gRPC ([`grpc`]). The tests implement
//! it with a simulation that loses requests and responses, expires leases, and serves several schedulers concurrently.

pub mod access;
mod agreement;
pub(crate) mod bootstrap;
pub mod candidate;
pub mod endpoints;
pub mod grpc;
pub(crate) mod maintenance;
pub mod members;
pub mod metadata;
mod platform;
mod registration;
mod snapshot;
mod succession;
pub(crate) mod supervisor;

use std::future::Future;
use std::time::Duration;

use bytes::{Buf, Bytes};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use proto::mvccpb::KeyValue;
use slog::{Logger, info};
use tonic::Status;

use crate::error::NodeError;

pub use candidate::Candidate;
pub use grpc::GrpcEtcd;
pub use metadata::EtcdMetadataStore;

/// Pause between two attempts to reach etcd at the start.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The response of etcd. After an error, the caller does not know whether etcd has executed the request.
pub type RpcResult<T> = Result<T, Status>;

/// An etcd cluster, and a timer.
pub trait Etcd: Clone + Send + Sync + 'static {
    /// Executes a transaction.
    fn txn(&self, request: TxnRequest) -> impl Future<Output = RpcResult<TxnResponse>> + Send;

    /// Grants a lease.
    fn grant(
        &self,
        request: LeaseGrantRequest,
    ) -> impl Future<Output = RpcResult<LeaseGrantResponse>> + Send;

    /// Renews a lease. The response for an expired lease has the time to live 0.
    fn renew(
        &self,
        request: LeaseKeepAliveRequest,
    ) -> impl Future<Output = RpcResult<LeaseKeepAliveResponse>> + Send;

    /// Revokes a lease, and deletes its keys.
    fn revoke(&self, request: LeaseRevokeRequest) -> impl Future<Output = RpcResult<()>> + Send;

    /// Sends further requests to another member, if the client has several.
    fn switch_member(&self);

    /// Waits for this time.
    fn pause(&self, time: Duration) -> impl Future<Output = ()> + Send;

    /// Blocks the current thread until the future is complete.
    fn wait<T>(&self, call: impl Future<Output = T>) -> T;
}

/// The key with the cluster id.
const CLUSTER_ID: &str = "/pd/cluster_id";

/// The prefixes of the keys of running schedulers.
const MEMBERS: &str = "members/";
const REPORTS: &str = "unreachable/";

/// A client for the keys of one cluster.
#[derive(Clone)]
pub struct EtcdClient<E> {
    etcd: E,
    root: String,
}

fn key(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn created_at(name: &str, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key(name),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        range_end: Bytes::new(),
    }
}

fn put(name: &str, value: Bytes, lease: i64) -> RequestOp {
    let put = PutRequest { key: key(name), value, lease, ..PutRequest::default() };
    RequestOp { request: Some(Request::RequestPut(put)) }
}

fn get(name: &str) -> RequestOp {
    let range = RangeRequest { key: key(name), ..RangeRequest::default() };
    RequestOp { request: Some(Request::RequestRange(range)) }
}

/// Returns the operation that reads all keys with a prefix, which must end in a slash.
fn get_prefix(prefix: &str) -> RequestOp {
    let range_end = key(&format!("{}0", prefix.trim_end_matches('/'))); // '0' follows '/'
    let range = RangeRequest { key: key(prefix), range_end, ..RangeRequest::default() };
    RequestOp { request: Some(Request::RequestRange(range)) }
}

/// Returns the pairs that the first operation of a transaction has read.
fn first_range(response: &TxnResponse) -> &[KeyValue] {
    let first = response.responses.first().and_then(|first| first.response.as_ref());
    if let Some(Response::ResponseRange(range)) = first { &range.kvs } else { &[] }
}

impl<E: Etcd> EtcdClient<E> {
    /// Creates a client for the keys of this cluster.
    pub fn new(etcd: E, cluster: u64) -> Self {
        EtcdClient { etcd, root: format!("/pd/{cluster}/") }
    }

    /// Reads the cluster id, or writes the offered id if there is none. Repeats that until etcd responds,
    /// because most of its members may start later than the scheduler.
    pub async fn open(etcd: E, offered: u64, logger: &Logger) -> Result<(Self, u64), NodeError> {
        let request = TxnRequest {
            compare: vec![created_at(CLUSTER_ID, 0)],
            success: vec![put(CLUSTER_ID, Bytes::copy_from_slice(&offered.to_be_bytes()), 0)],
            failure: vec![get(CLUSTER_ID)],
        };
        let response = loop {
            match etcd.txn(request.clone()).await {
                Ok(response) => break response,
                Err(error) => {
                    info!(logger, "waiting for a majority of etcd"; "error" => error.message());
                    etcd.pause(RETRY_INTERVAL).await;
                }
            }
        };
        let known = || (&first_range(&response).first()?.value[..]).try_get_u64().ok();
        let id = if response.succeeded { Some(offered) } else { known() };
        let id = id.ok_or_else(|| NodeError::Etcd(format!("{CLUSTER_ID} is not a valid id")))?;
        Ok((EtcdClient::new(etcd, id), id))
    }

    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.root)
    }

    /// Executes operations in one transaction without conditions.
    async fn execute(&self, success: Vec<RequestOp>) -> RpcResult<TxnResponse> {
        self.etcd.txn(TxnRequest { success, ..TxnRequest::default() }).await
    }
}
