//! The guarantees of a watch, on real clusters.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use proto::kvrpcpb::{CommitRequest, Context, Mutation, PrewriteRequest};
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use rpc::Cluster as _;
use test_support::cluster::testbed::wait_for_replicas;
use test_support::cluster::{Cluster, Settings, binary, status_page};
use tinykv_client::KeyRange;
use tinykv_client::error::Cause;
use tinykv_client::{Client, Config, Event, MemoryQuota, Timestamp, Watch};

use crate::gc::{channel, collect_garbage};

/// Returns a client whose watches make no progress notifications during a test. So only a wake-up delivers a change.
async fn connect(cluster: &Cluster) -> (Client, Timestamp) {
    let config = Config {
        watch_progress: Duration::from_hours(1),
        holds_safe_point: false,
        ..Config::default()
    };
    let client = Client::connect_with(cluster.address(), config).await.unwrap();
    let now = client.timestamp().await.unwrap();
    (client, now)
}

/// Commits a value for each key, and returns the event of this transaction.
async fn commit(client: &Client, keys: &[&str], value: impl Into<Bytes>) -> Event {
    let value = value.into();
    let mut txn = client.begin().await.unwrap();
    let mut changes = Vec::new();
    for key in keys {
        txn.put(key.to_string(), value.clone()).unwrap();
        changes.push((Bytes::from(key.to_string()), Some(value.clone())));
    }
    Event { at: txn.commit().await.unwrap().at().unwrap(), changes: changes.into() }
}

async fn next_commit(watch: &mut Watch) -> tinykv_client::Result<Event> {
    loop {
        let event = tokio::time::timeout(Duration::from_mins(1), watch.recv()).await.unwrap()?;
        if !event.changes.is_empty() {
            return Ok(event);
        }
    }
}

async fn split(client: &Client, key: &str) {
    client.admin().split(codec::boundary::at(key.as_bytes())).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_watch_follows_splits_and_the_loss_of_stores_and_resumes() {
    let store =
        vec!["raftstore.region-heartbeat-period=200ms", "raftstore.store-heartbeat-period=200ms"];
    let mut cluster = Cluster::start(3, &Settings { store, ..Settings::default() });
    let (client, start) = connect(&cluster).await;
    wait_for_replicas(&client).await;
    let mut watch = client.watch("b".."y", start);
    let mut events = Vec::new();
    for step in 0..5 {
        let write = async {
            match step {
                0 => {}
                1 => split(&client, "m").await,
                2.. => cluster.kill_store(step - 2),
            }
            commit(&client, &["a", "z"], "outside").await;
            commit(&client, &["b", "x"], step.to_string()).await
        };
        let (delivered, written) = tokio::join!(next_commit(&mut watch), write);
        assert_eq!(delivered.unwrap(), written);
        events.push(written);
        if step >= 2 {
            cluster.start_store(step - 2);
        }
    }
    let mut resumed = client.watch("b".."y", events[1].at);
    for event in &events[2..] {
        assert_eq!(next_commit(&mut resumed).await.unwrap(), *event);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_client_that_dies_after_its_primary_commit_is_delivered() {
    let cluster = Cluster::start(1, &Settings::default());
    let (client, start) = connect(&cluster).await;
    let mut watch = client.watch(KeyRange::prefix("secondary"), start);
    let die = async {
        let region = client.scheduler().region(b"").await.unwrap().unwrap().region;
        let context = Some(Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            ..Context::default()
        });
        let mut store = TinyKvClient::new(channel(cluster.store_address(0)).await);
        let start_version = client.timestamp().await.unwrap().get();
        let put = |key: &'static str| Mutation {
            key: key.into(),
            value: "v".into(),
            ..Mutation::default()
        };
        let mutations = vec![put("primary"), put("secondary")];
        let primary_lock = Bytes::from("primary");
        let keys = vec![primary_lock.clone()];
        let prewrite = PrewriteRequest {
            context: context.clone(),
            mutations,
            primary_lock,
            start_version,
            lock_ttl: 60_000,
        };
        assert_eq!(store.kv_prewrite(prewrite).await.unwrap().into_inner().errors, []);
        let commit_version = client.timestamp().await.unwrap().get();
        store
            .kv_commit(CommitRequest { context, start_version, keys, commit_version })
            .await
            .unwrap();
        commit_version
    };
    let (delivered, commit_ts) = tokio::join!(next_commit(&mut watch), die);
    assert_eq!(delivered.unwrap().at.get(), commit_ts);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_watch_never_skips_silently() {
    let cluster = Cluster::start(1, &Settings::default());
    let (client, start) = connect(&cluster).await;
    let is_lost = |result: tinykv_client::Result<Event>, why: &str| {
        let error = result.unwrap_err();
        assert!(matches!(error.cause(), Cause::HistoryLost(text) if text.contains(why)), "{error}");
    };
    let mut inside = client.watch(KeyRange::prefix("x/"), start);
    let mut beside = client.watch(KeyRange::prefix("a/"), start);
    let both = commit(&client, &["a/1", "x/1"], "v");
    let (first, _, written) =
        tokio::join!(next_commit(&mut inside), next_commit(&mut beside), both);
    assert_eq!(first.unwrap().at, written.at);
    let (lost, deleted) = tokio::join!(next_commit(&mut inside), client.delete_range("x/".."x0"));
    deleted.unwrap();
    is_lost(lost, "range of keys was deleted");
    let written = commit(&client, &["a/2"], "v").await;
    assert_eq!(next_commit(&mut beside).await.unwrap(), written);

    // The split also drops the index in memory.
    split(&client, "m").await;
    next_commit(&mut client.watch(KeyRange::prefix("a/"), start)).await.unwrap();
    drop(beside);
    is_lost(
        next_commit(&mut client.watch(KeyRange::prefix("x/"), start)).await,
        "range of keys was deleted",
    );
    collect_garbage(&client).await;
    is_lost(next_commit(&mut client.watch(KeyRange::prefix("a/"), written.at)).await, "safe point");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_watch_that_is_far_behind_catches_up_in_bounded_memory() {
    let cluster = Cluster::start(1, &Settings::default());
    let (client, start) = connect(&cluster).await;
    split(&client, "m").await;
    let mut written = Vec::new();
    for number in 0..60_u8 {
        let keys = [format!("a{}", 255 - number), "z".to_owned()];
        written.push(commit(&client, &[&keys[0], &keys[1]], vec![number; 100 << 10]).await);
    }
    // The second quota has room for one transaction.
    for (bytes, events) in [(4 << 20, 60), (201 << 10, 3)] {
        let client = client.clone().with_watch_memory(MemoryQuota::new(bytes, None));
        let mut watch = client.watch(.., start);
        for event in &written[..events] {
            assert!(next_commit(&mut watch).await.unwrap() == *event, "the event at {}", event.at);
        }
    }
}

/// Returns how many requests of a kind the only store has served.
fn served(cluster: &Cluster, rpc: &str) -> u64 {
    let metrics = status_page(cluster.status_addresses().last().unwrap(), "/metrics").unwrap();
    let series = format!("_count{{call=\"{rpc}\"}} ");
    metrics.lines().find_map(|line| line.split_once(&series)).unwrap().1.parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn late_watches_together_scan_once_and_read_each_value_once() {
    let cluster = Cluster::start(1, &Settings::default());
    let (client, start) = connect(&cluster).await;
    let mut written = Vec::new();
    for number in 0..12 {
        written.push(commit(&client, &["hot"], vec![number; 1 << 20]).await.at);
    }
    let follow = async |mut watch: Watch| {
        for at in &written {
            assert_eq!(next_commit(&mut watch).await.unwrap().at, *at);
        }
    };
    join_all((0..1000).map(|_| follow(client.watch(.., start)))).await;
    assert_eq!((served(&cluster, "kv_scan_changes"), served(&cluster, "kv_read_values")), (1, 12));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_backlog_is_read_without_the_quiet_regions() {
    let cluster = Cluster::start(1, &Settings::default());
    let (client, start) = connect(&cluster).await;
    for key in 'b'..='u' {
        split(&client, &key.to_string()).await;
    }
    let mut written = Vec::new();
    for key in ["a"; 100].into_iter().chain(["z"]) {
        written.push(commit(&client, &[key], "v").await);
    }
    // A window has room for 15 changes.
    let mut watch = client.with_watch_memory(MemoryQuota::new(32 << 10, None)).watch(.., start);
    for event in written {
        assert_eq!(next_commit(&mut watch).await.unwrap(), event);
    }
    assert!(served(&cluster, "kv_scan_changes") < 4 * 21);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn idle_watches_do_not_delay_another_one() {
    let cluster = Cluster::start(1, &Settings::default());
    let (client, start) = connect(&cluster).await;
    let mut idle = tokio::task::JoinSet::new();
    // More than one connection carries.
    for number in 0..1100 {
        let mut watch = client.watch(KeyRange::prefix(format!("idle{number}")), start);
        watch.recv().await.unwrap();
        idle.spawn(async move { watch.recv().await });
    }
    let mut watch = client.watch(KeyRange::prefix("busy"), start);
    watch.recv().await.unwrap();
    let written = commit(&client, &["busy"], "v").await;
    let delivered = tokio::time::timeout(Duration::from_secs(20), watch.recv()).await;
    assert_eq!(delivered.unwrap().unwrap(), written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn competing_watches_wait_for_memory_unless_a_transaction_exceeds_it() {
    let cluster = Cluster::start(1, &Settings::default());
    let (client, start) = connect(&cluster).await;
    for key in ["b", "c", "d"] {
        split(&client, key).await;
    }
    let written = commit(&client, &["a", "b", "c", "d"], vec![7; 100 << 10]).await;
    let quota = MemoryQuota::new(500 << 10, None);
    let limited = client.clone().with_watch_memory(Arc::clone(&quota));
    let follow = async |end: char| {
        let mut watch = limited.watch(..end.to_string(), start);
        assert!(next_commit(&mut watch).await.unwrap() == written, "the event is lost");
    };
    join_all(('e'..='n').map(follow)).await;
    assert_eq!(quota.used(), 0);

    let too_small = client.clone().with_watch_memory(MemoryQuota::new(300 << 10, None));
    let error = too_small.watch(.., start).recv().await.unwrap_err();
    assert!(matches!(error.cause(), Cause::HistoryLost(_)), "{error}");

    let inverted = client.watch("z".."a", start).recv().await.unwrap_err();
    assert!(matches!(inverted.cause(), Cause::Invalid(_)), "{inverted}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_command_line_prints_changes() {
    let cluster = Cluster::start(1, &Settings::default());
    let (client, start) = connect(&cluster).await;
    let first = commit(&client, &["fruit/apple"], "red").await.at;

    let mut command = Command::new(binary("tinykv-ctl"));
    command.args([
        "--scheduler",
        cluster.address(),
        "watch",
        "fruit/",
        "--since",
        &start.to_string(),
    ]);
    let mut ctl = command.stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(ctl.stdout.take().unwrap()).lines().next();
    ctl.kill().unwrap();
    ctl.wait().unwrap();
    assert_eq!(line.unwrap().unwrap(), format!("{first}  put     fruit/apple  red"));
}
