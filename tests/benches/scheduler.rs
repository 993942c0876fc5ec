//! Measures the scheduler: timestamps over gRPC, heartbeats and searches without it.
//!
//! The scheduler runs on the same cores as the clients in this process.

use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use proto::metapb::{self, Peer, Region, RegionEpoch};
use proto::schedulerpb::scheduler_client::SchedulerClient;
use proto::schedulerpb::{GetMembersRequest, RequestHeader, TsoRequest};
use scheduler::cluster::region::RegionInfo;
use scheduler::core::Core;
use scheduler::schedule::config::Config;
use test_support::cluster::Process;
use tokio::sync::mpsc;
use tonic::transport::{Channel, Endpoint};
use util::Rng;
use util::clock::{Clock, Instant, SystemClock};

const REGIONS: u64 = 1_000_000;
const LOOKUPS: u64 = 1_000_000;
const REPORTS: u64 = 200_000;
const REQUESTS: usize = 5_000;

fn main() {
    regions();
    let home = tempfile::tempdir().expect("a temporary directory");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime for the clients");
    let mut process = Process::start(
        Command::new(env!("CARGO_BIN_EXE_tinyscheduler-server"))
            .args(["-client-urls=http://127.0.0.1:0", "-status-addr=127.0.0.1:0"])
            .arg(format!("-data-dir={}", home.path().display())),
    );
    let url = format!("http://{}", process.wait_until_serving());
    for count in [1, 100, 1000] {
        runtime.block_on(timestamps(&url, count));
    }
}

#[expect(clippy::print_stdout, reason = "a bench prints what it measured")]
fn print(text: &str) {
    println!("{text}");
}

fn per_second(count: u64, took: Duration) -> f64 {
    #[expect(clippy::cast_precision_loss, reason = "a rate is rounded anyway")]
    let count = count as f64;
    count / took.as_secs_f64()
}

async fn connect(url: &str) -> Channel {
    let endpoint = Endpoint::try_from(url.to_owned()).expect("an address").tcp_nodelay(true);
    endpoint.connect().await.expect("it serves")
}

struct Requests(mpsc::Receiver<TsoRequest>);

impl tonic::codegen::tokio_stream::Stream for Requests {
    type Item = TsoRequest;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<TsoRequest>> {
        self.0.poll_recv(cx)
    }
}

/// Measures timestamps with one request in progress, as in TinySQL's client. Each request is for `count`
/// timestamps.
async fn timestamps(url: &str, count: u32) {
    let mut client = SchedulerClient::new(connect(url).await);
    let members = client.get_members(GetMembersRequest::default()).await.expect("it serves");
    let cluster_id = members.into_inner().header.expect("a header").cluster_id;
    let (sender, receiver) = mpsc::channel(1);
    let mut responses = client.tso(Requests(receiver)).await.expect("it serves").into_inner();
    let mut took = Vec::with_capacity(REQUESTS);
    let start = SystemClock.now();
    for _ in 0..REQUESTS {
        let asked = SystemClock.now();
        let header = Some(RequestHeader { cluster_id });
        sender.send(TsoRequest { header, count }).await.expect("it listens");
        responses.message().await.expect("a response").expect("the stream is open");
        took.push(SystemClock.now().since(asked));
    }
    let rate = per_second(REQUESTS as u64 * u64::from(count), SystemClock.now().since(start));
    took.sort_unstable();
    let at = |percent: usize| took[took.len() * percent / 100].as_micros();
    print(&format!(
        "timestamps, {count} per request on one stream: {rate:.0}/s; a request takes {} us, p99 {} us",
        at(50),
        at(99)
    ));
}

fn region(id: u64) -> RegionInfo {
    let key = |number: u64| Bytes::from(format!("t_{number:016}"));
    let peer = |place: u64| Peer { id: id * 3 + place, store_id: 1 + (id + place) % 5 };
    let meta = Region {
        id,
        start_key: if id == 1 { Bytes::new() } else { key(id) },
        end_key: if id == REGIONS { Bytes::new() } else { key(id + 1) },
        region_epoch: Some(RegionEpoch { conf_ver: 3, version: 1 }),
        peers: (0..3).map(peer).collect(),
        merge: None,
        learners: Vec::new(),
        replacement: None,
    };
    let leader = meta.peers.first().copied();
    RegionInfo { size_mib: 96, ..RegionInfo::new(meta, leader) }
}

/// Returns the memory of this process in bytes.
fn resident() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    pages.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0) * 4096
}

/// Measures heartbeats, memory and searches with a million regions.
fn regions() {
    let mut core = Core::new(Config::default(), Rng::new(1), Instant::default());
    core.cluster.meta = Some(metapb::Cluster { id: 1, max_peer_count: 3 });
    for id in 1..=5 {
        let store = metapb::Store { id, ..metapb::Store::default() };
        core.cluster.stores.put(store, Instant::default());
    }
    let before = resident();
    for id in 1..=REGIONS {
        core.region_heartbeat(region(id), Instant::default()).expect("it is new");
    }
    let each = (resident() - before) / REGIONS;
    let mut rng = Rng::new(2);
    let again: Vec<RegionInfo> = (0..REPORTS).map(|_| region(1 + rng.below(REGIONS))).collect();
    let start = SystemClock.now();
    for region in again {
        core.region_heartbeat(region, Instant::default()).expect("it is known");
    }
    let rate = per_second(REPORTS, SystemClock.now().since(start));
    print(&format!(
        "heartbeats in process, {REGIONS} regions: {rate:.0}/s; {each} bytes per region"
    ));
    let keys: Vec<Bytes> =
        (0..LOOKUPS).map(|_| region(1 + rng.below(REGIONS)).meta.start_key).collect();
    let start = SystemClock.now();
    let found = keys.iter().filter(|key| core.cluster.regions.at(key).is_some()).count();
    let took = SystemClock.now().since(start).as_nanos() / u128::from(LOOKUPS);
    print(&format!("a region by its key among {found}: {took} ns"));
}
