//! What clients can do to an external etcd through a scheduler.

use std::sync::Arc;

use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::kv_client::KvClient;
use scheduler::config::Config;
use test_support::etcd::Etcd;
use tonic::Code;
use util::clock::SystemClock;
use util::units::{ByteSize, Period};

use crate::etcd::{NO_SPACE, put, range, read};
use crate::fixture::{Fixture, channel, config, eventually};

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
    assert_eq!(eventually(overwrite, Result::is_err).await.unwrap_err().message(), NO_SPACE);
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
    let rejected = eventually(first, Result::is_err).await.unwrap_err();
    assert!(rejected.message().contains("compacted"), "{rejected}");
}
