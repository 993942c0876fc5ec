//! The RPCs of `pdpb.PD`, where they differ from those of the course.

use std::time::Duration;

use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{
    AdvanceTxnSafePointRequest, GetGcStateRequest, QueryRegionRequest, QueryRegionResponse,
    ScatterRegionRequest, UpdateServiceGcSafePointRequest,
};
use proto::schedulerpb::{GetAllStoresRequest, GetRegionRequest, GetStoreRequest};
use test_support::wait::repeat_until;
use tonic::codegen::tokio_stream::{StreamExt as _, iter};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::fixture::{Fixture, region};

fn pd(fixture: &Fixture) -> PdClient<Channel> {
    PdClient::new(fixture.channel.clone())
}

async fn query(
    fixture: &Fixture,
    requests: Vec<QueryRegionRequest>,
) -> Result<Vec<QueryRegionResponse>, Status> {
    let responses = pd(fixture).query_region(iter(requests)).await?;
    responses.into_inner().collect().await
}

/// Starts a scheduler with the regions 7, 8 and 9. The last one lacks replicas, and none is known from `z` on.
async fn with_regions() -> Fixture {
    let mut fixture = Fixture::new().await;
    fixture.bootstrap(3).await;
    let heartbeats = fixture.heartbeats().await;
    heartbeats.report(region(7, b"", b"g", &[1, 2, 3])).await;
    heartbeats.report(region(8, b"g", b"p", &[1, 2, 3])).await;
    heartbeats.report(region(9, b"p", b"z", &[1])).await;
    let last = QueryRegionRequest { header: fixture.header(), ids: vec![9], ..Default::default() };
    let ask = || query(&fixture, vec![last.clone()]);
    repeat_until(ask, |found| found.as_ref().unwrap()[0].regions_by_id.len() == 1).await.unwrap();
    fixture
}

#[tokio::test]
async fn a_query_has_an_id_for_every_key_and_each_region_once() {
    let fixture = with_regions().await;
    let empty = QueryRegionRequest { header: fixture.header(), ..Default::default() };
    let keys = vec!["g".into(), "z".into(), "h".into()];
    let prev_keys = vec!["a".into(), "g".into()];
    let request = QueryRegionRequest { ids: vec![9, 99], keys, prev_keys, header: empty.header };
    let found = query(&fixture, vec![empty.clone(), request]).await.unwrap().remove(1);
    assert_eq!((found.key_id_map, found.prev_key_id_map), (vec![8, 0, 8], vec![0, 7]));
    let regions = found.regions_by_id.into_iter().map(|entry| {
        let value = entry.value.unwrap();
        (entry.key, value.region.unwrap().id, value.leader.unwrap().id)
    });
    assert_eq!(regions.collect::<Vec<_>>(), [(7, 7, 701), (8, 8, 801), (9, 9, 901)]);
    for bad in [QueryRegionRequest { ids: vec![7; 10_001], ..empty }, QueryRegionRequest::default()]
    {
        assert_eq!(query(&fixture, vec![bad]).await.unwrap_err().code(), Code::InvalidArgument);
    }
}

#[tokio::test]
async fn scatter_fails_only_if_a_retry_helps() {
    let fixture = with_regions().await;
    let cases = [(vec![7, 8, 9, 99], Ok(50)), (vec![9], Ok(0)), (vec![99], Err(Code::NotFound))];
    for (regions_id, expected) in cases {
        let request =
            ScatterRegionRequest { header: fixture.header(), regions_id, ..Default::default() };
        let response = pd(&fixture).scatter_region(request).await.map_err(|status| status.code());
        assert_eq!(response.map(|response| response.into_inner().finished_percentage), expected);
    }
}

#[tokio::test]
async fn stores_have_a_version_only_for_the_clients_of_tikv() {
    let mut fixture = with_regions().await;
    let mut pd = pd(&fixture);
    let header = fixture.header();
    let one = |store_id| GetStoreRequest { header, store_id };
    let store = pd.get_store(one(1)).await.unwrap().into_inner().store.unwrap();
    assert_eq!(store.version, "5.0.0");
    let all = GetAllStoresRequest { header, exclude_tombstone_stores: true };
    assert!(pd.get_all_stores(all).await.unwrap().into_inner().stores.contains(&store));
    let course = fixture.client.get_store(one(1)).await.unwrap().into_inner();
    assert_eq!(course.store.unwrap().version, "");
    // The Go client recognizes a removed store by this text.
    assert_eq!(pd.get_store(one(9)).await.unwrap_err().message(), "invalid store ID 9, not found");
}

#[tokio::test]
async fn requested_safe_point_respects_services_and_needs_a_round() {
    let mut fixture = Fixture::new().await;
    fixture.bootstrap(1).await;
    let mut pd = pd(&fixture);
    let header = fixture.header();
    let hold = |ttl| UpdateServiceGcSafePointRequest {
        header,
        service_id: "spark".into(),
        ttl,
        safe_point: 50,
    };
    for (ttl, target, expected) in [(600, 80, 50), (-1, 80, 80), (0, 10, 80)] {
        pd.update_service_gc_safe_point(hold(ttl)).await.unwrap();
        let advanced =
            pd.advance_txn_safe_point(AdvanceTxnSafePointRequest { header, target }).await;
        assert_eq!(advanced.unwrap().into_inner().new_txn_safe_point, expected);
    }
    let state = pd.get_gc_state(GetGcStateRequest { header }).await.unwrap().into_inner();
    assert_eq!(state.gc_state.unwrap().txn_safe_point, 0);
    let endless = pd.update_service_gc_safe_point(hold(i64::MAX)).await.unwrap_err();
    assert!(endless.message().contains("a week at most"), "{endless}");
}

#[tokio::test]
async fn a_lookup_waits_for_the_other_part_of_a_split() {
    let mut fixture = with_regions().await;
    let request = GetRegionRequest { header: fixture.header(), region_key: "z".into() };
    let mut client = pd(&fixture);
    let mut lookup = Box::pin(client.get_region(request));
    let early = tokio::time::timeout(Duration::from_millis(200), &mut lookup).await;
    assert!(early.is_err(), "{early:?}");
    let heartbeats = fixture.heartbeats().await;
    heartbeats.report(region(10, b"z", b"", &[2, 3])).await;
    assert_eq!(lookup.await.unwrap().into_inner().leader.unwrap().store_id, 2);
}

#[tokio::test]
async fn a_key_in_a_lasting_gap_gets_a_route() {
    let fixture = with_regions().await;
    let request = GetRegionRequest { header: fixture.header(), region_key: "z".into() };
    let found = pd(&fixture).get_region(request).await.unwrap().into_inner();
    assert!(found.region.unwrap().contains(b"z") && found.leader.is_some());
}
