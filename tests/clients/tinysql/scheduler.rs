//! Tests the scheduler's own service: members, timestamps and routing.

use proto::etcdserverpb::MemberListRequest;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::schedulerpb::{GetMembersRequest, GetRegionRequest, GetStoreRequest, RequestHeader};
use tonic::Code;

use crate::one_store;
use crate::tinysql::{TinySql, encoded};

/// TinySQL's first requests go to both services on one connection, without a header.
#[tokio::test]
async fn both_services_return_the_same_address_on_one_connection() {
    let (_cluster, sql) = one_store().await;
    let response = sql.scheduler().get_members(GetMembersRequest::default()).await.unwrap();
    let response = response.into_inner();
    assert!(response.header.unwrap().cluster_id > 0);
    let urls = response.leader.unwrap().client_urls;
    assert!(urls[0].starts_with("http://127.0.0.1:"), "{urls:?}");
    let request = MemberListRequest::default();
    let listed = ClusterClient::new(sql.channel.clone()).member_list(request).await.unwrap();
    let listed = listed.into_inner();
    assert!(listed.header.is_some());
    let all: Vec<&String> = listed.members.iter().flat_map(|member| &member.client_urls).collect();
    assert_eq!(all, urls.iter().collect::<Vec<_>>(), "TinySQL uses these addresses from now on");
}

/// TinySQL requests the timestamps of all waiting statements together. The response is the largest timestamp.
#[tokio::test]
async fn timestamps_do_not_overlap_and_grow_after_a_scheduler_crash() {
    let (mut cluster, mut sql) = one_store().await;
    let mut newest = sql.timestamp().await;
    // The last counts are larger than the number of timestamps in a millisecond.
    for count in [1, 5, 10_000, 10_000, 200_000, 200_000, 200_000] {
        let last = sql.timestamps(count).await;
        assert!(
            last - u64::from(count) + 1 > newest,
            "a batch of {count} timestamps overlaps the previous one"
        );
        newest = last;
    }
    cluster.kill_scheduler();
    cluster.start_scheduler();
    let next = sql.timestamp().await;
    assert!(next > newest, "{next} is not greater than {newest}");
}

/// TinySQL exits if the scheduler belongs to another cluster. Only this error may look like that.
#[tokio::test]
async fn only_another_cluster_is_a_mismatch() {
    let (_cluster, mut sql) = one_store().await;
    let right = sql.header;
    sql.header = Some(RequestHeader { cluster_id: 7 });
    let request = GetStoreRequest { header: sql.header, store_id: 1 };
    let rejected = sql.scheduler().get_store(request).await.unwrap_err();
    assert_eq!(rejected.code(), Code::FailedPrecondition);
    assert!(rejected.message().starts_with("mismatch cluster id"), "{rejected}");
    let request = GetStoreRequest { header: right, store_id: 999 };
    let unknown = sql.scheduler().get_store(request).await;
    let unknown =
        unknown.map_or_else(|status| status.to_string(), |response| format!("{response:?}"));
    assert!(!unknown.contains("mismatch"), "{unknown}");
}

/// The first use of a key: find its region, and the address of the store.
#[tokio::test]
async fn every_key_has_a_region_whose_store_accepts_connections() {
    let (_cluster, mut sql) = one_store().await;
    // A store reports its regions soon after its start.
    sql.locate(b"").await;
    let scheduler = sql.scheduler();
    let mut regions = Vec::new();
    for region_key in [encoded(b""), encoded(b"mBootstrapKey"), vec![0xff].into()] {
        let request = GetRegionRequest { header: sql.header, region_key };
        let response = scheduler.clone().get_region(request).await.unwrap().into_inner();
        regions.push(response.region.expect("the cluster has a store"));
    }
    assert!(regions.windows(2).all(|pair| pair[0] == pair[1]), "there is one region: {regions:?}");
    let epoch = regions[0].region_epoch.unwrap();
    assert_eq!((epoch.conf_ver, epoch.version, regions[0].peers.len()), (1, 1, 1));
    let store = regions[0].peers[0].store_id;
    assert!(sql.stub(store).await.is_some(), "the address has no scheme, and the store listens");
}

/// A second TinySQL server starts while the first one runs.
#[tokio::test]
async fn two_servers_never_get_the_same_timestamp() {
    let (cluster, mut one) = one_store().await;
    let mut other = TinySql::connect(cluster.address()).await;
    let mut newest = 0;
    for round in 0..100 {
        let next = if round % 2 == 0 { one.timestamp().await } else { other.timestamp().await };
        assert!(next > newest, "{next} is not greater than {newest}");
        newest = next;
    }
}
