//! What clients can do to an external etcd through a scheduler.

use std::sync::Arc;

use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{RangeRequest, StatusRequest};
use proto::pdpb::UpdateServiceGcSafePointRequest;
use proto::pdpb::pd_client::PdClient;
use proto::schedulerpb::{AllocIdRequest, PutStoreRequest};
use scheduler::config::Config;
use test_support::etcd::Etcd;
use test_support::wait::repeat_until;
use tonic::Code;
use util::clock::SystemClock;
use util::units::{ByteSize, Period};

use crate::etcd::{NO_SPACE, put, range, read};
use crate::fixture::{Fixture, channel, config, store};

async fn start(etcd: &Etcd, quota: ByteSize) -> Fixture {
    let mut config = Config { etcd_endpoints: etcd.urls.clone(), ..config() };
    config.etcd.quota = quota;
    Fixture::with(config, Arc::new(SystemClock)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_responses_of_etcd_are_not_read() {
    let etcd = Etcd::start().await;
    let fixture = start(&etcd, ByteSize::mib(16)).await;
    let mut direct = KvClient::new(channel(&etcd.url).await);
    direct.put(put("/tidb/large", &"x".repeat(1 << 20))).await.unwrap();
    let rejected = fixture.kv().range(range("/tidb/", "/tidb0")).await.unwrap_err();
    assert_eq!(rejected.code(), Code::OutOfRange);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_versions_of_a_key_do_not_fill_etcd() {
    let etcd = Etcd::start().await;
    let fixture = start(&etcd, ByteSize::kib(64)).await;
    let overwrite = || async { fixture.kv().put(put("/tidb/a", &"x".repeat(1000))).await };
    assert_eq!(repeat_until(overwrite, Result::is_err).await.unwrap_err().message(), NO_SPACE);
    assert_eq!(fixture.kv().range(read("/tidb/a")).await.unwrap().into_inner().count, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_schedulers_compact_etcd() {
    let etcd = Etcd::start().await;
    let mut config = Config { etcd_endpoints: etcd.urls.clone(), ..config() };
    config.etcd.history = Period::millis(50);
    let _fixture = Fixture::with(config, Arc::new(SystemClock)).await;
    let direct = KvClient::new(channel(&etcd.url).await);
    let first =
        || async { direct.clone().range(RangeRequest { revision: 1, ..read("/tidb/a") }).await };
    let rejected = repeat_until(first, Result::is_err).await.unwrap_err();
    assert!(rejected.message().contains("compacted"), "{rejected}");
}

async fn wait_until_leading(fixture: &Fixture) {
    let allocate = || async {
        fixture.client.clone().alloc_id(AllocIdRequest { header: fixture.header() }).await
    };
    repeat_until(allocate, Result::is_ok).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scheduler_starts_on_a_full_etcd_and_frees_its_space() {
    let etcd = Etcd::start_with_quota(4 << 20).await;
    let direct = channel(&etcd.url).await;
    let large = put("/tidb/large", &"x".repeat(100_000));
    let overwrite = || async { KvClient::new(direct.clone()).put(large.clone()).await };
    assert_eq!(repeat_until(overwrite, Result::is_err).await.unwrap_err().message(), NO_SPACE);
    wait_until_leading(&start(&etcd, ByteSize::mib(1)).await).await;
    let status =
        MaintenanceClient::new(direct).status(StatusRequest {}).await.unwrap().into_inner();
    assert!(status.errors.is_empty() && status.db_size < 1 << 20, "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_safe_points_and_stores_do_not_fill_etcd() {
    let etcd = Etcd::start_with_quota(8 << 20).await;
    let mut fixture = start(&etcd, ByteSize::mib(1)).await;
    wait_until_leading(&fixture).await;
    fixture.bootstrap(1).await;
    let pd = PdClient::new(fixture.channel.clone());
    // As one record, these writes would have 25 MB.
    for number in 0..1000 {
        let request = UpdateServiceGcSafePointRequest {
            header: fixture.header(),
            service_id: format!("{:0100}", number % 240).into(),
            ttl: 3600,
            safe_point: number + 1,
        };
        // A busy machine may let the lease expire.
        let update = || {
            let mut pd = pd.clone();
            let request = request.clone();
            async move { pd.update_service_gc_safe_point(request).await }
        };
        repeat_until(update, Result::is_ok).await.unwrap();
    }
    let status = MaintenanceClient::new(channel(&etcd.url).await).status(StatusRequest {}).await;
    assert!(status.unwrap().into_inner().db_size < 4 << 20);
    let mut large = store(2);
    large.host = "x".repeat(2000);
    let request = PutStoreRequest { header: fixture.header(), store: Some(large) };
    assert!(fixture.client.put_store(request).await.unwrap_err().message().contains("too long"));
}
