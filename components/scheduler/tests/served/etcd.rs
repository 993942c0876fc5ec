//! etcd's API, which is the same on a single scheduler and on an external etcd.

use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, MemberListRequest, PutRequest, RangeRequest,
    RangeResponse, StatusRequest, TxnRequest,
};
use proto::mvccpb::KeyValue;
use scheduler::config::Config;
use test_support::etcd::Etcd;
use tonic::Code;
use util::Rng;
use util::clock::SystemClock;

use crate::fixture::{Fixture, config};

pub(crate) const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }
}

pub(crate) fn read(key: &str) -> RangeRequest {
    RangeRequest { key: bytes(key), ..RangeRequest::default() }
}

pub(crate) fn range(key: &str, end: &str) -> RangeRequest {
    RangeRequest { range_end: bytes(end), ..read(key) }
}

fn delete(key: &str, end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(key), range_end: bytes(end), prev_kv: false }
}

async fn get(fixture: &Fixture, request: RangeRequest) -> RangeResponse {
    let response = fixture.kv().range(request).await.unwrap().into_inner();
    assert!(response.header.is_some(), "etcd's client panics without a header");
    response
}

/// Starts a single scheduler, and one on `etcd`.
async fn both_backends(etcd: &Etcd) -> [Fixture; 2] {
    let external = Config { etcd_endpoints: etcd.urls.clone(), ..config() };
    [Fixture::new().await, Fixture::with(external, Arc::new(SystemClock)).await]
}

/// Every TinySQL server sends this request. If it fails for 99 seconds, all reads fail.
#[tokio::test]
async fn missing_key_reads_empty_and_member_urls_are_reachable() {
    let fixture = Fixture::new().await;
    let found = get(&fixture, read("/tidb/store/gcworker/saved_safe_point")).await;
    assert!(found.kvs.is_empty() && found.header.unwrap().revision == 1);
    let members = ClusterClient::new(fixture.channel.clone())
        .member_list(MemberListRequest::default())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(members.members.len(), 1);
    crate::fixture::channel(&members.members[0].client_urls[0]).await;
    let status = MaintenanceClient::new(fixture.channel.clone())
        .status(StatusRequest::default())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(status.leader, members.members[0].id);
    let header = status.header.unwrap();
    assert!(header.cluster_id == fixture.cluster_id && header.raft_term > 0);
}

#[tokio::test]
async fn acknowledged_writes_survive_a_crash() {
    let fixture = Fixture::new().await;
    for number in 0..5 {
        fixture.kv().put(put(&format!("/tidb/{number}"), "v")).await.unwrap();
    }
    let fixture = fixture.crash(&config(), Arc::new(SystemClock)).await;
    assert_eq!(get(&fixture, range("/tidb/", "/tidb0")).await.count, 5);
    fixture.kv().delete_range(delete("/tidb/1", "/tidb/3")).await.unwrap();
    let fixture = fixture.crash(&config(), Arc::new(SystemClock)).await;
    assert_eq!(get(&fixture, range("/tidb/", "/tidb0")).await.count, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_backends_reject_the_same_requests() {
    let etcd = Etcd::start().await;
    for fixture in both_backends(&etcd).await {
        let mut kv = fixture.kv();
        kv.range(read("health")).await.unwrap();
        let mut leases = LeaseClient::new(fixture.channel.clone());
        let rejections = [
            (kv.range(range("/pd/", "/pd0")).await.err(), Code::PermissionDenied),
            (kv.range(range("health", "\0")).await.err(), Code::PermissionDenied),
            (kv.put(put("/pd/7/tokens/ada", "")).await.err(), Code::PermissionDenied),
            (kv.delete_range(delete("/", "/tidb0")).await.err(), Code::PermissionDenied),
            (kv.put(put("/tidb/a", &"x".repeat(1024))).await.err(), Code::InvalidArgument),
            (
                kv.range(RangeRequest { revision: 1, ..read("/tidb/a") }).await.err(),
                Code::Unimplemented,
            ),
            (
                kv.put(PutRequest { lease: 1, ..put("/tidb/a", "") }).await.err(),
                Code::Unimplemented,
            ),
            (kv.txn(TxnRequest::default()).await.err(), Code::Unimplemented),
            (
                leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.err(),
                Code::Unimplemented,
            ),
        ];
        for (number, (rejected, code)) in rejections.into_iter().enumerate() {
            assert_eq!(rejected.map(|status| status.code()), Some(code), "request {number}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_backends_limit_the_number_of_keys() {
    let etcd = Etcd::start().await;
    for fixture in both_backends(&etcd).await {
        let mut kv = fixture.kv();
        for number in 0..256 {
            kv.put(put(&format!("/tidb/{number}"), &"x".repeat(1000))).await.unwrap();
        }
        assert_eq!(kv.put(put("/tidb/more", "")).await.unwrap_err().message(), NO_SPACE);
        assert_eq!(get(&fixture, range("/tidb/", "/tidb0")).await.kvs.len(), 256);
        kv.put(put("/tidb/0", "")).await.expect("the key exists");
        kv.delete_range(delete("/tidb/0", "")).await.unwrap();
        kv.put(put("/tidb/more", "")).await.expect("there is room again");
    }
}

/// Sends a random request, and returns the response without its revisions.
async fn random_request(fixture: &Fixture, rng: &mut Rng) -> String {
    let pairs =
        |kvs: Vec<KeyValue>| kvs.into_iter().map(|kv| (kv.key, kv.value)).collect::<Vec<_>>();
    let key = format!("/tidb/{}", rng.below(6));
    let end = if rng.chance(1, 2) { format!("/tidb/{}", rng.below(7)) } else { String::new() };
    let prev_kv = rng.chance(1, 2);
    match rng.below(6) {
        0 => {
            let request = DeleteRangeRequest { prev_kv, ..delete(&key, &end) };
            let response = fixture.kv().delete_range(request).await.unwrap().into_inner();
            format!("deleted {} {:?}", response.deleted, pairs(response.prev_kvs))
        }
        1 | 2 => {
            let request = PutRequest { prev_kv, ..put(&key, &rng.below(100).to_string()) };
            let response = fixture.kv().put(request).await.unwrap().into_inner();
            format!("put {:?}", response.prev_kv.map(|kv| kv.value))
        }
        _ => {
            let limit = i64::try_from(rng.below(4)).unwrap();
            let keys_only = rng.chance(1, 4);
            let count_only = rng.chance(1, 4);
            let response =
                get(fixture, RangeRequest { limit, keys_only, count_only, ..range(&key, &end) })
                    .await;
            // etcd 3.4 stops counting after the limit.
            let count = (limit == 0).then_some(response.count);
            format!("found {count:?} {} {:?}", response.more, pairs(response.kvs))
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_key_space_responds_like_a_real_etcd() {
    let etcd = Etcd::start().await;
    let [local, external] = both_backends(&etcd).await;
    let seed = util::clock::Clock::seed(&SystemClock);
    let mut local_rng = Rng::new(seed);
    let mut external_rng = Rng::new(seed);
    for step in 0..300 {
        let ours = random_request(&local, &mut local_rng).await;
        let theirs = random_request(&external, &mut external_rng).await;
        assert_eq!(ours, theirs, "seed {seed}, step {step}");
    }
}
