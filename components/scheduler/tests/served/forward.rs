//! What clients can do to an external etcd through a scheduler.

use std::sync::Arc;

use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, TxnRequest, WatchRequest,
};
use scheduler::config::Config;
use test_etcd::Etcd;
use tonic::Code;
use tonic::codegen::tokio_stream::once;
use util::clock::SystemClock;
use util::units::{ByteSize, Period};

use crate::etcd::{put, read};
use crate::fixture::{Fixture, channel, config, eventually};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

async fn start(etcd: &Etcd, quota: ByteSize) -> Fixture {
    let mut config = Config { etcd_endpoints: etcd.urls.clone(), ..config() };
    config.etcd.quota = quota;
    Fixture::with(config, Arc::new(SystemClock)).await
}

fn range(key: &str, end: &'static str) -> RangeRequest {
    RangeRequest { range_end: end.into(), ..read(key) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_reach_only_their_own_keys_and_get_bounded_responses() {
    let etcd = Etcd::start().await;
    let fixture = start(&etcd, ByteSize::mib(16)).await;
    let mut kv = fixture.kv();
    let safe_point = "/tidb/store/gcworker/saved_safe_point";
    kv.put(put(safe_point, "7")).await.unwrap();
    assert_eq!(kv.range(read(safe_point)).await.unwrap().into_inner().kvs[0].value, "7");
    kv.range(read("health")).await.unwrap();
    let mut direct = KvClient::new(channel(&etcd.url).await);
    direct.put(put("/tidb/large", &"x".repeat(1 << 20))).await.unwrap();
    let lease = LeaseGrantRequest { ttl: 60, id: 0 };
    let rejections = [
        (kv.range(range("/pd/", "/pd0")).await.err(), Code::PermissionDenied),
        (kv.range(range("health", "\0")).await.err(), Code::PermissionDenied),
        (kv.put(put("/pd/7/tokens/ada", "")).await.err(), Code::PermissionDenied),
        (kv.put(put("/tidb/a", &"x".repeat(1024))).await.err(), Code::InvalidArgument),
        (kv.range(range("/tidb/", "/tidb0")).await.err(), Code::OutOfRange),
        (kv.put(PutRequest { lease: 1, ..put("/tidb/a", "") }).await.err(), Code::Unimplemented),
        (kv.txn(TxnRequest::default()).await.err(), Code::Unimplemented),
        (fixture.leases().lease_grant(lease).await.err(), Code::Unimplemented),
        (fixture.watches().watch(once(WatchRequest::default())).await.err(), Code::Unimplemented),
    ];
    for (number, (rejected, code)) in rejections.into_iter().enumerate() {
        assert_eq!(rejected.map(|status| status.code()), Some(code), "request {number}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_have_no_more_keys_than_fit_into_a_response() {
    let etcd = Etcd::start().await;
    let fixture = start(&etcd, ByteSize::mib(16)).await;
    let mut kv = fixture.kv();
    for number in 0..256 {
        kv.put(put(&format!("/tidb/{number}"), &"x".repeat(1000))).await.unwrap();
    }
    assert_eq!(kv.put(put("/tidb/more", "")).await.unwrap_err().message(), NO_SPACE);
    assert_eq!(kv.range(range("/tidb/", "/tidb0")).await.unwrap().into_inner().kvs.len(), 256);
    kv.put(put("/tidb/0", "")).await.expect("the key exists");
    let delete = DeleteRangeRequest { key: "/tidb/0".into(), ..DeleteRangeRequest::default() };
    kv.delete_range(delete).await.unwrap();
    kv.put(put("/tidb/more", "")).await.expect("there is room again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_versions_of_a_key_do_not_fill_etcd() {
    let etcd = Etcd::start().await;
    let fixture = start(&etcd, ByteSize::kib(64)).await;
    let overwrite = || async { fixture.kv().put(put("/tidb/a", &"x".repeat(1000))).await };
    assert_eq!(eventually(overwrite, Result::is_err).await.unwrap_err().message(), NO_SPACE);
    assert_eq!(fixture.kv().range(read("/tidb/a")).await.unwrap().into_inner().count, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_schedulers_compact_etcd() {
    let etcd = Etcd::start().await;
    let mut config = Config { etcd_endpoints: etcd.urls.clone(), ..config() };
    config.etcd.history = Period::millis(50);
    let fixture = Fixture::with(config, Arc::new(SystemClock)).await;
    let first =
        || async { fixture.kv().range(RangeRequest { revision: 1, ..read("/tidb/a") }).await };
    let rejected = eventually(first, Result::is_err).await.unwrap_err();
    assert!(rejected.message().contains("compacted"), "{rejected}");
}
