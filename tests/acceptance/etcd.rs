//! The etcd layer on a real cluster, stopped at points that a client cannot choose. `tests/clients/etcd-layer` has the tests with clients.

use std::cell::Cell;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use etcd_layer::{Error, Layer, Member, Warning};
use futures_util::future::join_all;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
};
use proto::kvrpcpb;
use proto::metapb::{Peer, Region};
use proto::v3lockpb::LockRequest;
use proto::{StoreId, Timestamp};
use rpc::failure::Failure;
use rpc::keys::encode;
use rpc::{Cluster as _, Environment, Network, Rpc};
use test_support::cluster::testbed::wait_for_replicas;
use test_support::cluster::{Cluster, Settings, ctl};
use test_support::wait::{TIMEOUT, eventually, until};
use tinykv_client::{Atomic, Client, Config, RESERVED_PREFIX, Transaction};
use tokio::sync::{Notify, SetOnce};
use tokio::time::timeout;
use util::Rng;
use util::clock::SystemClock;

/// Returns a layer, and a client that can write its keys.
async fn connect(cluster: &Cluster) -> (Layer, Client) {
    let patience = Duration::from_secs(5);
    let config =
        Config { operation_total: patience, transact_total: patience, ..Config::default() };
    let client = Client::connect_with(cluster.address(), config).await.unwrap();
    (Layer::new(client.clone(), Member::default()), client.with_reserved_keys())
}

/// Returns a stored key of a lease. `docs/internals/etcd-layer.md` lists them.
fn stored(kind: &str, lease: i64, suffix: &str) -> Vec<u8> {
    [RESERVED_PREFIX, kind.as_bytes(), &lease.to_be_bytes(), suffix.as_bytes()].concat()
}

/// Returns the stored key of a key of a client.
fn record(key: &str) -> Vec<u8> {
    [RESERVED_PREFIX, b"k", key.as_bytes()].concat()
}

async fn split(client: &Client, key: &str) {
    client.admin().split(codec::boundary::at(&record(key))).await.unwrap();
}

/// Blocks the writers of a key until the transaction ends.
async fn block(client: &Client, key: Vec<u8>) -> Transaction {
    let mut holder = client.begin().await.unwrap();
    holder.lock_keys([key]).await.unwrap();
    holder
}

async fn grant_with_key(layer: &Layer, id: i64, ttl: i64) {
    layer.lease_grant(LeaseGrantRequest { ttl, id }).await.unwrap();
    let put = PutRequest { key: id.to_string().into(), lease: id, ..PutRequest::default() };
    layer.put(put).await.unwrap();
}

async fn exists(layer: &Layer<impl Environment>, key: &'static str) -> bool {
    let read = RangeRequest { key: key.into(), ..RangeRequest::default() };
    layer.range(read).await.unwrap().count == 1
}

/// Does the background work until a key has expired.
async fn await_expiry(layer: &Layer<impl Environment>, key: &'static str, warn: impl Fn(Warning)) {
    tokio::select! {
        never = Box::pin(layer.run(warn)) => match never {},
        () = until("the expiry", async || !exists(layer, key).await) => {}
    }
}

/// Recovers a cluster of three stores from the first one.
async fn recover(cluster: &mut Cluster, client: &Client) {
    wait_for_replicas(client).await;
    eventually("equal replicas", async || cluster.ctl("check").result().ok()).await;
    let mut lost = client.scheduler().stores(false).await.unwrap();
    lost.retain(|store| store.address != cluster.store_address(0));
    let lost = format!("--lost={},{}", lost[0].id, lost[1].id);
    (0..3).for_each(|store| cluster.kill_store(store));
    ctl(["recover", cluster.data_of(0).to_str().unwrap(), "--yes", &lost]).success();
    cluster.start_store(0);
    until("a leader", async || client.get("any").await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_lease_expires_between_a_recovery_and_its_renewal() {
    let mut cluster = Cluster::start(3, &Settings::default());
    let (layer, client) = connect(&cluster).await;
    grant_with_key(&layer, 1, 3600).await;
    grant_with_key(&layer, 2, 2).await;
    recover(&mut cluster, &client).await;

    let holder = block(&client, stored("l", 1, "r")).await;
    let has_failed = Cell::new(false);
    let on_warning = |warning| has_failed.set(matches!(warning, Warning::RepairFailed(_)));
    let mut expiry = Box::pin(await_expiry(&layer, "2", on_warning));
    timeout(Duration::from_secs(8), &mut expiry).await.expect_err("the repair cannot finish");
    tokio::select! {
        () = &mut expiry => panic!("the lease has expired before the repair"),
        () = until("the error of the repair", async || has_failed.get()) => {}
    }
    drop(holder);
    expiry.await;
    assert!(exists(&layer, "1").await);
}

enum Fault {
    /// The scheduler knows no region at the first key of the layer.
    Gap,
    /// Each request to a store takes this much longer.
    Latency(Duration),
    Outage(Arc<Outage>),
}

/// A region that does not respond.
struct Outage {
    region: u64,
    /// The requests wait for this.
    end: SetOnce<()>,
}

struct Faulty(Network, Fault);

/// Returns another client of the same cluster.
fn faulty_client(client: &Client, config: Config, fault: Fault) -> Client<Faulty> {
    let network = Faulty(Network::new(client.scheduler().clone(), &config), fault);
    Client::with_environment(network, config, Arc::new(SystemClock), Rng::new(1))
}

fn faulty_layer(client: &Client, config: Config, fault: Fault) -> Layer<Faulty> {
    Layer::new(faulty_client(client, config, fault), Member::default())
}

impl Environment for Faulty {
    async fn region(&self, key: &[u8]) -> rpc::Result<Option<(Region, Option<Peer>)>> {
        let is_unknown = matches!(self.1, Fault::Gap) && key == encode(RESERVED_PREFIX);
        if is_unknown { Ok(None) } else { self.0.region(key).await }
    }

    async fn sleep(&self, duration: Duration) {
        self.0.sleep(duration).await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(task);
    }

    async fn timestamp(&self) -> rpc::Result<Timestamp> {
        self.0.timestamp().await
    }

    async fn set_service_safe_point(
        &self,
        name: &str,
        at: Timestamp,
        period: Duration,
    ) -> rpc::Result<Timestamp> {
        self.0.set_service_safe_point(name, at, period).await
    }

    async fn call<R: Rpc>(
        &self,
        request: &R,
        context: kvrpcpb::Context,
    ) -> Result<R::Response, Failure> {
        match &self.1 {
            Fault::Latency(latency) => self.sleep(*latency).await,
            Fault::Outage(outage) if outage.region == context.region_id => {
                outage.end.wait().await;
            }
            Fault::Outage(_) | Fault::Gap => {}
        }
        self.0.call(request, context).await
    }

    fn forget_store(&self, store: StoreId) {
        self.0.forget_store(store);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn leases_expire_after_a_recovery_while_another_region_is_unknown() {
    let mut cluster = Cluster::start(3, &Settings::default());
    let (layer, client) = connect(&cluster).await;
    grant_with_key(&layer, 1, 2).await;
    recover(&mut cluster, &client).await;

    await_expiry(&faulty_layer(&client, Config::default(), Fault::Gap), "1", drop).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn blocked_revokes_do_not_stop_the_expiry_of_a_large_lease() {
    let cluster = Cluster::start(1, &Settings::default());
    let (layer, client) = connect(&cluster).await;
    let mut holder = client.begin().await.unwrap();
    for id in 100..150 {
        grant_with_key(&layer, id, 2).await;
        holder.lock_keys([stored("a", id, &id.to_string())]).await.unwrap();
    }
    grant_with_key(&layer, 1, 4).await;
    for number in 0..320 {
        let key = format!("large/{number}").into();
        layer.put(PutRequest { key, lease: 1, ..PutRequest::default() }).await.unwrap();
    }

    // No timeout of the client frees a revoker, and the reads of the large lease take more than a second.
    let hour = Duration::from_hours(1);
    let config = Config { operation_total: hour, transact_total: hour, ..Config::default() };
    let expiring = faulty_layer(&client, config, Fault::Latency(Duration::from_millis(100)));
    let leases = async || layer.lease_leases().await.unwrap().leases.len();
    let check = async {
        until("the expiry", async || !exists(&layer, "1").await).await;
        assert_eq!(leases().await, 50);
        drop(holder);
        until("the blocked revokes", async || leases().await == 0).await;
    };
    tokio::select! {
        never = Box::pin(expiring.run(drop)) => match never {},
        () = Box::pin(check) => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_put_is_executed_again_whoever_finishes_the_revoke_of_its_lease() {
    let cluster = Cluster::start(1, &Settings::default());
    let (layer, client) = connect(&cluster).await;
    grant_with_key(&layer, 1, 3600).await;
    let close = Atomic::new().delete(stored("l", 1, "o")).put(stored("l", 1, "r"), "0");
    client.atomic(close).await.unwrap();

    // Before the revoke, these succeed. After it, the key is gone, which is checked before its lease.
    let put = PutRequest { key: "1".into(), ignore_lease: true, ..PutRequest::default() };
    for result in join_all((0..10).map(|_| layer.put(put.clone()))).await {
        assert!(matches!(result, Err(Error::KeyNotFound)), "{result:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn leases_in_an_unavailable_region_only_delay_the_others() {
    const BLOCKED: usize = 40;
    let cluster = Cluster::start(1, &Settings::default());
    let (layer, client) = connect(&cluster).await;
    split(&client, "2").await;
    split(&client, "3").await;
    for id in (2000..).take(BLOCKED) {
        grant_with_key(&layer, id, 2).await;
    }
    grant_with_key(&layer, 1, 3).await;
    let region = client.scheduler().region(&encode(&record("2"))).await.unwrap().unwrap().region;
    let outage = Arc::new(Outage { region: region.id, end: SetOnce::new() });
    let expiring = faulty_layer(&client, Config::default(), Fault::Outage(Arc::clone(&outage)));

    let has_warned = Cell::new(false);
    let on_warning = |warning| has_warned.set(matches!(warning, Warning::RevokeFailed(_)));
    let leases = async || layer.lease_leases().await.unwrap().leases.len();
    let check = async {
        until("the expiry", async || !exists(&layer, "1").await).await;
        until("the warning", async || has_warned.get()).await;
        assert_eq!(leases().await, BLOCKED);
        outage.end.set(()).unwrap();
        until("the deferred revokes", async || leases().await == 0).await;
    };
    tokio::select! {
        never = Box::pin(expiring.run(on_warning)) => match never {},
        () = Box::pin(check) => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_watch_that_reads_for_longer_than_its_stall_timeout_catches_up() {
    const STALL_TIMEOUT: Duration = Duration::from_secs(5);
    let cluster = Cluster::start(1, &Settings::default());
    let (_, client) = connect(&cluster).await;
    // A watch reads four regions at a time, and each read takes a second.
    for key in 10..38 {
        split(&client, &key.to_string()).await;
    }
    let written = client.put("key", "value").await.unwrap();
    let slow = faulty_client(&client, Config::default(), Fault::Latency(Duration::from_secs(1)));
    let start = slow.now();
    let mut watch = slow.watch(.., written.prev()).with_stall_timeout(STALL_TIMEOUT);
    assert_eq!(watch.recv().await.unwrap().at, written);
    assert!(slow.now().since(start) > STALL_TIMEOUT);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_keep_alive_ends_a_lease_whose_renewal_is_lost() {
    let cluster = Cluster::start(1, &Settings::default());
    let (layer, client) = connect(&cluster).await;
    grant_with_key(&layer, 1, 3600).await;
    client.atomic(Atomic::new().delete(stored("l", 1, "r"))).await.unwrap();

    let keep_alive = Box::pin(layer.lease_keep_alive(LeaseKeepAliveRequest { id: 1 }));
    assert_eq!(timeout(TIMEOUT, keep_alive).await.unwrap().unwrap().ttl, 0);
    assert!(!exists(&layer, "1").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_repair_that_fails_at_a_key_does_not_renew_the_leases_again() {
    let cluster = Cluster::start(1, &Settings::default());
    let (layer, client) = connect(&cluster).await;
    grant_with_key(&layer, 1, 3600).await;
    let renewal = async || client.get(stored("l", 1, "r")).await.unwrap().unwrap().version;
    let granted = renewal().await;
    let attachment = stored("a", 1, "1");
    client.atomic(Atomic::new().delete(attachment.clone())).await.unwrap();

    let holder = block(&client, attachment.clone()).await;
    layer.repair(1).await.unwrap_err();
    let renewed = renewal().await;
    assert!(renewed > granted);
    drop(holder);
    layer.repair(1).await.unwrap();
    assert_eq!(renewal().await, renewed);
    assert!(client.get(attachment).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_repair_attaches_no_key_to_a_later_lease_with_the_same_id() {
    let cluster = Cluster::start(1, &Settings::default());
    let (layer, client) = connect(&cluster).await;
    grant_with_key(&layer, 1, 3600).await;
    client.atomic(Atomic::new().delete(stored("a", 1, "1"))).await.unwrap();
    layer.lease_revoke(LeaseRevokeRequest { id: 1 }).await.unwrap();
    layer.lease_grant(LeaseGrantRequest { ttl: 3600, id: 1 }).await.unwrap();
    assert!(exists(&layer, "1").await);
    layer.repair(1).await.unwrap();
    assert!(!exists(&layer, "1").await);
}

/// Tells that a future is ready, without polling it.
#[derive(Default)]
struct Wakeup(Notify);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

fn lock_of(lease: i64) -> LockRequest {
    LockRequest { name: "mutex".into(), lease }
}

/// Starts a call, and returns it with the signal that its response is ready. The response is never received.
fn unanswered_lock(layer: &Layer, lease: i64) -> (impl Future + use<'_>, Arc<Wakeup>) {
    let wakeup = Arc::new(Wakeup::default());
    let waker = Waker::from(Arc::clone(&wakeup));
    let mut lock = Box::pin(layer.lock(lock_of(lease)));
    assert!(lock.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    (lock, wakeup)
}

/// Waits until this many calls have written the key of lease 2.
async fn await_calls(layer: &Layer, calls: i64) {
    let read = || layer.range(RangeRequest { key: "mutex/2".into(), ..Default::default() });
    until("the write", async || read().await.unwrap().kvs.iter().any(|it| it.version == calls))
        .await;
}

/// Returns a layer on which lease 1 holds the lock, and lease 2 exists.
async fn with_holder(cluster: &Cluster) -> Layer {
    let (layer, _) = connect(cluster).await;
    grant_with_key(&layer, 1, 3600).await;
    grant_with_key(&layer, 2, 3600).await;
    layer.lock(lock_of(1)).await.unwrap();
    layer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_candidate_withdraws_if_its_victory_is_not_received() {
    let cluster = Cluster::start(1, &Settings::default());
    let (layer, _) = connect(&cluster).await;
    grant_with_key(&layer, 1, 3600).await;
    for holds_the_lock in [false, true] {
        if holds_the_lock {
            layer.lock(lock_of(1)).await.unwrap();
        }
        let (lock, wakeup) = unanswered_lock(&layer, 1);
        wakeup.0.notified().await;
        assert!(exists(&layer, "mutex/1").await);
        drop(lock);
        layer.await_withdrawals().await;
        assert_eq!(exists(&layer, "mutex/1").await, holds_the_lock);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_repeated_call_withdraws_the_key_of_the_first_one() {
    let cluster = Cluster::start(1, &Settings::default());
    let layer = with_holder(&cluster).await;
    let first = unanswered_lock(&layer, 2);
    await_calls(&layer, 1).await;
    let repeated = unanswered_lock(&layer, 2);
    await_calls(&layer, 2).await;
    drop((first, repeated));
    layer.await_withdrawals().await;
    assert!(!exists(&layer, "mutex/2").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_late_call_cannot_withdraw_the_victory_of_an_earlier_one() {
    let cluster = Cluster::start(1, &Settings::default());
    let layer = with_holder(&cluster).await;
    let late = async {
        await_calls(&layer, 1).await;
        let late = unanswered_lock(&layer, 2);
        await_calls(&layer, 2).await;
        layer.lease_revoke(LeaseRevokeRequest { id: 1 }).await.unwrap();
        late
    };
    let (won, late) = tokio::join!(layer.lock(lock_of(2)), late);
    won.unwrap();
    drop(late);
    layer.await_withdrawals().await;
    assert!(exists(&layer, "mutex/2").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn calls_that_are_canceled_during_an_outage_leave_no_key() {
    let cluster = Cluster::start(1, &Settings::default());
    let (layer, client) = connect(&cluster).await;
    grant_with_key(&layer, 1, 3600).await;
    let outage = block(&client, record("mutex/1")).await;
    let calls: Vec<_> = (0..16).map(|_| unanswered_lock(&layer, 1)).collect();
    drop(calls);
    drop(outage);
    layer.await_withdrawals().await;
    assert!(!exists(&layer, "mutex/1").await);
}
