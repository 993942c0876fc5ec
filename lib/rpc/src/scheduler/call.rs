//! Sends a unary RPC to the leader of the schedulers, and retries until the timeout.

use futures_util::future::BoxFuture;
use proto::{pdpb, schedulerpb, tinykvext};

use super::SchedulerClient;
use super::members::Leader;
use crate::error::Result;

/// An RPC that is about to be sent. It has one function for each method of the scheduler.
pub(super) struct Call<'a> {
    client: &'a SchedulerClient,
    /// What the caller does, for the text of an error.
    operation: &'static str,
}

impl SchedulerClient {
    /// Begins an RPC.
    pub(super) fn call(&self, operation: &'static str) -> Call<'_> {
        Call { client: self, operation }
    }
}

/// Defines the functions of [`Call`]. They fill in the header of the request. Their futures are boxed, because Rust would
/// otherwise compile the RPC again in each crate that awaits it.
macro_rules! calls {
    ($($stub:ident.$method:ident: $request:ty => $response:ty;)+) => {
        impl<'a> Call<'a> {
            $(pub(super) fn $method(&self, request: $request) -> BoxFuture<'a, Result<$response>> {
                let send = move |mut leader: Leader| {
                    let mut request = Clone::clone(&request);
                    request.header = leader.header;
                    async move { leader.$stub.$method(request).await }
                };
                Box::pin(self.client.send(self.operation, send))
            })+
        }
    };
}

calls! {
    stub.alloc_id: schedulerpb::AllocIdRequest => schedulerpb::AllocIdResponse;
    stub.ask_split: schedulerpb::AskSplitRequest => schedulerpb::AskSplitResponse;
    stub.bootstrap: schedulerpb::BootstrapRequest => schedulerpb::BootstrapResponse;
    stub.get_all_stores: schedulerpb::GetAllStoresRequest => schedulerpb::GetAllStoresResponse;
    stub.get_cluster_config: schedulerpb::GetClusterConfigRequest => schedulerpb::GetClusterConfigResponse;
    stub.get_gc_safe_point: schedulerpb::GetGcSafePointRequest => schedulerpb::GetGcSafePointResponse;
    stub.get_members: schedulerpb::GetMembersRequest => schedulerpb::GetMembersResponse;
    stub.get_operator: schedulerpb::GetOperatorRequest => schedulerpb::GetOperatorResponse;
    stub.get_region: schedulerpb::GetRegionRequest => schedulerpb::GetRegionResponse;
    stub.get_region_by_id: schedulerpb::GetRegionByIdRequest => schedulerpb::GetRegionResponse;
    stub.get_store: schedulerpb::GetStoreRequest => schedulerpb::GetStoreResponse;
    stub.is_bootstrapped: schedulerpb::IsBootstrappedRequest => schedulerpb::IsBootstrappedResponse;
    stub.put_cluster_config: schedulerpb::PutClusterConfigRequest => schedulerpb::PutClusterConfigResponse;
    stub.put_store: schedulerpb::PutStoreRequest => schedulerpb::PutStoreResponse;
    stub.scan_regions: schedulerpb::ScanRegionsRequest => schedulerpb::ScanRegionsResponse;
    stub.scatter_region: schedulerpb::ScatterRegionRequest => schedulerpb::ScatterRegionResponse;
    stub.store_heartbeat: schedulerpb::StoreHeartbeatRequest => schedulerpb::StoreHeartbeatResponse;
    stub.update_gc_safe_point: schedulerpb::UpdateGcSafePointRequest => schedulerpb::UpdateGcSafePointResponse;
    extension.add_member: tinykvext::ChangeMemberRequest => tinykvext::MembersResponse;
    extension.change_store: tinykvext::ChangeStoreRequest => tinykvext::ChangeStoreResponse;
    extension.exchange_waits: tinykvext::ExchangeWaitsRequest => tinykvext::ExchangeWaitsResponse;
    extension.forget_gateway: tinykvext::ForgetGatewayRequest => tinykvext::MembersResponse;
    extension.gateway_heartbeat: tinykvext::GatewayHeartbeatRequest => tinykvext::MembersResponse;
    extension.gc_heartbeat: tinykvext::GcHeartbeatRequest => tinykvext::GcHeartbeatResponse;
    extension.gc_status: tinykvext::GcStatusRequest => tinykvext::GcStatusResponse;
    extension.list_holds: tinykvext::ListHoldsRequest => tinykvext::ListHoldsResponse;
    extension.list_members: tinykvext::ListMembersRequest => tinykvext::MembersResponse;
    extension.list_stores: tinykvext::ListStoresRequest => tinykvext::ListStoresResponse;
    extension.list_tokens: tinykvext::ListTokensRequest => tinykvext::ListTokensResponse;
    extension.merge_region: tinykvext::MergeRegionRequest => tinykvext::MergeRegionResponse;
    extension.move_peer: tinykvext::MovePeerRequest => tinykvext::MovePeerResponse;
    extension.put_comparison: tinykvext::PutComparisonRequest => tinykvext::PutComparisonResponse;
    extension.put_setting: tinykvext::PutSettingRequest => tinykvext::PutSettingResponse;
    extension.put_token: tinykvext::PutTokenRequest => tinykvext::PutTokenResponse;
    extension.release_hold: tinykvext::ReleaseHoldRequest => tinykvext::ReleaseHoldResponse;
    extension.remove_member: tinykvext::ChangeMemberRequest => tinykvext::MembersResponse;
    extension.report_backup: tinykvext::ReportBackupRequest => tinykvext::ReportBackupResponse;
    extension.report_failure: tinykvext::ReportFailureRequest => tinykvext::ReportFailureResponse;
    extension.resolve_time: tinykvext::ResolveTimeRequest => tinykvext::ResolveTimeResponse;
    pd.update_service_gc_safe_point: pdpb::UpdateServiceGcSafePointRequest => pdpb::UpdateServiceGcSafePointResponse;
}
