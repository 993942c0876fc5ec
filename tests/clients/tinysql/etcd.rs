//! The etcd key from which TinySQL reads the GC safe point.

use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use test_support::cluster::{Cluster, Settings};

use crate::tinysql::dial;

const SAFE_POINT: &str = "/tidb/store/gcworker/saved_safe_point";

/// TinySQL reads the safe point every ten seconds. After 99 seconds without success, all reads of all tables fail.
#[tokio::test]
async fn the_safe_point_can_be_read_without_a_store() {
    let mut cluster = Cluster::start(1, &Settings::default());
    let kv = KvClient::new(dial(cluster.address()).await.expect("the scheduler serves"));
    let read = RangeRequest { key: SAFE_POINT.into(), ..RangeRequest::default() };
    cluster.kill_store(0);
    let found = kv.clone().range(read.clone()).await.unwrap().into_inner();
    assert!(found.kvs.is_empty() && found.header.unwrap().revision >= 1, "{found:?}");
    let put = PutRequest { key: SAFE_POINT.into(), value: "413".into(), ..PutRequest::default() };
    kv.clone().put(put).await.unwrap();
    cluster.kill_scheduler();
    cluster.start_scheduler();
    let found = test_support::wait::eventually("a read after the restart", async || {
        Some(kv.clone().range(read.clone()).await.ok()?.into_inner())
    })
    .await;
    assert_eq!(found.kvs[0].value, "413", "TinySQL can parse only a decimal safe point");
}
