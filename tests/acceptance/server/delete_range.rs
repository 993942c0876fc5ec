//! Range deletes as TiKV's clients send them, and the locks that these clients leave.

use engine::{Cf, Durability, Engine, Layout, OpenMode, Recovery, Rocks, WriteBatch};
use proto::kvrpcpb::Context;
use proto::tikvpb::tikv_client::TikvClient;
use proto::tikvpb::{
    CommitRequest, DeleteRangeRequest, Mutation, PrewriteRequest, UnsafeDestroyRangeRequest,
};
use rpc::Cluster as _;
use storage::mvcc::{Lock, WriteKind, encode_user_key};
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tinykv_client::Client;
use tonic::transport::{Channel, Endpoint};

async fn now(client: &Client) -> u64 {
    client.timestamp().await.unwrap().get()
}

/// Returns a prewrite whose locks outlive the test. The first key is the primary key.
fn prewrite(context: &Context, keys: [&'static str; 2], start_version: u64) -> PrewriteRequest {
    let puts =
        keys.map(|key| Mutation { key: key.into(), value: "v".into(), ..Default::default() });
    PrewriteRequest {
        context: Some(context.clone()),
        mutations: puts.into(),
        primary_lock: keys[0].into(),
        start_version,
        lock_ttl: 3_600_000,
        ..Default::default()
    }
}

/// Returns the context of the first region, and a connection to its store.
async fn first_region(client: &Client) -> (Context, TikvClient<Channel>) {
    let found = client.scheduler().region(b"").await.unwrap().unwrap().region;
    let region_epoch = found.region_epoch;
    let peer = Some(found.peers[0]);
    let region = Context { region_id: found.id, region_epoch, peer, ..Context::default() };
    let url = format!("http://{}", client.scheduler().stores(false).await.unwrap()[0].address);
    (region, TikvClient::new(Endpoint::try_from(url).unwrap().connect().await.unwrap()))
}

/// Runs `tinykv-ctl`, and returns its output and its errors.
fn ctl(cluster: &Cluster, line: &str) -> String {
    let finished = cluster.ctl_with(line.split(' '));
    finished.stdout + &finished.stderr
}

/// Runs `tinykv-ctl locks`, and returns the key, the primary key and the state of each row.
fn locks(cluster: &Cluster, options: &str) -> Vec<String> {
    let table = ctl(cluster, &format!("locks --older-than {options}"));
    let rows = table.lines().skip(1).map(|row| row.split_whitespace().collect::<Vec<_>>());
    rows.map(|cells| [&cells[..2], &cells[4..]].concat().join(" ")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn range_delete_without_a_version_keeps_transactions_atomic() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    client.raw().put("a", "raw").await.unwrap();
    let (region, mut store) = first_region(&client).await;

    for (destroys, secondary) in [(false, "w"), (false, "x"), (true, "y")] {
        // One transaction is committed only at its primary key, and another one is alive.
        let start_version = now(&client).await;
        let alive = now(&client).await;
        for (keys, ts) in [(["a", secondary], start_version), (["z", "h"], alive)] {
            let response =
                store.kv_prewrite(prewrite(&region, keys, ts)).await.unwrap().into_inner();
            assert!(response.region_error.is_none() && response.errors.is_empty(), "{response:?}");
        }
        let context = Some(region.clone());
        let commit_version = now(&client).await;
        let commit =
            CommitRequest { context, start_version, keys: vec!["a".into()], commit_version };
        store.kv_commit(commit).await.unwrap();

        let error = if destroys {
            for boundary in [b"c", b"n"] {
                client.admin().split(codec::boundary::at(boundary)).await.unwrap();
            }
            let empty = store.unsafe_destroy_range(UnsafeDestroyRangeRequest::default()).await;
            assert!(empty.unwrap().into_inner().error.contains("needs a start key"));
            let range = UnsafeDestroyRangeRequest {
                context: None,
                start_key: "a".into(),
                end_key: "m".into(),
            };
            store.unsafe_destroy_range(range).await.unwrap().into_inner().error
        } else {
            let context = Some(region.clone());
            let range = DeleteRangeRequest { context, end_key: "m".into(), ..Default::default() };
            store.kv_delete_range(range).await.unwrap().into_inner().error
        };
        assert_eq!(error, "");
        let snapshot = client.snapshot(client.timestamp().await.unwrap());
        for key in ["a", "h", secondary, "z"] {
            assert_eq!(snapshot.get(key).await.unwrap().is_some(), key == secondary, "{key}");
        }
    }
    assert_eq!(client.raw().get("a").await.unwrap().unwrap(), "raw");
    let is_logged = |line: &str| line.contains("deleting a range") && line.contains("caller: 127.");
    eventually("a log line with the caller", async || {
        cluster.logs().any(|(_, log)| log.lines().any(is_logged)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn last_lock_scan_is_not_reused_for_the_primary_key_of_a_lock_that_it_has_left() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    client.raw().put("a", "raw").await.unwrap();
    let (region, mut store) = first_region(&client).await;
    let start_version = now(&client).await;
    store.kv_prewrite(prewrite(&region, ["m", "z"], start_version)).await.unwrap();
    let commit_version = now(&client).await;
    let context = Some(region);
    let keys = vec!["m".into()];
    let commit = CommitRequest { context: context.clone(), start_version, keys, commit_version };
    store.kv_commit(commit).await.unwrap();
    for (start, end) in [("a", "b"), ("m", "n")] {
        let range = DeleteRangeRequest {
            context: context.clone(),
            start_key: start.into(),
            end_key: end.into(),
            ..Default::default()
        };
        assert_eq!(store.kv_delete_range(range).await.unwrap().into_inner().error, "");
    }
    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    assert_eq!(snapshot.get("m").await.unwrap(), None);
    assert_eq!(snapshot.get("z").await.unwrap().unwrap(), "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn backup_of_a_time_before_a_transactional_range_delete_is_rejected() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    ctl(&cluster, "txn put a 1");
    let before = now(&client).await;
    client.raw().delete_range(..).await.unwrap();
    let saved = ctl(&cluster, &format!("backup raw --at {before}"));
    assert!(saved.contains("keys       1\n"), "{saved}");
    client.delete_range("a".."b").await.unwrap();
    let rejected = ctl(&cluster, &format!("backup before --at {before}"));
    assert!(rejected.contains("may have been deleted"), "{rejected}");
    assert!(!ctl(&cluster, "safe-point list").contains("backup-"));
    ctl(&cluster, "txn put b 2");
    let saved = ctl(&cluster, &format!("backup after --at {}", now(&client).await));
    assert!(saved.contains("keys       1\n"), "{saved}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn ctl_lists_locks_and_rolls_back_live_ones_only_by_force() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    client.raw().put("a", "raw").await.unwrap();
    let (region, mut store) = first_region(&client).await;
    let start_version = now(&client).await;
    store.kv_prewrite(prewrite(&region, ["a", "b"], start_version)).await.unwrap();
    store.kv_prewrite(prewrite(&region, ["c", "d"], now(&client).await)).await.unwrap();
    let commit_version = now(&client).await;
    let keys = vec!["a".into()];
    let commit = CommitRequest { context: Some(region), start_version, keys, commit_version };
    store.kv_commit(commit).await.unwrap();
    let locks = |options| locks(&cluster, options);
    assert!(locks("1h").is_empty());
    assert_eq!(locks("0s"), ["b a prewrite locked", "c c prewrite locked", "d c prewrite locked"]);
    assert_eq!(
        locks("0s --resolve"),
        ["b a prewrite committed", "c c prewrite locked", "d c prewrite locked"]
    );
    assert_eq!(
        locks("0s --resolve --force"),
        ["c c prewrite rolled back", "d c prewrite rolled back"]
    );
    assert!(locks("0s").is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn ctl_rolls_back_a_lock_at_a_future_timestamp() {
    let mut cluster = Cluster::start(1, &Settings::default());
    ctl(&cluster, "txn put a 1");
    let client = Client::connect(cluster.address()).await.unwrap();
    let in_ten_minutes = now(&client).await + 600_000 * proto::Timestamp::PER_MS;
    cluster.stop_store(0);
    // A store that reaches the scheduler rejects such a lock, so it is written to the disk.
    let path = cluster.data_of(0).join("kv");
    let config = engine::Config::default();
    let kv =
        Rocks::open(&path, Layout::Kv, &config, OpenMode::CreateIfMissing, Recovery::PointInTime);
    let lock = Lock {
        primary: "a".into(),
        ts: in_ten_minutes.into(),
        ttl: 3000,
        kind: WriteKind::Delete,
        short_value: None,
        min_commit_ts: 0.into(),
        is_async: false,
        txn_size: 0,
    };
    let mut batch = WriteBatch::new();
    batch.put(Cf::Lock, encode_user_key(b"a"), lock.to_bytes());
    kv.unwrap().write(&batch, Durability::Synced).unwrap();
    cluster.start_store(0);

    assert_eq!(locks(&cluster, "1h --resolve"), ["a a prewrite locked"]);
    assert_eq!(locks(&cluster, "1h --resolve --force"), ["a a prewrite rolled back"]);
    assert!(ctl(&cluster, "txn put a 2").contains("written"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn store_recovers_an_abandoned_async_commit_for_our_client() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    client.raw().put("a", "raw").await.unwrap();
    let (region, mut store) = first_region(&client).await;
    let request = PrewriteRequest {
        lock_ttl: 1,
        use_async_commit: true,
        secondaries: vec!["b".into()],
        ..prewrite(&region, ["a", "b"], now(&client).await)
    };
    assert_ne!(store.kv_prewrite(request).await.unwrap().into_inner().min_commit_ts, 0);
    assert_eq!(client.begin().await.unwrap().get("b").await.unwrap().unwrap(), "v");
}
