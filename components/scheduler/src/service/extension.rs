//! The RPCs of `tinykvext.SchedulerExt`, with which administrators manage stores, schedulers, tokens and service safe points.

use prost::Message;
use proto::region::is_before_end;
use proto::tinykvext::scheduler_ext_server::SchedulerExt;
use proto::tinykvext::{
    ChangeMemberRequest, ChangeStoreRequest, ChangeStoreResponse, ExchangeWaitsRequest,
    ExchangeWaitsResponse, ForgetGatewayRequest, GatewayHeartbeatRequest, GcHeartbeatRequest,
    GcHeartbeatResponse, GcStatusRequest, GcStatusResponse, ListHoldsRequest, ListHoldsResponse,
    ListMembersRequest, ListStoresRequest, ListStoresResponse, ListTokensRequest,
    ListTokensResponse, MemberStatus, MembersResponse, MergeRegionRequest, MergeRegionResponse,
    MovePeerRequest, MovePeerResponse, PutComparisonRequest, PutComparisonResponse,
    PutSettingRequest, PutSettingResponse, PutTokenRequest, PutTokenResponse, ReleaseHoldRequest,
    ReleaseHoldResponse, ReportBackupRequest, ReportBackupResponse, ReportFailureRequest,
    ReportFailureResponse, ResolveTimeRequest, ResolveTimeResponse, StoreChange, StoreStatus,
};
use proto::{RegionId, StoreId};
use rpc::dial;
use security::{Class, Identity, Peer, Security};
use tonic::{Request, Response, Status};
use util::clock::Instant;

use super::Service;
use super::respond::RpcResult;
use crate::cluster::stores::Store;
use crate::metadata::writer::Task;
use crate::schedule::core::Core;

/// Maximum size of a comparison: two encoded keys of the largest size, and a sentence.
const COMPARISON_BYTES_MAX: usize = 24 << 10;

/// Maximum length of the reason why a store does not start.
const REASON_CHARS_MAX: usize = 1000;

/// Maximum size of a request about a gateway. The list of all gateways must fit into one response.
const GATEWAY_BYTES_MAX: usize = 8 << 10;

impl Service {
    fn with_gateways(&self, members: Vec<MemberStatus>) -> RpcResult<MembersResponse> {
        let now = self.state.clock.now();
        let gateways = self.state.run_as_leader(|core| Ok(core.cluster.gateways.statuses(now)))?;
        Ok(Response::new(MembersResponse { header: self.state.header(), members, gateways }))
    }
}

fn check_gateway_size(request: &impl Message) -> Result<(), Status> {
    if request.encoded_len() > GATEWAY_BYTES_MAX {
        return Err(Status::invalid_argument("the description of the gateway is too large"));
    }
    Ok(())
}

#[tonic::async_trait]
impl SchedulerExt for Service {
    async fn list_stores(
        &self,
        request: Request<ListStoresRequest>,
    ) -> RpcResult<ListStoresResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let now = self.state.clock.now();
        let listed = self.state.run_as_leader(|core| {
            core.cluster.meta()?;
            let stores = &core.cluster.stores;
            let mut listed = ListStoresResponse::default();
            if request.store_id == 0 {
                listed.stores = stores.iter().map(|store| status(core, store, now)).collect();
                listed.scheduling = Some(core.coordinator.progress.status());
                return Ok(listed);
            }
            let store = stores.require(StoreId::new(request.store_id))?;
            let obstacle = core.obstacle(store, now).unwrap_or_default();
            listed.stores = vec![StoreStatus { obstacle, ..status(core, store, now) }];
            listed.differences.clone_from(&core.cluster.comparisons.different);
            Ok(listed)
        })?;
        Ok(Response::new(ListStoresResponse { header: self.state.header(), ..listed }))
    }

    async fn change_store(
        &self,
        request: Request<ChangeStoreRequest>,
    ) -> RpcResult<ChangeStoreResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let change = StoreChange::try_from(request.change)
            .map_err(|_| Status::invalid_argument("unknown type of store change"))?;
        let task = |reply| Task::ChangeStore(StoreId::new(request.store_id), change, reply);
        self.record(task).await?;
        Ok(Response::new(ChangeStoreResponse { header: self.state.header() }))
    }

    async fn report_backup(
        &self,
        request: Request<ReportBackupRequest>,
    ) -> RpcResult<ReportBackupResponse> {
        self.check(request.get_ref().header.as_ref())?;
        // Nothing is stored, because Prometheus remembers the value when this process ends.
        let now = self.state.clock.wall();
        self.state.metrics.last_backup.set(now.as_secs().cast_signed());
        Ok(Response::new(ReportBackupResponse { header: self.state.header() }))
    }

    async fn report_failure(
        &self,
        request: Request<ReportFailureRequest>,
    ) -> RpcResult<ReportFailureResponse> {
        let ReportFailureRequest { header, address, reason } = request.into_inner();
        self.check(header.as_ref())?;
        let now = self.state.clock.now();
        self.state.run_as_leader(|core| {
            let stores = &mut core.cluster.stores;
            let id = stores.members().find(|store| store.meta.address == address).map(Store::id);
            if let Some(store) = id.and_then(|id| stores.get_mut(id)) {
                store.failure = Some((now, reason.chars().take(REASON_CHARS_MAX).collect()));
            }
            Ok(())
        })?;
        Ok(Response::new(ReportFailureResponse { header: self.state.header() }))
    }

    async fn move_peer(&self, request: Request<MovePeerRequest>) -> RpcResult<MovePeerResponse> {
        let MovePeerRequest { header, region_id, from_store, to_store } = request.into_inner();
        self.check(header.as_ref())?;
        let now = self.state.clock.now();
        let command = self.state.run_as_leader(|core| {
            core.cluster.meta()?;
            core.move_peer(region_id.into(), from_store.into(), to_store.into(), now)
        });
        self.state.send(command?);
        Ok(Response::new(MovePeerResponse { header: self.state.header() }))
    }

    async fn merge_region(
        &self,
        request: Request<MergeRegionRequest>,
    ) -> RpcResult<MergeRegionResponse> {
        let MergeRegionRequest { header, region_id } = request.into_inner();
        self.check(header.as_ref())?;
        let now = self.state.clock.now();
        let command = self.state.run_as_leader(|core| core.merge(RegionId::new(region_id), now));
        self.state.send(command?);
        Ok(Response::new(MergeRegionResponse { header: self.state.header() }))
    }

    async fn put_comparison(
        &self,
        request: Request<PutComparisonRequest>,
    ) -> RpcResult<PutComparisonResponse> {
        let PutComparisonRequest { header, comparison } = request.into_inner();
        self.check(header.as_ref())?;
        let comparison = comparison
            .filter(|it| {
                it.encoded_len() <= COMPARISON_BYTES_MAX
                    && is_before_end(&it.start_key, &it.end_key)
            })
            .ok_or_else(|| {
                Status::invalid_argument("the comparison is too large, or its range is empty")
            })?;
        self.record(|reply| Task::PutComparison(comparison, reply)).await?;
        Ok(Response::new(PutComparisonResponse { header: self.state.header() }))
    }

    async fn list_tokens(
        &self,
        request: Request<ListTokensRequest>,
    ) -> RpcResult<ListTokensResponse> {
        let security = &self.state.security;
        // Stores and gateways check tokens with the hashes, and administrators revoke tokens with them.
        let needs_hashes = |who: &Identity| who.may(Class::Data) || who.may(Class::Registration);
        let is_hidden = security.is_on() && caller(security, &request, needs_hashes).is_none();
        self.check(request.into_inner().header.as_ref())?;
        let now = self.state.wall_secs();
        let mut tokens = self.state.run_as_leader(|core| Ok(core.cluster.tokens.valid(now)))?;
        if is_hidden {
            for token in &mut tokens {
                token.hash.clear();
            }
        }
        Ok(Response::new(ListTokensResponse { header: self.state.header(), tokens }))
    }

    async fn put_token(&self, request: Request<PutTokenRequest>) -> RpcResult<PutTokenResponse> {
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let token = request.token.unwrap_or_default();
        self.record(|reply| Task::PutToken(token, reply)).await?;
        Ok(Response::new(PutTokenResponse { header: self.state.header() }))
    }

    async fn put_setting(
        &self,
        request: Request<PutSettingRequest>,
    ) -> RpcResult<PutSettingResponse> {
        let PutSettingRequest { header, name, value } = request.into_inner();
        self.check(header.as_ref())?;
        self.record(|reply| Task::PutSetting(name, value, reply)).await?;
        Ok(Response::new(PutSettingResponse { header: self.state.header() }))
    }

    async fn resolve_time(
        &self,
        request: Request<ResolveTimeRequest>,
    ) -> RpcResult<ResolveTimeResponse> {
        let ResolveTimeRequest { header, wall_ms } = request.into_inner();
        self.check(header.as_ref())?;
        self.state.observe_lead();
        let timestamp = self.state.leader_time().history.resolve(wall_ms)?;
        Ok(Response::new(ResolveTimeResponse { header: self.state.header(), timestamp }))
    }

    async fn gc_heartbeat(
        &self,
        request: Request<GcHeartbeatRequest>,
    ) -> RpcResult<GcHeartbeatResponse> {
        let GcHeartbeatRequest { header, stats } = request.into_inner();
        self.check(header.as_ref())?;
        let stats = stats.unwrap_or_default();
        let now = self.state.clock.now();
        let safe_point = self.state.run_as_leader(|core| {
            if core.cluster.stores.get(StoreId::new(stats.store_id)).is_some() {
                core.cluster.gc.report(stats, now);
            }
            Ok(core.cluster.safe_point.get())
        })?;
        Ok(Response::new(GcHeartbeatResponse { header: self.state.header(), safe_point }))
    }

    async fn exchange_waits(
        &self,
        request: Request<ExchangeWaitsRequest>,
    ) -> RpcResult<ExchangeWaitsResponse> {
        let ExchangeWaitsRequest { header, store_id, waits } = request.into_inner();
        self.check(header.as_ref())?;
        let now = self.state.clock.now();
        let waits = self.state.run_as_leader(|core| {
            let store = core.cluster.stores.require(StoreId::new(store_id))?.id();
            Ok(core.waits.exchange(store, waits, now))
        })?;
        Ok(Response::new(ExchangeWaitsResponse { header: self.state.header(), waits }))
    }

    async fn gc_status(&self, request: Request<GcStatusRequest>) -> RpcResult<GcStatusResponse> {
        self.check(request.into_inner().header.as_ref())?;
        let config = *self.state.gc_config();
        let time = self.state.time_of_day().earliest();
        let physical = self.state.tso().physical(time).unwrap_or_default();
        let found =
            self.state.run_as_leader(|core| Ok(core.cluster.gc_status(&config, time, physical)))?;
        Ok(Response::new(GcStatusResponse { header: self.state.header(), ..found }))
    }

    async fn list_holds(&self, request: Request<ListHoldsRequest>) -> RpcResult<ListHoldsResponse> {
        self.check(request.into_inner().header.as_ref())?;
        let now = self.state.wall_secs();
        let holds = self.state.run_as_leader(|core| {
            Ok(core.cluster.service_safe_points.valid(now).cloned().collect())
        })?;
        Ok(Response::new(ListHoldsResponse { header: self.state.header(), holds }))
    }

    async fn release_hold(
        &self,
        request: Request<ReleaseHoldRequest>,
    ) -> RpcResult<ReleaseHoldResponse> {
        let ReleaseHoldRequest { header, name } = request.into_inner();
        self.check(header.as_ref())?;
        self.record(|reply| Task::RemoveServiceSafePoint(name, reply)).await?;
        Ok(Response::new(ReleaseHoldResponse { header: self.state.header() }))
    }

    async fn gateway_heartbeat(
        &self,
        request: Request<GatewayHeartbeatRequest>,
    ) -> RpcResult<MembersResponse> {
        let security = &self.state.security;
        // Otherwise any application could put its own address into the member list of all others.
        if security.is_on() && caller(security, &request, Identity::may_be_gateway).is_none() {
            return Err(Status::permission_denied(
                "a gateway needs a certificate from `tinykv-ctl cert gateway`",
            ));
        }
        check_gateway_size(request.get_ref())?;
        let GatewayHeartbeatRequest { header, gateway, info } = request.into_inner();
        self.check(header.as_ref())?;
        let gateway = gateway.unwrap_or_default();
        let own_url = self.state.membership.me().client_urls.concat();
        // In a cluster of several machines, a loopback address does not say which gateway it is.
        if dial::is_loopback(&gateway.address) && !dial::is_loopback(&own_url) {
            return Err(Status::invalid_argument(
                "the gateway serves only its own machine; to register it, set advertise-host",
            ));
        }
        if !self.state.core().cluster.gateways.contains(&gateway) {
            self.record(|reply| Task::PutGateway(gateway.clone(), reply)).await?;
        }
        let now = self.state.clock.now();
        self.state.core().cluster.gateways.on_heartbeat(
            &gateway.address,
            info.unwrap_or_default(),
            now,
        );
        self.with_gateways(Vec::new())
    }

    async fn forget_gateway(
        &self,
        request: Request<ForgetGatewayRequest>,
    ) -> RpcResult<MembersResponse> {
        check_gateway_size(request.get_ref())?;
        let ForgetGatewayRequest { header, address } = request.into_inner();
        self.check(header.as_ref())?;
        self.record(|reply| Task::ForgetGateway(address, reply)).await?;
        self.with_gateways(Vec::new())
    }

    async fn list_members(
        &self,
        request: Request<ListMembersRequest>,
    ) -> RpcResult<MembersResponse> {
        self.check(request.into_inner().header.as_ref())?;
        let members = self.state.membership.statuses();
        self.with_gateways(members)
    }

    async fn add_member(
        &self,
        request: Request<ChangeMemberRequest>,
    ) -> RpcResult<MembersResponse> {
        let ChangeMemberRequest { header, peer_url, name } = request.into_inner();
        self.check(header.as_ref())?;
        let members = self.members.add(peer_url, &name).await?;
        self.state.membership.set_etcd_members(members.clone());
        Ok(Response::new(MembersResponse {
            header: self.state.header(),
            members,
            gateways: Vec::new(),
        }))
    }

    async fn remove_member(
        &self,
        request: Request<ChangeMemberRequest>,
    ) -> RpcResult<MembersResponse> {
        let ChangeMemberRequest { header, peer_url, .. } = request.into_inner();
        self.check(header.as_ref())?;
        let members = self.members.remove(&peer_url).await?;
        self.state.membership.set_etcd_members(members.clone());
        Ok(Response::new(MembersResponse {
            header: self.state.header(),
            members,
            gateways: Vec::new(),
        }))
    }
}

/// Returns the name in the certificate of a request, or else the name of its token. The identity must have the
/// permission.
pub(super) fn caller<T>(
    security: &Security,
    request: &Request<T>,
    is_permitted: impl Fn(&Identity) -> bool,
) -> Option<String> {
    let identity = request.extensions().get::<Peer>().and_then(Peer::identity);
    let headers = request.metadata().clone().into_headers();
    let owner = security::bearer_token(&headers).and_then(|token| security.owner_of(token));
    let caller = identity.into_iter().chain(owner.as_deref()).find(|who| is_permitted(who));
    caller.map(|caller| caller.name().to_owned())
}

fn status(core: &Core, store: &Store, now: Instant) -> StoreStatus {
    let down_time = store.down_time(now).as_secs();
    let failure = store.failure.clone().filter(|(at, _)| Some(*at) >= store.last_heartbeat);
    StoreStatus {
        failure: failure.map_or_default(|(_, reason)| reason),
        store: Some(store.meta.clone()),
        stats: store.stats.clone(),
        silent_seconds: if store.is_disconnected(now) { down_time } else { 0 },
        regions: store.load.regions,
        leaders: store.load.leaders,
        obstacle: core
            .coordinator
            .progress
            .obstacles()
            .get(&store.id())
            .cloned()
            .unwrap_or_default(),
    }
}
