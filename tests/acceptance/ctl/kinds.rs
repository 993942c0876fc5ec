//! Raw and transactional keys in one cluster.

use std::process::{Command, Output};

use rpc::Cluster as _;
use serde_json::{Value, json};
use test_support::cluster::{Cluster, Settings, binary};
use test_support::wait::eventually;
use tinykv_client::Client;

fn attempt(cluster: &Cluster, line: &str) -> Output {
    let mut command = Command::new(binary("tinykv-ctl"));
    command.args(line.split(' ')).args(["--scheduler", cluster.address(), "-o", "json"]);
    command.output().expect("the binary is built")
}

/// Runs a command that must succeed.
fn run(cluster: &Cluster, line: &str) -> Vec<u8> {
    let output = attempt(cluster, line);
    // These clusters have too few stores, which `status` reports in its exit status.
    assert!(
        output.status.success() || line == "status",
        "{line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

fn ctl(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_slice(&run(cluster, line)).expect("the output is JSON")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn both_kinds_of_keys_work_at_any_boundary() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    let longest = codec::boundary::at(&[b'x'; 8 << 10]);
    for boundary in [&b"\0"[..], b"m", b"user00001", b"user00002", longest.as_slice()] {
        let parts = client.admin().split(Vec::from(boundary)).await.unwrap();
        assert_eq!(parts[1].start_key, boundary);
        let is_known = async || {
            let found = client.scheduler().region(boundary).await.ok()??;
            (found.region.start_key == boundary).then_some(())
        };
        eventually("the new region", is_known).await;
    }
    let warns = || ctl(&cluster, "status").get("warning").is_some();
    let keys = ["a", "m", "user000015", "z"];
    for key in keys {
        client.raw().put(key, "raw").await.unwrap();
    }
    assert!(!warns(), "there are only raw keys");
    let since = client.timestamp().await.unwrap();
    for value in ["old", "txn"] {
        for key in keys {
            ctl(&cluster, &format!("txn put {key} {value}"));
        }
    }
    assert!(warns());

    let now = client.timestamp().await.unwrap();
    let mut changed = Vec::new();
    let mut next = Some(bytes::Bytes::new());
    while let Some(start) = next {
        let page = client.snapshot(now).changes_page(since, start, "").await.unwrap();
        changed.extend(page.changes.into_iter().map(|(key, _)| key));
        next = page.next;
    }
    assert_eq!(changed, keys);
    assert_eq!(ctl(&cluster, &format!("gc --safe-point {}", now.get()))["removed"], 4);
    for kind in ["raw", "txn"] {
        let pairs = keys.map(|key| json!({"key": key, "value": kind}));
        assert_eq!(ctl(&cluster, &format!("{kind} scan")), json!(pairs));
        assert_eq!(ctl(&cluster, &format!("{kind} batch-get z n m a user000015")), json!(pairs));
        let reversed: Vec<_> = pairs.iter().rev().collect();
        assert_eq!(ctl(&cluster, &format!("{kind} scan --reverse")), json!(reversed));
        assert_eq!(ctl(&cluster, &format!("{kind} scan m z --reverse")), json!(reversed[1..3]));
    }
    let parts = client.admin().split("c").await.unwrap();
    assert_eq!(
        parts[1].start_key,
        codec::boundary::at(b"c"),
        "the region holds a transactional key"
    );

    for kind in ["raw", "txn"] {
        let scan = || ctl(&cluster, &format!("{kind} scan"));
        assert_eq!(scan().as_array().unwrap().len(), 4);
        ctl(&cluster, &format!("{kind} delete-range m z --yes"));
        assert_eq!(scan(), json!(["a", "z"].map(|key| json!({"key": key, "value": kind}))));
    }
    assert!(client.delete_range("z".."a").await.is_err());
    client.delete_range(..).await.unwrap();
    client.raw().delete_range(..).await.unwrap();
    assert_eq!([ctl(&cluster, "txn scan"), ctl(&cluster, "raw scan")], [json!([]), json!([])]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn small_regions_merge_by_themselves_and_a_client_follows() {
    let store =
        vec!["raftstore.region-heartbeat-period=200ms", "raftstore.split-check-period=200ms"];
    let cluster = Cluster::start(3, &Settings { store, ..Settings::default() });
    let client = Client::connect(cluster.address()).await.unwrap();
    let has_regions = async |count: usize| {
        let regions = client.scheduler().scan_regions(b"", b"", 0).await.ok()?;
        let is_replicated = regions.iter().all(|found| found.region.voters().count() == 3);
        (is_replicated && regions.len() == count).then_some(())
    };
    eventually("three replicas", async || has_regions(1).await).await;
    for (count, boundary) in (2..).zip(["g", "user00001 --raw", "w"]) {
        ctl(&cluster, &format!("split {boundary}"));
        eventually("the new region", async || has_regions(count).await).await;
    }
    let keys = ["z", "v", "h", "a"];
    for key in keys {
        client.raw().put(key, "raw").await.unwrap();
        ctl(&cluster, &format!("txn put {key} txn"));
    }
    run(&cluster, "config set schedulers schedule.split-merge-interval=1ms");
    eventually("one region", async || has_regions(1).await).await;
    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    for key in keys {
        assert_eq!(client.raw().get(key).await.unwrap().unwrap(), "raw");
        assert_eq!(snapshot.get(key).await.unwrap().unwrap(), "txn");
    }
    assert_eq!(ctl(&cluster, "check")["replicas"], 3);
    assert!(ctl(&cluster, "status")["gc"].as_str().unwrap().contains("of live data"));
}

#[test]
fn a_swap_writes_only_over_the_expected_value() {
    let cluster = Cluster::start(1, &Settings::default());
    for kind in ["raw", "txn"] {
        for (words, status) in
            [("0 --expect 1", 1), ("1", 0), ("2", 1), ("3 --expect 1", 0), ("4 --expect 1", 1)]
        {
            let line = format!("{kind} cas k {words}");
            assert_eq!(attempt(&cluster, &line).status.code(), Some(status), "{line}");
        }
        assert_eq!(ctl(&cluster, &format!("{kind} get k"))["value"], "3");
    }
}
