//! The scheduler advances the safe point of a real cluster.

use proto::StoreId;
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::kv_client::KvClient;
use proto::kvrpcpb::{CommitRequest, Context, Mutation, PrewriteRequest};
use proto::tinykvext::GcStats;
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use rpc::Cluster as _;
use rpc::lease::LEASE_PREFIX;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tinykv_client::{Client, Timestamp};
use tonic::transport::{Channel, Endpoint};

/// Waits until the service safe points of finished transactions are gone.
pub(crate) async fn leases_ended(client: &Client) {
    eventually("the end of all leases", async || {
        let holds = client.scheduler().service_safe_points().await.unwrap();
        holds.iter().all(|hold| !hold.name.starts_with(LEASE_PREFIX)).then_some(())
    })
    .await;
}

/// Collects as much garbage as backups and locks allow, and returns the safe point.
pub(crate) async fn collect_garbage(client: &Client) -> Timestamp {
    leases_ended(client).await;
    let scheduler = client.scheduler();
    scheduler.update_gc_safe_point(scheduler.timestamp().await.unwrap()).await.unwrap();
    eventually("the end of GC", async || {
        let status = scheduler.gc_status().await.unwrap();
        let is_done =
            |store: &GcStats| store.safe_point == status.safe_point && store.regions_pending == 0;
        let is_over = !status.is_running && status.stores.iter().all(is_done);
        is_over.then_some(Timestamp::new(status.safe_point))
    })
    .await
}

pub(crate) async fn channel(address: &str) -> Channel {
    Endpoint::try_from(format!("http://{address}")).unwrap().connect().await.unwrap()
}

async fn put(client: &Client, key: &'static str, value: &'static str) {
    let mut txn = client.begin().await.unwrap();
    txn.put(key, value).unwrap();
    txn.commit().await.unwrap().settled().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_safe_point_advances_by_itself_but_waits_for_an_open_transaction() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    let scheduler = client.scheduler();
    put(&client, "k", "old").await;
    let mut open = client.begin().await.unwrap();
    let start = open.start();
    put(&client, "k", "new").await;
    let is_held = async || {
        scheduler
            .service_safe_points()
            .await
            .unwrap()
            .pop()
            .filter(|hold| hold.timestamp == start.get() - 1)
    };
    let hold = eventually("a lease", is_held).await;
    for (name, value) in [("gc.life-time", "1s"), ("gc.period", "100ms")] {
        client.admin().change_setting(cluster.address(), name, value).await.unwrap();
    }
    let reached = async || {
        let status = scheduler.gc_status().await.unwrap();
        (status.stores.first()?.safe_point >= hold.timestamp).then_some(status.held_by)
    };
    assert!(eventually("the safe point", reached).await.contains(&hold.name));
    assert_eq!(open.get("k").await.unwrap().unwrap(), "old");
    open.put("other", "late").unwrap();
    open.commit().await.unwrap();

    let rejected =
        eventually("a rejection", async || client.snapshot(start).get("k").await.err()).await;
    assert!(rejected.to_string().contains("safe point"), "{rejected}");
    let mut etcd = KvClient::new(channel(cluster.address()).await);
    eventually("the key of TinySQL", async || {
        let key = "/tidb/store/gcworker/saved_safe_point".into();
        let found = etcd.range(RangeRequest { key, ..RangeRequest::default() }).await.unwrap();
        let value = found.into_inner().kvs.pop()?.value;
        (str::from_utf8(&value).unwrap().parse::<u64>().unwrap() > start.get()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn gc_waits_for_live_locks_and_resolves_committed_ones() {
    let mut cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    let scheduler = client.scheduler();
    put(&client, "a", "first").await;
    let region = scheduler.region(b"").await.unwrap().unwrap().region;
    let region_id = region.id;
    let region_epoch = region.region_epoch;
    let peer = Some(region.peers[0]);
    let context = Some(Context { region_id, region_epoch, peer, ..Context::default() });
    let mut store = TinyKvClient::new(channel(cluster.store_address(0)).await);
    let start_version = scheduler.timestamp().await.unwrap().get();
    let write =
        |key: &'static str| Mutation { key: key.into(), value: "v".into(), ..Mutation::default() };
    let mutations = vec![write("a"), write("z")];
    let primary_lock = "a".into();
    let prewrite = PrewriteRequest {
        context: context.clone(),
        mutations,
        primary_lock,
        start_version,
        lock_ttl: 3_600_000,
    };
    store.kv_prewrite(prewrite).await.unwrap();
    assert_eq!(collect_garbage(&client).await.get(), start_version - 1);
    assert!(scheduler.gc_status().await.unwrap().held_by.starts_with("a lock"));

    // The client commits only its primary key, whose record then becomes garbage.
    let commit_version = scheduler.timestamp().await.unwrap().get();
    let commit = CommitRequest { context, start_version, keys: vec!["a".into()], commit_version };
    store.kv_commit(commit).await.unwrap();
    put(&client, "a", "later").await;
    client.admin().split(codec::boundary::at(b"m")).await.unwrap();
    cluster.kill_scheduler();
    cluster.start_scheduler();
    assert!(collect_garbage(&client).await.get() > commit_version);
    assert_eq!(client.begin().await.unwrap().get("z").await.unwrap().unwrap(), "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_round_sends_no_read_to_a_region_without_locks() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    put(&client, "k", "v").await;
    let first = collect_garbage(&client).await;
    let store = client.scheduler().region(b"").await.unwrap().unwrap().region.peers[0].store_id;
    let reads =
        async || client.admin().store_load(StoreId::new(store)).await.unwrap().regions[0].snapshots;
    let before = reads().await;
    assert!(collect_garbage(&client).await > first);
    assert_eq!(reads().await, before);
}
