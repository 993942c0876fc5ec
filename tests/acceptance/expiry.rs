//! Raw keys with a time to live, on real clusters.

use std::collections::BTreeSet;
use std::time::Duration;

use rpc::Cluster as _;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tinykv_client::{Client, Swap};

/// Returns the number of records in all column families of the first region.
async fn records(client: &Client) -> u64 {
    let hashed = client.admin().hash_replicas(b"", &mut BTreeSet::new()).await.unwrap();
    let (_, hash) = hashed.readable().next().unwrap();
    hash & u64::from(u32::MAX)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn expired_keys_disappear_and_their_records_are_removed() {
    let cluster =
        Cluster::start(1, &Settings { store: vec!["reclaim-period=1s"], ..Settings::default() });
    let client = Client::connect(cluster.address()).await.unwrap();
    let raw = client.raw();
    let brief = raw.with_ttl(Duration::from_millis(1));
    let pairs: Vec<_> = (0..3000).map(|number| (format!("a{number}").into(), "v".into())).collect();
    brief.batch_put(&pairs).await.unwrap();
    assert_eq!(brief.compare_and_swap("b", None, "v").await.unwrap(), Swap::Done);
    brief.put("c", "brief").await.unwrap();
    raw.put("c", "permanent").await.unwrap();
    // These leave stale records, which are not due for a day.
    for key in ["d", "e"] {
        raw.with_ttl(Duration::from_hours(24)).put(key, "long").await.unwrap();
    }
    raw.delete("d").await.unwrap();
    raw.put("e", "permanent").await.unwrap();
    let only_c = async || {
        (raw.scan(.."e").limit(2).await.unwrap() == [("c".into(), "permanent".into())])
            .then_some(())
    };
    eventually("the expiry", only_c).await;
    eventually("the removal", async || (records(&client).await == 2).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn backups_and_exports_keep_the_expiry() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name).display().to_string();
    let old = Cluster::start(1, &Settings::default());
    old.ctl_with(["raw", "put", "session", "ada", "--ttl", "1h"]).success();
    old.ctl_with(["backup", &path("backup")]).success();
    let lines = old.ctl_with(["export"]).success();
    assert!(
        lines.starts_with(r#"{"key":"session","value":"ada","raw":true,"expires_ms":"#),
        "{lines}"
    );
    std::fs::write(path("lines"), &lines).unwrap();
    drop(old);

    for command in [["restore", &path("backup")], ["import", &path("lines")]] {
        let new = Cluster::start(1, &Settings::default());
        new.ctl_with(command).success();
        assert_eq!(new.ctl_with(["export"]).success(), lines);
        let shown = new.ctl_with(["raw", "get", "session"]).success();
        assert!(shown.contains("ada\nttl_seconds  3"), "{shown}");
    }
}
