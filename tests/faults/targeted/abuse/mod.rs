//! Hostile clients against real processes: a scheduler and a store with the defaults for 2 GiB of memory.
//!
//! While each attack runs, well-behaved clients read and write. They must be served all the time, the memory of both
//! processes must stay below the bound of `docs/operate/configuration.md`, and after the attacks everything must be as before.
//! The table shows the throughput of the well-behaved clients in the second half of each attack.
//!
//! Without the variable `ABUSE` the attacks are short. `make test SUITE=abuse` gives each attack more time, and then also
//! compares the throughput during the attacks.

mod attacks;
mod normal;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{Context, RawPutRequest};
use proto::schedulerpb::RequestHeader;
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use rpc::SchedulerClient;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::{Channel, Endpoint};
use util::Rng;

use attacks::Attack;
use normal::NormalClients;

/// The bound on the memory of a store, and of a scheduler, with these settings.
const MEMORY_MAX: u64 = 1536 << 20;

/// How long an attack takes in the short form.
const SHORT: Duration = Duration::from_millis(400);

/// The data that hostile clients read repeatedly.
const ROWS: usize = 200;
const ROW_BYTES: usize = 100 << 10;

/// The processes under attack.
pub(crate) struct Target {
    pub(crate) store: String,
    pub(crate) scheduler: String,
    /// The context for requests to the only region.
    pub(crate) context: Context,
    /// The header for requests to the scheduler.
    pub(crate) header: RequestHeader,
}

impl Target {
    async fn find(cluster: &Cluster) -> Self {
        let config = tinykv_client::Config::default();
        let rng = Rng::new(1);
        let scheduler = SchedulerClient::connect(&[cluster.address()], config, rng).await.unwrap();
        let (region, peer) = eventually("a leader", async || {
            let found = scheduler.region(b"k").await.ok()??;
            Some((found.region, found.leader?))
        })
        .await;
        let epoch = region.region_epoch;
        let context = Context {
            region_id: region.id,
            region_epoch: epoch,
            peer: Some(peer),
            ..Context::default()
        };
        let header = RequestHeader { cluster_id: scheduler.cluster_id() };
        let store = cluster.store_address(0);
        let scheduler = cluster.address();
        Target { store: store.to_owned(), scheduler: scheduler.to_owned(), context, header }
    }

    async fn fill(&self) {
        let mut stub = TinyKvClient::new(connect(&self.store).await.unwrap());
        for row in 0..ROWS {
            let request = RawPutRequest {
                context: Some(self.context.clone()),
                key: format!("row{row}").into(),
                value: Bytes::from(vec![b'v'; ROW_BYTES]),
                ..RawPutRequest::default()
            };
            let response = stub.raw_put(request).await.unwrap().into_inner();
            assert_eq!((response.region_error, response.error.as_str()), (None, ""));
        }
    }
}

/// Connects to a server. Returns `None` if it has no room for the connection.
pub(crate) async fn connect(address: &str) -> Option<Channel> {
    Endpoint::try_from(format!("http://{address}")).unwrap().connect().await.ok()
}

/// Returns the largest memory that a process has had since the last call, in bytes.
pub(crate) fn peak(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    // This number resets the maximum.
    std::fs::write(format!("/proc/{process}/clear_refs"), "5").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

/// Returns the runtime of the hostile clients. Its threads have a low CPU priority, as if they ran on another machine.
fn attackers() -> Runtime {
    let threads = Builder::new_multi_thread()
        .worker_threads(2)
        .on_thread_start(|| {
            let _ = rustix::process::nice(19);
        })
        .enable_all()
        .build();
    threads.unwrap()
}

#[cfg(target_os = "linux")]
#[expect(clippy::print_stdout, reason = "`make test SUITE=abuse` shows this table")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_clients_cannot_exhaust_memory_or_starve_others() {
    let seconds = std::env::var("ABUSE").ok().map(|seconds| seconds.parse::<u64>().unwrap());
    let only = std::env::var("ONLY").unwrap_or_default();
    let length = seconds.map_or(SHORT, Duration::from_secs);
    // All clients keep the epoch of the only region, so their load must not split it.
    let store = vec!["memory=2GiB", "hot-regions.qps-threshold=0"];
    let settings = Settings { store, ..Settings::default() };
    let mut cluster = Cluster::start(1, &settings);
    let target = Arc::new(Target::find(&cluster).await);
    target.fill().await;
    let normal = NormalClients::start(&target).await;
    let processes = [cluster.store(0).id(), cluster.scheduler().id()];
    let start = normal.rate(length).await;
    let mut problems = Vec::new();
    println!("{:16} {:>10} {:>10} {:>10} {:>14}", "", "requests/s", "", "memory", "");
    println!(
        "{:16} {:>10} {:>10} {:>10} {:>14}",
        "attack", "before", "during", "store", "scheduler"
    );
    for attack in Attack::ALL.into_iter().filter(|attack| format!("{attack:?}").contains(&only)) {
        // The first half of the time is for the beginning of the attack: thousands of connections and requests.
        let half = length / 2;
        let before = normal.rate(half).await;
        let attackers = attackers();
        let attacked = Arc::clone(&target);
        let running = attackers.spawn(async move { attack.run(&attacked).await });
        tokio::time::sleep(half).await;
        let during = normal.rate(half).await;
        // The attack ends before its runtime, because it would panic if it saw that its calls were cancelled.
        running.abort();
        let ended = running.await.expect_err("an attack continues until it is aborted");
        attackers.shutdown_background();
        assert!(
            ended.is_cancelled(),
            "{attack:?} broke off, so the row would prove nothing: {ended}"
        );
        let [store, scheduler] = processes.map(peak);
        let row = format!(
            "{:16} {before:10.0} {during:10.0} {:6} MiB {:10} MiB",
            format!("{attack:?}"),
            store >> 20,
            scheduler >> 20
        );
        println!("{row}");
        let is_fast = seconds.is_none() || during > before / attack.slowdown();
        if store.max(scheduler) >= MEMORY_MAX || !is_fast {
            problems.push(row);
        }
    }
    assert!(problems.is_empty(), "too much memory, or too few requests:\n{}", problems.join("\n"));
    eventually("the same throughput as before", async || {
        (normal.rate(length).await >= start * 0.7).then_some(())
    })
    .await;
    normal.stop().await;
}
