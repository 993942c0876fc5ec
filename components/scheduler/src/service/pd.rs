//! The RPCs of `pdpb.PD`, the name under which TiKV's clients know the scheduler.
//!
//! Most RPCs are delegated to [`scheduler`](super::scheduler). See also [service safe points](crate::cluster::service_safe_points).

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::RegionId;
use proto::metapb::Store;
use proto::pdpb::pd_server::Pd;
use proto::pdpb::{
    AdvanceTxnSafePointRequest, AdvanceTxnSafePointResponse, GcState, GetGcStateRequest,
    GetGcStateResponse, QueryRegionRequest, QueryRegionResponse, RegionResponse, RegionsByIdEntry,
    ScatterRegionRequest, ScatterRegionResponse, SplitRegionsRequest, SplitRegionsResponse,
    UpdateServiceGcSafePointRequest, UpdateServiceGcSafePointResponse,
};
use proto::schedulerpb::scheduler_server::Scheduler;
use proto::schedulerpb::{
    self, GetAllStoresRequest, GetAllStoresResponse, GetGcSafePointRequest, GetGcSafePointResponse,
    GetMembersRequest, GetMembersResponse, GetOperatorRequest, GetOperatorResponse,
    GetRegionByIdRequest, GetRegionRequest, GetRegionResponse, GetStoreRequest, GetStoreResponse,
    ScanRegionsRequest, ScanRegionsResponse, TsoRequest, TsoResponse, UpdateGcSafePointRequest,
    UpdateGcSafePointResponse,
};
use proto::tinykvext::Hold;
use rpc::error::Cause;
use security::Class;
use server_common::limiter::Permit;
use tonic::codegen::BoxStream;
use tonic::codegen::tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use super::extension::caller;
use super::respond::{self, RpcResult};
use super::routing::{Lookup, probable_leader};
use super::{ResponseStream, Service};
use crate::cluster::region::RegionInfo;
use crate::error::Error;
use crate::metadata::writer::Task;
use crate::state::State;

/// The version of TiKV that stores appear to have. Below 4.0.0, the Java client resolves locks without status checks.
const STORE_VERSION: &str = "5.0.0";

/// Maximum number of regions that one request names. The Go client's batches have at most this size.
const REGIONS_MAX: usize = 10_000;

impl Service {
    /// Returns the safe point in effect. A requested one would make clients reject reads that a service safe point
    /// still protects.
    fn safe_point(&self) -> Result<u64, Error> {
        self.state.run_as_leader(|core| Ok(core.cluster.safe_point.get()))
    }

    /// Scatters regions. Returns the percentage for which this was possible.
    fn scatter(&self, ids: &[u64]) -> Result<u64, Status> {
        check_count(ids.len())?;
        let now = self.state.clock.now();
        let mut scattered = 0;
        for &id in ids {
            match self.state.run_as_leader(|core| core.scatter(RegionId::new(id), None, now)) {
                Ok(command) => {
                    self.state.send(command);
                    scattered += 1;
                }
                // Clients retry a failed request for minutes. That helps only a region whose split is not reported yet.
                Err(Error::RegionNotFound(_)) if ids.len() > 1 => {}
                Err(Error::Invalid(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(100 * scattered / ids.len() as u64)
    }
}

fn check_count(regions: usize) -> Result<(), Status> {
    if regions > REGIONS_MAX {
        return Err(Status::invalid_argument(format!(
            "a request names at most {REGIONS_MAX} regions"
        )));
    }
    Ok(())
}

fn set_versions<'a>(stores: impl IntoIterator<Item = &'a mut Store>) {
    for store in stores {
        STORE_VERSION.clone_into(&mut store.version);
    }
}

/// Handles one request of a stream.
fn query(state: &State, request: &QueryRegionRequest) -> Result<QueryRegionResponse, Status> {
    let QueryRegionRequest { header, ids, keys, prev_keys } = request;
    respond::check(state, header.as_ref())?;
    check_count(ids.len() + keys.len() + prev_keys.len())?;
    let mut found = BTreeMap::new();
    let mut note = |region: Option<&Arc<RegionInfo>>| {
        let Some(region) = region else { return 0 };
        found.insert(region.id(), Arc::clone(region));
        region.id().get()
    };
    let (key_id_map, prev_key_id_map) = state.run_as_leader(|core| {
        let regions = &core.cluster.regions;
        for &id in ids {
            note(regions.get(RegionId::new(id)));
        }
        let at: Vec<u64> = keys.iter().map(|key| note(regions.at(key))).collect();
        let before: Vec<u64> = prev_keys.iter().map(|key| note(regions.before(key))).collect();
        Ok((at, before))
    })?;
    // The regions are copied only here, after the lock of the core is released.
    let entries = found.into_iter().map(|(key, region)| {
        let leader = region.leader.or_else(|| probable_leader(state, &region.meta));
        let value = RegionResponse { region: Some(region.meta.clone()), leader };
        RegionsByIdEntry { key: key.get(), value: Some(value) }
    });
    let regions_by_id = entries.collect();
    Ok(QueryRegionResponse { header: state.header(), key_id_map, prev_key_id_map, regions_by_id })
}

#[tonic::async_trait]
impl Pd for Service {
    type TsoStream = ResponseStream<TsoResponse>;
    type QueryRegionStream = BoxStream<QueryRegionResponse>;

    async fn get_members(
        &self,
        request: Request<GetMembersRequest>,
    ) -> RpcResult<GetMembersResponse> {
        let response = Scheduler::get_members(self, request).await?;
        // The Rust client panics on a response without a leader.
        if response.get_ref().leader.is_none() {
            return Err(Error::NotLeader.into());
        }
        Ok(response)
    }

    async fn tso(&self, request: Request<Streaming<TsoRequest>>) -> RpcResult<Self::TsoStream> {
        Scheduler::tso(self, request).await
    }

    async fn get_store(&self, request: Request<GetStoreRequest>) -> RpcResult<GetStoreResponse> {
        let mut response = Scheduler::get_store(self, request).await?;
        set_versions(&mut response.get_mut().store);
        Ok(response)
    }

    async fn get_all_stores(
        &self,
        request: Request<GetAllStoresRequest>,
    ) -> RpcResult<GetAllStoresResponse> {
        let mut response = Scheduler::get_all_stores(self, request).await?;
        set_versions(&mut response.get_mut().stores);
        Ok(response)
    }

    async fn get_region(&self, request: Request<GetRegionRequest>) -> RpcResult<GetRegionResponse> {
        let request = request.into_inner();
        self.route(request.header.as_ref(), Lookup::At(&request.region_key)).await
    }

    async fn get_prev_region(
        &self,
        request: Request<GetRegionRequest>,
    ) -> RpcResult<GetRegionResponse> {
        let request = request.into_inner();
        self.route(request.header.as_ref(), Lookup::Before(&request.region_key)).await
    }

    async fn get_region_by_id(
        &self,
        request: Request<GetRegionByIdRequest>,
    ) -> RpcResult<GetRegionResponse> {
        let request = request.into_inner();
        self.route(request.header.as_ref(), Lookup::Id(RegionId::new(request.region_id))).await
    }

    /// Responses can be large, so they have no queue: a request is read when the transport has room.
    async fn query_region(
        &self,
        mut request: Request<Streaming<QueryRegionRequest>>,
    ) -> RpcResult<Self::QueryRegionStream> {
        let permit: Option<Arc<Permit>> = request.extensions_mut().remove();
        let state = Arc::clone(&self.state);
        let responses: Self::QueryRegionStream =
            Box::pin(request.into_inner().map(move |request| {
                respond::counted(permit.clone(), query(&state, &request?)?)
                    .map(Response::into_inner)
            }));
        Ok(Response::new(responses))
    }

    async fn scan_regions(
        &self,
        request: Request<ScanRegionsRequest>,
    ) -> RpcResult<ScanRegionsResponse> {
        let mut response = Scheduler::scan_regions(self, request).await?;
        let ScanRegionsResponse { regions, leaders, .. } = response.get_mut();
        for (region, leader) in regions.iter().zip(leaders).filter(|(_, leader)| leader.id == 0) {
            *leader = probable_leader(&self.state, region).unwrap_or_default();
        }
        Ok(response)
    }

    async fn scatter_region(
        &self,
        request: Request<ScatterRegionRequest>,
    ) -> RpcResult<ScatterRegionResponse> {
        let ScatterRegionRequest { header, region_id, region, leader, regions_id: ids } =
            request.into_inner();
        if ids.is_empty() {
            let single = schedulerpb::ScatterRegionRequest { header, region_id, region, leader };
            let header =
                Scheduler::scatter_region(self, Request::new(single)).await?.into_inner().header;
            return Ok(Response::new(ScatterRegionResponse { header, finished_percentage: 100 }));
        }
        self.check(header.as_ref())?;
        let finished_percentage = self.scatter(&ids)?;
        Ok(Response::new(ScatterRegionResponse {
            header: self.state.header(),
            finished_percentage,
        }))
    }

    async fn split_regions(
        &self,
        request: Request<SplitRegionsRequest>,
    ) -> RpcResult<SplitRegionsResponse> {
        let SplitRegionsRequest { header, split_keys } = request.into_inner();
        self.check(header.as_ref())?;
        if split_keys.len() > REGIONS_MAX {
            return Err(Status::invalid_argument(format!(
                "a request has at most {REGIONS_MAX} keys"
            )));
        }
        let admin = Box::pin(self.state.admin())
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let mut regions_id = Vec::new();
        let mut finished = 0_usize;
        let mut retries = 0;
        while let Some(key) = split_keys.get(finished) {
            match Box::pin(admin.split(key.clone())).await {
                Ok(parts) => regions_id.extend(parts.last().map(|region| region.id)),
                // A region begins at this key already.
                Err(error) if matches!(error.cause(), Cause::Invalid(_)) => {}
                // New regions make the balancer transfer leaders. A second split at the same key changes nothing.
                Err(error) if error.is_undetermined() && retries < split_keys.len() => {
                    retries += 1;
                    continue;
                }
                Err(_) => break,
            }
            finished += 1;
        }
        let finished_percentage =
            (100 * finished).checked_div(split_keys.len()).unwrap_or(100) as u64;
        Ok(Response::new(SplitRegionsResponse {
            header: self.state.header(),
            finished_percentage,
            regions_id,
        }))
    }

    async fn get_operator(
        &self,
        request: Request<GetOperatorRequest>,
    ) -> RpcResult<GetOperatorResponse> {
        Scheduler::get_operator(self, request).await
    }

    async fn get_gc_safe_point(
        &self,
        request: Request<GetGcSafePointRequest>,
    ) -> RpcResult<GetGcSafePointResponse> {
        Scheduler::get_gc_safe_point(self, request).await
    }

    async fn update_gc_safe_point(
        &self,
        request: Request<UpdateGcSafePointRequest>,
    ) -> RpcResult<UpdateGcSafePointResponse> {
        Scheduler::update_gc_safe_point(self, request).await
    }

    async fn advance_txn_safe_point(
        &self,
        request: Request<AdvanceTxnSafePointRequest>,
    ) -> RpcResult<AdvanceTxnSafePointResponse> {
        let AdvanceTxnSafePointRequest { header, target } = request.into_inner();
        let old_txn_safe_point = self.safe_point()?;
        let update = Request::new(UpdateGcSafePointRequest { header, safe_point: target });
        let updated = Scheduler::update_gc_safe_point(self, update).await?.into_inner();
        Ok(Response::new(AdvanceTxnSafePointResponse {
            header: updated.header,
            old_txn_safe_point,
            new_txn_safe_point: updated.new_safe_point,
        }))
    }

    async fn get_gc_state(
        &self,
        request: Request<GetGcStateRequest>,
    ) -> RpcResult<GetGcStateResponse> {
        self.check(request.get_ref().header.as_ref())?;
        let safe_point = self.safe_point()?;
        let gc_state = Some(GcState { txn_safe_point: safe_point, gc_safe_point: safe_point });
        Ok(Response::new(GetGcStateResponse { header: self.state.header(), gc_state }))
    }

    async fn update_service_gc_safe_point(
        &self,
        request: Request<UpdateServiceGcSafePointRequest>,
    ) -> RpcResult<UpdateServiceGcSafePointResponse> {
        let owner = caller(&self.state.security, &request, |who| who.may(Class::Data));
        let owner = owner.unwrap_or_else(|| "unknown".to_owned());
        let request = request.into_inner();
        self.check(request.header.as_ref())?;
        let name = String::from_utf8(request.service_id.to_vec())
            .map_err(|_| Status::invalid_argument("the id of a service must be UTF-8"))?;
        let hold = Hold { name, owner, timestamp: request.safe_point, ends: 0 };
        let seconds = u64::try_from(request.ttl).unwrap_or(0);
        let min_safe_point =
            self.record(|reply| Task::SetServiceSafePoint(hold, seconds, reply)).await?.get();
        let header = self.state.header();
        Ok(Response::new(UpdateServiceGcSafePointResponse { header, min_safe_point }))
    }
}
