//! The console of a large cluster: the scheduler is real, and the test reports 50 fake stores and 100,000 fake regions.

use std::time::Duration;

use proto::metapb::{Peer, Region, RegionEpoch, Store};
use proto::schedulerpb::{RegionHeartbeatRequest, StoreStats};
use rpc::SchedulerClient;
use rpc::scheduler::heartbeats::RegionHeartbeats;
use test_support::cluster::{Cluster, Settings};
use test_support::cluster::{Process, binary};
use test_support::wait::eventually;
use tinykv_client::Config;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::interval;
use util::Rng;

use super::driver::Browser;

const STORES: u64 = 50;
const REGIONS: u64 = 100_000;

/// No other id is as large.
const FIRST_REGION: u64 = 1_000_000;

/// How long the browser may take to show anything, in milliseconds.
const FIRST_PAINT_MAX: f64 = 1000.0;

/// The number of frames per second while somebody scrolls.
const FRAMES_MIN: f64 = 10.0;

/// A cluster of which only the scheduler exists.
struct FakeCluster {
    cluster: Cluster,
    /// Dropping this closes the stream.
    _reports: RegionHeartbeats,
    /// Dropping this aborts the tasks.
    _tasks: JoinSet<()>,
}

impl FakeCluster {
    async fn start() -> Self {
        // The scheduler would move regions, and nobody would execute that.
        let scheduler = vec![
            "schedule.leader-schedule-limit=0",
            "schedule.region-schedule-limit=0",
            "schedule.replica-schedule-limit=0",
        ];
        let cluster = Cluster::start(0, &Settings { scheduler, ..Settings::default() });
        let addresses = [cluster.address()];
        let client = SchedulerClient::connect(&addresses, Config::default(), Rng::new(1));
        let client = client.await.unwrap();
        let mut tasks = JoinSet::new();
        let mut stores = Vec::new();
        for _ in 0..STORES {
            let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = port.local_addr().unwrap().to_string();
            let store = Store { id: client.alloc_id().await.unwrap(), address, ..Store::default() };
            if stores.is_empty() {
                client.bootstrap(&store).await.unwrap();
            }
            client.put_store(&store).await.unwrap();
            stores.push(store.id);
            tasks.spawn(respond(port, cluster.address().to_owned()));
        }
        let reports = client.region_heartbeats(drop);
        for number in 0..REGIONS {
            report(&reports, &region(number, &stores)).await;
        }
        tasks.spawn(report_stores(client, stores));
        FakeCluster { cluster, _reports: reports, _tasks: tasks }
    }
}

/// Forwards all connections to the scheduler. The scheduler rejects the RPCs of a store, which shows the console that
/// it is up.
async fn respond(port: TcpListener, scheduler: String) {
    let mut connections = JoinSet::new();
    while let Ok((mut caller, _)) = port.accept().await {
        let scheduler = scheduler.clone();
        connections.spawn(async move {
            let mut server = TcpStream::connect(scheduler).await?;
            copy_bidirectional(&mut caller, &mut server).await
        });
    }
}

async fn report_stores(client: SchedulerClient, stores: Vec<u64>) {
    let mut period = interval(Duration::from_secs(5));
    loop {
        period.tick().await;
        for &store_id in &stores {
            let capacity = 1 << 40;
            let available = 1 << 39;
            let stats = StoreStats { store_id, capacity, available, ..StoreStats::default() };
            client.store_heartbeat(&stats).await.unwrap();
        }
    }
}

/// Returns a region with its three stores. The first one leads.
fn region(number: u64, stores: &[u64]) -> Region {
    let key = |number: u64| {
        let mut key = Vec::new();
        let is_inner = number > 0 && number < REGIONS;
        if is_inner {
            codec::bytes::encode(&mut key, format!("user{number:08}").as_bytes());
        }
        key.into()
    };
    let peer = |replica: u64| {
        let place = usize::try_from((number + replica * (1 + number % 16)) % STORES).unwrap();
        Peer { id: 2 * FIRST_REGION + 3 * number + replica, store_id: stores[place] }
    };
    Region {
        id: FIRST_REGION + number,
        start_key: key(number),
        end_key: key(number + 1),
        region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
        peers: (0..3).map(peer).collect(),
        merge: None,
        learners: Vec::new(),
        replacement: None,
    }
}

async fn report(reports: &RegionHeartbeats, region: &Region) {
    eventually("room in the queue", async || {
        let leader = region.peers.first().copied();
        let region = Some(region.clone());
        let report = RegionHeartbeatRequest { region, leader, ..RegionHeartbeatRequest::default() };
        reports.report(report).ok()
    })
    .await;
}

/// Scrolls up and down for two seconds, and returns the number of frames per second.
fn frames(browser: &Browser) -> f64 {
    let script = "return new Promise((done) => {
        const start = performance.now();
        let frames = 0;
        const draw = (now) => {
            frames += 1;
            scrollTo(0, document.documentElement.scrollHeight * (frames % 20) / 20);
            if (now - start < 2000) requestAnimationFrame(draw);
            else done(1000 * frames / (now - start));
        };
        requestAnimationFrame(draw);
    })";
    browser.run(script).as_f64().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn console_stays_responsive_with_100_000_regions() {
    let fake = FakeCluster::start().await;
    let mut gateway = std::process::Command::new(binary("tinykv-gateway"));
    let gateway = gateway.args(["-addr=127.0.0.1:0", "-scheduler", fake.cluster.address()]);
    let mut gateway = Process::start(gateway);
    let address = gateway.wait_until_serving();
    let browser = Browser::start();
    let shown = async |text: &str| {
        eventually(text, async || {
            let page = browser.run("return document.querySelector('main').innerText");
            page.as_str().is_some_and(|page| page.contains(text)).then_some(())
        })
        .await;
    };
    // Other processes only make it slower, so the best of three results counts.
    let mut painted = f64::MAX;
    for _ in 0..3 {
        browser.open(&format!("http://{address}"));
        shown("50 stores, 100,000 regions with 3 replicas each").await;
        shown("does not report its progress.").await;
        let first = "return performance.getEntriesByName('first-contentful-paint')[0].startTime";
        painted = painted.min(browser.run(first).as_f64().unwrap());
    }
    assert!(painted < FIRST_PAINT_MAX, "the first paint came after {painted} ms");
    let columns = "return document.querySelectorAll('.key-columns > a').length";
    assert_eq!(browser.run(columns), 256);
    let frames = (0..3).map(|_| frames(&browser)).fold(0.0, f64::max);
    assert!(frames >= FRAMES_MIN, "{frames} frames per second");

    browser.run("document.querySelectorAll('.key-columns > a')[100].click()");
    shown("user00039100 to user00039491: 391 regions").await;
    eventually("single regions", async || {
        let first = browser.run("return document.querySelector('.key-columns > a').pathname");
        first.as_str().is_some_and(|path| path.starts_with("/regions/")).then_some(())
    })
    .await;
    let find = "const input = document.querySelector('.finder input');
        input.value = 'user00000007x';
        input.form.requestSubmit()";
    browser.run(find);
    shown("Region 1000007 user00000007 to user00000008").await;
}
