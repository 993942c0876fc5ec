//! The services of etcd's API, on the scheduler's own key space or on an external etcd.
//!
//! The scheduler always answers the member list and the leader itself. Clients replace their endpoints by the
//! addresses in the member list. If the scheduler forwarded this call, clients would connect to the external
//! etcd directly.

use std::sync::Arc;

use proto::etcdserverpb::cluster_server::{Cluster, ClusterServer};
use proto::etcdserverpb::kv_server::{Kv, KvServer};
use proto::etcdserverpb::lease_server::{Lease, LeaseServer};
use proto::etcdserverpb::maintenance_server::{Maintenance, MaintenanceServer};
use proto::etcdserverpb::watch_server::{Watch, WatchServer};
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, Member, MemberAddRequest, MemberAddResponse,
    MemberListRequest, MemberListResponse, MemberPromoteRequest, MemberPromoteResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, StatusRequest,
    StatusResponse, TxnRequest, TxnResponse, WatchRequest,
};
use server_common::limiter::Permit;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};
use util::reply::Reply;
use util::worker::Tasks;

use super::forward::Forwarder;
use super::respond::{RpcResult, meta_status};
use super::{RESPONSE_QUEUE, ResponseStream, ask, watches};
use crate::meta::worker::Task;
use crate::meta::{MetaError, Outcome};
use crate::state::State;

/// Maximum size of a request: etcd's limit and its overhead.
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Where the keys are stored.
#[derive(Clone)]
pub enum Backend {
    /// The scheduler's own key space.
    Own(Tasks<Task>),
    /// An external etcd.
    External(Forwarder),
}

/// Handles the calls of etcd's API.
#[derive(Clone)]
pub struct Etcd {
    state: Arc<State>,
    backend: Backend,
}

impl Etcd {
    /// Creates the services for a backend.
    pub fn new(state: Arc<State>, backend: Backend) -> Self {
        Etcd { state, backend }
    }

    /// Returns the service for keys.
    pub fn kv(&self) -> KvServer<Self> {
        KvServer::new(self.clone()).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    /// Returns the service for watches.
    pub fn watches(&self) -> WatchServer<Self> {
        WatchServer::new(self.clone()).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    /// Returns the service for leases.
    pub fn leases(&self) -> LeaseServer<Self> {
        LeaseServer::new(self.clone())
    }

    /// Returns the service for members.
    pub fn members(&self) -> ClusterServer<Self> {
        ClusterServer::new(self.clone())
    }

    /// Returns the service for maintenance.
    pub fn maintenance(&self) -> MaintenanceServer<Self> {
        MaintenanceServer::new(self.clone())
    }

    /// Returns the own key space, for a call that is not forwarded to an external etcd.
    fn own(&self) -> Result<&Tasks<Task>, Status> {
        match &self.backend {
            Backend::Own(tasks) => Ok(tasks),
            Backend::External(_) => Err(meta_status(&MetaError::NotForwarded)),
        }
    }

    #[expect(clippy::unnecessary_wraps, reason = "a response has it as an option")]
    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.state.cluster_id,
            member_id: self.state.membership.me().member_id,
            revision: 0,
            raft_term: 1,
        })
    }
}

async fn execute<T>(
    tasks: &Tasks<Task>,
    permit: Option<Arc<Permit>>,
    task: impl FnOnce(Reply<Outcome<T>>) -> Task,
) -> RpcResult<T> {
    let limited = |reply| match permit {
        Some(permit) => Task::Limited { permit, task: Box::new(task(reply)) },
        None => task(reply),
    };
    let outcome = ask(tasks, limited).await.unwrap_or(Outcome(Err(MetaError::TooManyRequests)));
    outcome.0.map(Response::new).map_err(|error| meta_status(&error))
}

/// Implements the calls with one request and one response. Each call names its task for the own key space, and after
/// `or` the function that forwards it to an external etcd.
macro_rules! arms {
    ($service:ident {
        $($name:ident($request:ident) -> $response:ident: $task:ident $(or $forward:ident)?;)+
    } $($more:item)*) => {
        #[tonic::async_trait]
        impl $service for Etcd {
            $(
                async fn $name(&self, mut request: Request<$request>) -> RpcResult<$response> {
                    let permit = request.extensions_mut().remove::<Arc<Permit>>();
                    let request = request.into_inner();
                    $(if let Backend::External(forwarder) = &self.backend {
                        return forwarder.$forward(request, permit.as_deref()).await;
                    })?
                    let tasks = self.own()?;
                    execute(tasks, permit, |reply| Task::$task(request, reply)).await
                }
            )+
            $($more)*
        }
    };
}

arms! { Kv {
    range(RangeRequest) -> RangeResponse: Range or range;
    put(PutRequest) -> PutResponse: Put or put;
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse: DeleteRange or delete_range;
    txn(TxnRequest) -> TxnResponse: Txn;
    compact(CompactionRequest) -> CompactionResponse: Compact or compact;
} }

arms! { Lease {
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse: LeaseGrant;
    lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse: LeaseRevoke;
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse: LeaseTimeToLive;
}
    type LeaseKeepAliveStream = ResponseStream<LeaseKeepAliveResponse>;

    async fn lease_leases(
        &self,
        mut request: Request<LeaseLeasesRequest>,
    ) -> RpcResult<LeaseLeasesResponse> {
        execute(self.own()?, request.extensions_mut().remove(), Task::LeaseLeases).await
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> RpcResult<Self::LeaseKeepAliveStream> {
        let (sender, receiver) = mpsc::channel(RESPONSE_QUEUE);
        tokio::spawn(keep_alive(self.own()?.clone(), request.into_inner(), sender));
        Ok(Response::new(ResponseStream::new(receiver)))
    }
}

async fn keep_alive(
    tasks: Tasks<Task>,
    mut requests: Streaming<LeaseKeepAliveRequest>,
    responses: mpsc::Sender<Result<LeaseKeepAliveResponse, Status>>,
) {
    while let Ok(Some(request)) = requests.message().await {
        let renewed = execute(&tasks, None, |reply| Task::LeaseKeepAlive(request, reply)).await;
        if responses.send(renewed.map(Response::into_inner)).await.is_err() {
            return;
        }
    }
}

#[tonic::async_trait]
impl Watch for Etcd {
    type WatchStream = watches::Waiting;

    async fn watch(
        &self,
        mut request: Request<Streaming<WatchRequest>>,
    ) -> RpcResult<Self::WatchStream> {
        let tasks = self.own()?.clone();
        let permit = request.extensions_mut().remove::<Arc<Permit>>();
        let (responses, waiting) = watches::channel(permit.as_deref());
        tokio::spawn(watches::serve(tasks, request.into_inner(), responses));
        Ok(Response::new(waiting))
    }
}

#[tonic::async_trait]
impl Maintenance for Etcd {
    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<StatusResponse> {
        let mut response = match &self.backend {
            Backend::Own(tasks) => execute(tasks, None, Task::Status).await?,
            Backend::External(forwarder) => forwarder.status().await?,
        };
        let status = response.get_mut();
        status.leader = self.state.membership.leader().map_or(0, |leader| leader.member_id);
        if let Some(header) = &mut status.header {
            header.member_id = self.state.membership.me().member_id;
        }
        Ok(response)
    }
}

fn unchangeable<T>() -> RpcResult<T> {
    Err(meta_status(&MetaError::Unchangeable))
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
