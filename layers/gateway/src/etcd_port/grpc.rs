//! The gRPC services. Each handler passes its request to the layer.

use std::sync::Arc;
use std::time::Duration;

use etcd_layer::{Layer, REQUEST_BYTES_MAX};
use futures_util::FutureExt as _;
use futures_util::future::OptionFuture;
use futures_util::stream::{BoxStream, StreamExt as _, TryStreamExt as _, select};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::auth_server::{Auth, AuthServer};
use proto::etcdserverpb::cluster_server::{Cluster, ClusterServer};
use proto::etcdserverpb::kv_server::{Kv, KvServer};
use proto::etcdserverpb::lease_server::{Lease, LeaseServer};
use proto::etcdserverpb::maintenance_server::{Maintenance, MaintenanceServer};
use proto::etcdserverpb::watch_server::{Watch, WatchServer};
use proto::v3electionpb::election_server::{Election, ElectionServer};
use proto::v3lockpb::lock_server::{Lock, LockServer};
use proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use security::{Class, Peer};
use server_common::limiter::{Limiter, Permit, RpcLimits, unbuffered};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};
use util::metrics::{Counter, Labelled, Latency, Registry, Unit};
use util::shutdown::Stopping;

use super::read_ahead::read_ahead;
use super::rpcs::{KEEP_ALIVE, LONG, NO_DEFRAGMENT, NO_MEMBERS};
use super::status::{of_candidate, of_error, stalled, timed_out, too_many_requests, too_much};
use super::{VERSION, member_id};
use crate::heartbeat::Peers;
use crate::memory::{lasting_budget, request_budget};
use crate::tokens::{Credential, Tokens};

/// The transport accepts a little more than the layer, which has etcd's error for it.
const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + (512 << 10);

/// Maximum size of a message in a stream of requests. The stream keeps a buffer of that size.
const STREAMED_BYTES_MAX: usize = 20 << 10;

/// The number of concurrent renewals of a stream. A client sends those of all its leases on one.
const RENEWALS_MAX: usize = 128;

/// The memory of a renewal in progress, with its request to a store.
const RENEWAL_BYTES: usize = 8 << 10;

/// A slower renewal ends its stream, so that the client tries another gateway in time.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of concurrent sign-ins, and their memory.
const LOGINS_MAX: usize = 1024;
const LOGIN_BYTES_MAX: usize = 16 << 20;

/// The size of the database in a status. A gateway has no data of its own, but `etcdctl` divides by this number.
const NOMINAL_SIZE: i64 = 1;

const LIMITS: RpcLimits = RpcLimits {
    streams: &LONG,
    vital: &[KEEP_ALIVE],
    too_many_streams: too_many_requests,
    too_many_rpcs: too_many_requests,
    too_much,
    stalled,
};

type Reply<T> = Result<Response<T>, Status>;
type Responses<T> = BoxStream<'static, Result<T, Status>>;

/// The state of the handlers.
#[derive(Clone)]
pub(super) struct Service {
    tokens: Tokens,
    urls: Vec<String>,
    peers: Arc<Peers>,
    stopping: Stopping,
    durations: Labelled<Latency>,
    failures: Labelled<Counter>,
}

impl Service {
    pub(super) fn new(
        tokens: Tokens,
        urls: Vec<String>,
        peers: Arc<Peers>,
        stopping: Stopping,
        registry: &Registry,
    ) -> Self {
        let durations = registry.latency_by("etcd_request", "Duration of etcd's requests", "rpc");
        let failures = registry.family("etcd_failures", Unit::Count, "Requests that failed", "rpc");
        Service { tokens, urls, peers, stopping, durations, failures }
    }

    /// Returns all services, with their limits.
    pub(super) fn routes(self, limiter: &Arc<Limiter>) -> Routes {
        let it = Arc::new(self);
        let it = || Arc::clone(&it);
        let kv = KvServer::from_arc(it()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let watch = WatchServer::from_arc(it()).max_decoding_message_size(STREAMED_BYTES_MAX);
        let lease = LeaseServer::from_arc(it()).max_decoding_message_size(STREAMED_BYTES_MAX);
        Routes::default()
            .add_service(LIMITS.apply(kv, limiter))
            .add_service(LIMITS.apply(watch, limiter))
            .add_service(LIMITS.apply(lease, limiter))
            .add_service(LIMITS.apply(LockServer::from_arc(it()), limiter))
            .add_service(LIMITS.apply(ElectionServer::from_arc(it()), limiter))
            .add_service(LIMITS.apply(ClusterServer::from_arc(it()), limiter))
            .add_service(LIMITS.apply(MaintenanceServer::from_arc(it()), limiter))
            // Anybody may call it, so it takes nothing from the limits of the applications.
            .add_service(
                LIMITS
                    .apply(AuthServer::from_arc(it()), &Limiter::new(LOGINS_MAX, LOGIN_BYTES_MAX)),
            )
            .prepare()
    }

    async fn respond<T>(
        &self,
        rpc: &'static str,
        work: impl Future<Output = etcd_layer::Result<T>>,
    ) -> Reply<T> {
        let start = Instant::now();
        let result = work.await;
        self.durations.of(rpc).observe(start.elapsed());
        if result.is_err() {
            self.failures.of(rpc).inc();
        }
        result.map(Response::new).map_err(of_error)
    }

    /// Executes a request that ends soon, within a budget of its own.
    async fn execute<Q, T, F: Future<Output = etcd_layer::Result<T>>>(
        &self,
        rpc: &'static str,
        request: Request<Q>,
        work: impl FnOnce(Layer, Q) -> F,
    ) -> Reply<T> {
        let layer = layer(&request).with_budget(request_budget(permit(&request)));
        self.respond(rpc, work(layer, request.into_inner())).await
    }

    /// Waits for a lock or a leadership. If the gateway stops or the token ends before, the candidate withdraws.
    async fn await_turn<T>(
        &self,
        rpc: &'static str,
        token: Option<Credential>,
        work: impl Future<Output = etcd_layer::Result<T>>,
    ) -> Reply<T> {
        // If the token is invalid, a certificate has permitted the request.
        let token = token.filter(|token| self.tokens.owner_of(token).is_some());
        tokio::select! {
            biased;
            () = self.tokens.ended(token) => Err(Status::unauthenticated("etcdserver: invalid auth token")),
            reply = self.respond(rpc, work) => reply.map_err(of_candidate),
            () = self.stopping.asked() => Err(Status::unavailable("etcdserver: server stopped")),
        }
    }
}

fn permit<T>(request: &Request<T>) -> Arc<Permit> {
    Arc::clone(request.extensions().get().expect("each service has limits"))
}

/// Returns the layer of the application that has sent a request. It has no budget, because streams bound their own memory.
fn layer<T>(request: &Request<T>) -> Layer {
    request.extensions().get().cloned().expect("each request is identified")
}

/// Returns the layer for a candidate, which waits for a lock or a leadership.
fn layer_for_candidate<T>(request: &Request<T>) -> Layer {
    layer(request).with_budget(lasting_budget(permit(request)))
}

#[tonic::async_trait]
impl Kv for Service {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Reply<pb::RangeResponse> {
        let permit = permit(&request);
        let is_scan = !request.get_ref().range_end.is_empty();
        let _scan = if is_scan { permit.begin_scan().await } else { None };
        self.execute("Range", request, async |layer, it| layer.range(it).await).await
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Reply<pb::PutResponse> {
        self.execute("Put", request, async |layer, it| layer.put(it).await).await
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Reply<pb::DeleteRangeResponse> {
        self.execute("DeleteRange", request, async |layer, it| layer.delete_range(it).await).await
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Reply<pb::TxnResponse> {
        self.execute("Txn", request, async |layer, it| layer.txn(it).await).await
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Reply<pb::CompactionResponse> {
        self.execute("Compact", request, async |layer, it| layer.compact(it).await).await
    }
}

#[tonic::async_trait]
impl Watch for Service {
    type WatchStream = Responses<pb::WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Reply<Self::WatchStream> {
        let permit = permit(&request);
        let layer = layer(&request);
        let (requests, failure) = read_ahead(request.into_inner(), &permit);
        let memory = permit.response_quota();
        let responses =
            layer.watch(requests, move || permit.acquire_stream(), memory).map_err(of_error);
        Ok(unbuffered(select(responses, failure).boxed()))
    }
}

#[tonic::async_trait]
impl Lease for Service {
    type LeaseKeepAliveStream = Responses<pb::LeaseKeepAliveResponse>;

    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Reply<pb::LeaseGrantResponse> {
        self.execute("LeaseGrant", request, async |layer, it| layer.lease_grant(it).await).await
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Reply<pb::LeaseRevokeResponse> {
        self.execute("LeaseRevoke", request, async |layer, it| layer.lease_revoke(it).await).await
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Reply<Self::LeaseKeepAliveStream> {
        let shared = Arc::new((self.clone(), layer(&request)));
        let permit = permit(&request);
        let (requests, failure) = read_ahead(request.into_inner(), &permit);
        let turns = Arc::new(Mutex::new(()));
        // Without memory, the renewals of a stream still get through, but one at a time.
        let admit = move |request| {
            let memory = permit.for_memory();
            let turn =
                (!memory.acquire_bytes(RENEWAL_BYTES)).then(|| Arc::clone(&turns).lock_owned());
            OptionFuture::from(turn).map(move |turn| (request, (memory, turn)))
        };
        let renew = move |(request, admission)| {
            let shared = Arc::clone(&shared);
            async move {
                let _admission = admission;
                let (service, layer) = &*shared;
                let renewal = layer.lease_keep_alive(request);
                let response = timeout(RENEWAL_TIMEOUT, service.respond("LeaseKeepAlive", renewal));
                Ok(response.await.map_err(|_| timed_out())??.into_inner())
            }
        };
        let responses = requests.then(admit).map(renew).buffer_unordered(RENEWALS_MAX);
        Ok(Response::new(select(responses, failure).boxed()))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Reply<pb::LeaseTimeToLiveResponse> {
        self.execute("LeaseTimeToLive", request, async |layer, it| {
            layer.lease_time_to_live(it).await
        })
        .await
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Reply<pb::LeaseLeasesResponse> {
        self.execute("LeaseLeases", request, async |layer, _| layer.lease_leases().await).await
    }
}

#[tonic::async_trait]
impl Lock for Service {
    async fn lock(&self, request: Request<lock::LockRequest>) -> Reply<lock::LockResponse> {
        let token = Credential::read(request.metadata().as_ref());
        let layer = layer_for_candidate(&request);
        self.await_turn("Lock", token, layer.lock(request.into_inner())).await
    }

    async fn unlock(&self, request: Request<lock::UnlockRequest>) -> Reply<lock::UnlockResponse> {
        self.execute("Unlock", request, async |layer, it| layer.unlock(it).await).await
    }
}

#[tonic::async_trait]
impl Election for Service {
    type ObserveStream = Responses<election::LeaderResponse>;

    async fn campaign(
        &self,
        request: Request<election::CampaignRequest>,
    ) -> Reply<election::CampaignResponse> {
        let token = Credential::read(request.metadata().as_ref());
        let layer = layer_for_candidate(&request);
        self.await_turn("Campaign", token, layer.campaign(request.into_inner())).await
    }

    async fn proclaim(
        &self,
        request: Request<election::ProclaimRequest>,
    ) -> Reply<election::ProclaimResponse> {
        self.execute("Proclaim", request, async |layer, it| layer.proclaim(it).await)
            .await
            .map_err(of_candidate)
    }

    async fn leader(
        &self,
        request: Request<election::LeaderRequest>,
    ) -> Reply<election::LeaderResponse> {
        self.execute("Leader", request, async |layer, it| layer.leader(it).await).await
    }

    async fn observe(
        &self,
        request: Request<election::LeaderRequest>,
    ) -> Reply<Self::ObserveStream> {
        let memory = permit(&request).response_quota();
        let leaders = layer(&request).observe(request.into_inner(), memory).map_err(of_error)?;
        Ok(unbuffered(leaders.map_err(of_error).boxed()))
    }

    async fn resign(
        &self,
        request: Request<election::ResignRequest>,
    ) -> Reply<election::ResignResponse> {
        self.execute("Resign", request, async |layer, it| layer.resign(it).await).await
    }
}

#[tonic::async_trait]
impl Auth for Service {
    /// The password is one of our tokens, and the client gets it back. The name does not matter.
    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Reply<pb::AuthenticateResponse> {
        let owner = self.tokens.owner_of(&Credential::Token(request.get_ref().password.clone()));
        let identity = request.extensions().get::<Peer>().and_then(Peer::identity);
        if identity.is_some_and(|identity| identity.may(Class::Keys)) {
            if owner.is_some_and(|owner| owner.prefix().is_some()) {
                return Err(Status::invalid_argument(
                    "tinykv: a token has no effect on this connection; use TLS without a client certificate",
                ));
            }
            // After this error, etcd's clients continue without a token.
            return Err(Status::failed_precondition("etcdserver: authentication is not enabled"));
        }
        let header = Some(layer(&request).header_of(0));
        let token = request.into_inner().password;
        if owner.is_none() {
            return Err(Status::invalid_argument(
                "etcdserver: authentication failed, invalid user ID or password",
            ));
        }
        Ok(Response::new(pb::AuthenticateResponse { header, token }))
    }
}

#[tonic::async_trait]
impl Cluster for Service {
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Reply<pb::MemberListResponse> {
        let member = |url: &String| pb::Member {
            id: member_id(url),
            name: url.clone(),
            // Gateways have no peers, but some clients expect a URL.
            peer_urls: vec![url.clone()],
            client_urls: vec![url.clone()],
            ..pb::Member::default()
        };
        let header = Some(layer(&request).header_of(0));
        let members = self.peers.member_urls(&self.urls).iter().map(member).collect();
        Ok(Response::new(pb::MemberListResponse { header, members }))
    }

    async fn member_add(&self, _: Request<pb::MemberAddRequest>) -> Reply<pb::MemberAddResponse> {
        Err(Status::unimplemented(NO_MEMBERS))
    }

    async fn member_remove(
        &self,
        _: Request<pb::MemberRemoveRequest>,
    ) -> Reply<pb::MemberRemoveResponse> {
        Err(Status::unimplemented(NO_MEMBERS))
    }

    async fn member_update(
        &self,
        _: Request<pb::MemberUpdateRequest>,
    ) -> Reply<pb::MemberUpdateResponse> {
        Err(Status::unimplemented(NO_MEMBERS))
    }

    async fn member_promote(
        &self,
        _: Request<pb::MemberPromoteRequest>,
    ) -> Reply<pb::MemberPromoteResponse> {
        Err(Status::unimplemented(NO_MEMBERS))
    }
}

#[tonic::async_trait]
impl Maintenance for Service {
    /// Each gateway calls itself the leader, because it needs no other one.
    async fn status(&self, request: Request<pb::StatusRequest>) -> Reply<pb::StatusResponse> {
        let header = self.respond("Status", layer(&request).status()).await?.into_inner();
        Ok(Response::new(pb::StatusResponse {
            header: Some(header),
            version: VERSION.to_owned(),
            db_size: NOMINAL_SIZE,
            db_size_in_use: NOMINAL_SIZE,
            leader: header.member_id,
            raft_term: header.raft_term,
            ..pb::StatusResponse::default()
        }))
    }

    /// `etcdctl endpoint health` lists the alarms.
    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Reply<pb::AlarmResponse> {
        if request.get_ref().action() == AlarmAction::Activate {
            return Err(Status::unimplemented(
                "tinykv: there are no alarms; see tinykv-ctl status",
            ));
        }
        let header = self.respond("Alarm", layer(&request).status()).await?.into_inner();
        Ok(Response::new(pb::AlarmResponse { header: Some(header), alarms: Vec::new() }))
    }

    async fn defragment(&self, _: Request<pb::DefragmentRequest>) -> Reply<pb::DefragmentResponse> {
        Err(Status::unimplemented(NO_DEFRAGMENT))
    }
}
