//! Compares a standalone node with a server without storage. Both are separate processes, and get the same
//! load in alternating rounds.
//!
//! The second server is this executable, started again. It uses the same transport and the same messages.
//! Keys have 16 bytes, values have 256, and 256 requests are in flight on four connections.

use std::future::Future;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{
    CommitRequest, GetRequest, Mutation, PrewriteRequest, RawGetRequest, RawPutRequest, ScanRequest,
};
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use test_support::cluster::Process;
use test_support::rounds::Table;
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};
use util::clock::{Clock, SystemClock};

mod echo;

type Client = TinyKvClient<Channel>;

const CONNECTIONS: usize = 4;
const REQUESTS_IN_FLIGHT: usize = 256;
const KEYS: u64 = 20_000;
const VALUE_BYTES: usize = 256;
const VERSIONS: u64 = 10;
/// The number of requests in a round, which takes about a quarter of a second.
const REQUESTS: u64 = 10_240;
const ROUNDS: usize = 41;
const SCANS: u32 = 100;
const SCAN_ROWS: u32 = 1000;

fn main() {
    if std::env::var_os(echo::VARIABLE).is_some() {
        echo::serve();
        return;
    }
    let home = tempfile::tempdir().expect("a temporary directory");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime for the clients");
    let bench = Bench::start(&runtime, home.path());
    bench.fill();
    bench.compare_with_echo();
    bench.compare_versions();
    for versions in [1, VERSIONS] {
        bench.scan(versions);
    }
}

/// Both servers and their clients.
struct Bench<'a> {
    runtime: &'a Runtime,
    node: Process,
    ours: Vec<Client>,
    bare: Vec<Client>,
    limited: Vec<Client>,
    _echoes: [Process; 2],
}

fn key(number: u64) -> Bytes {
    let mut key = *b"key-000000000000";
    key[8..].copy_from_slice(&number.to_be_bytes());
    Bytes::copy_from_slice(&key)
}

/// Returns a transactional key of a table whose rows have so many versions. Raw and transactional keys are
/// distinct.
fn row(versions: u64, number: u64) -> Bytes {
    let mut key = if versions == 1 { *b"one-000000000000" } else { *b"row-000000000000" };
    key[8..].copy_from_slice(&number.to_be_bytes());
    Bytes::copy_from_slice(&key)
}

fn value() -> Bytes {
    Bytes::from(vec![b'v'; VALUE_BYTES])
}

impl<'a> Bench<'a> {
    fn start(runtime: &'a Runtime, home: &Path) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tinykv-server"));
        command.args(["--standalone", "-addr=127.0.0.1:0", "-loglevel=info", "--set=sync=false"]);
        let mut node = Process::start(command.arg("-path").arg(home));
        let own = std::env::current_exe().expect("the path of this executable");
        let start = |kind| Process::start(Command::new(&own).env(echo::VARIABLE, kind));
        let mut echo = start("bare");
        let mut other = start(echo::LIMITED);
        let ours = runtime.block_on(connect(&node.wait_until_serving()));
        let bare = runtime.block_on(connect(&echo.wait_until_serving()));
        let limited = runtime.block_on(connect(&other.wait_until_serving()));
        Bench { runtime, node, ours, bare, limited, _echoes: [echo, other] }
    }

    /// Sends `count` requests, many of them concurrently, and returns their number.
    fn load<F, T>(&self, clients: &[Client], count: u64, call: F) -> u64
    where
        F: Fn(Client, u64) -> T + Copy + Send + 'static,
        T: Future<Output = ()> + Send,
    {
        self.runtime.block_on(async {
            let each = count / REQUESTS_IN_FLIGHT as u64;
            let tasks: Vec<_> = (0..REQUESTS_IN_FLIGHT)
                .map(|task| {
                    let client = clients[task % clients.len()].clone();
                    tokio::spawn(async move {
                        for number in 0..each {
                            // Spreads the requests over the keys in a fixed order.
                            let number = (task as u64 * each + number).wrapping_mul(7919) % KEYS;
                            call(client.clone(), number).await;
                        }
                    })
                })
                .collect();
            for task in tasks {
                task.await.expect("every request gets a response");
            }
        });
        count
    }

    fn fill(&self) {
        self.load(&self.ours, KEYS * 2, raw_put);
        for versions in [1, VERSIONS] {
            for version in 0..versions {
                for first in (0..KEYS).step_by(500) {
                    let keys = (first..first + 500).map(|number| row(versions, number)).collect();
                    self.runtime.block_on(write_rows(self.ours[0].clone(), keys, version));
                }
            }
        }
    }

    fn compare_with_echo(&self) {
        let mut table = Table::new("tinykv", "bare tonic").in_rounds(ROUNDS);
        table.compare(
            "raw get",
            REQUESTS,
            || self.load(&self.ours, REQUESTS, raw_get),
            || self.load(&self.bare, REQUESTS, raw_get),
        );
        table.compare(
            "raw put, unsynced",
            REQUESTS,
            || self.load(&self.ours, REQUESTS, raw_put),
            || self.load(&self.bare, REQUESTS, raw_put),
        );
        print(&format!("{table}\n"));
        let mut table = Table::new("with limits", "bare tonic").in_rounds(ROUNDS);
        table.compare(
            "get without storage",
            REQUESTS,
            || self.load(&self.limited, REQUESTS, raw_get),
            || self.load(&self.bare, REQUESTS, raw_get),
        );
        print(&format!("{table}\n"));
    }

    /// Compares the wall-clock time, which includes the work of the clients, and the CPU time of the
    /// server.
    fn compare_versions(&self) {
        let start = SystemClock.now();
        let wall = || SystemClock.now().since(start);
        let cpu = || self.server_cpu();
        let timers: [(&str, &dyn Fn() -> Duration); 2] =
            [("on the wall clock", &wall), ("on the server's CPU", &cpu)];
        for (by, timer) in timers {
            let mut table = Table::new("KvGet", "raw get").in_rounds(ROUNDS);
            for (which, version) in [("newest", u64::MAX - 1), ("oldest", 19)] {
                table.compare_by(
                    timer,
                    format!("the {which} of {VERSIONS} versions, {by}"),
                    REQUESTS,
                    || {
                        self.load(&self.ours, REQUESTS, move |client, key| {
                            kv_get(client, key, version)
                        })
                    },
                    || self.load(&self.ours, REQUESTS, raw_get),
                );
            }
            print(&format!("{table}\n"));
        }
    }

    /// Prints the rows per second of CPU time, which is what a single core can serve.
    fn scan(&self, versions: u64) {
        let clock = SystemClock;
        let mut figures: Vec<(f64, f64)> = (0..test_support::rounds::ROUNDS)
            .map(|_| {
                let start = clock.now();
                let cpu = self.server_cpu();
                let mut client = self.ours[0].clone();
                for scan in 0..SCANS {
                    let start = row(versions, u64::from(scan) * 97 % (KEYS - u64::from(SCAN_ROWS)));
                    self.runtime.block_on(kv_scan(&mut client, start));
                }
                let rows = f64::from(SCAN_ROWS) * f64::from(SCANS);
                let cpu = self.server_cpu().saturating_sub(cpu);
                let wall = clock.now().since(start);
                (rows / cpu.as_secs_f64(), rows / wall.as_secs_f64())
            })
            .collect();
        figures.sort_by(|left, right| left.0.total_cmp(&right.0));
        let (per_core, wall) = figures[figures.len() / 2];
        let least = figures[0].0;
        let most = figures[figures.len() - 1].0;
        print(&format!(
            "KvScan of {SCAN_ROWS} rows, versions per row {versions}: {per_core:.0} rows/s per core of the \
             server ({least:.0} to {most:.0}), {wall:.0} rows/s as one client sees it"
        ));
    }

    /// Returns the CPU time of all threads of the server.
    fn server_cpu(&self) -> Duration {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.node.id()));
        let nanoseconds = |task: std::io::Result<std::fs::DirEntry>| -> u64 {
            let path = task.expect("a Linux machine").path().join("schedstat");
            // The thread may have ended in the meantime.
            let spent = std::fs::read_to_string(path).unwrap_or_default();
            spent.split(' ').next().and_then(|first| first.parse().ok()).unwrap_or(0)
        };
        Duration::from_nanos(tasks.expect("a Linux machine").map(nanoseconds).sum())
    }
}

async fn connect(address: &str) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS {
        let endpoint = Endpoint::try_from(format!("http://{address}")).expect("an address");
        let channel = endpoint.tcp_nodelay(true).connect().await.expect("it serves");
        clients.push(TinyKvClient::new(channel).max_decoding_message_size(64 << 20));
    }
    clients
}

async fn raw_get(mut client: Client, number: u64) {
    let request = RawGetRequest { key: key(number), ..RawGetRequest::default() };
    let response = client.raw_get(request).await.expect("it serves").into_inner();
    assert_eq!(response.value.len(), VALUE_BYTES);
}

async fn raw_put(mut client: Client, number: u64) {
    let request = RawPutRequest { key: key(number), value: value(), ..RawPutRequest::default() };
    let response = client.raw_put(request).await.expect("it serves").into_inner();
    assert!(response.error.is_empty());
}

async fn kv_get(mut client: Client, number: u64, version: u64) {
    let request = GetRequest { key: row(VERSIONS, number), version, ..GetRequest::default() };
    let response = client.kv_get(request).await.expect("it serves").into_inner();
    assert_eq!(response.value.len(), VALUE_BYTES);
}

async fn kv_scan(client: &mut Client, start_key: Bytes) {
    let request = ScanRequest {
        start_key,
        limit: SCAN_ROWS,
        version: u64::MAX - 1,
        ..ScanRequest::default()
    };
    let response = client.kv_scan(request).await.expect("it serves").into_inner();
    assert_eq!(response.pairs.len(), SCAN_ROWS as usize);
}

/// Writes and commits one version of some rows.
async fn write_rows(mut client: Client, keys: Vec<Bytes>, version: u64) {
    let mutation =
        |key: &Bytes| Mutation { key: key.clone(), value: value(), ..Mutation::default() };
    let start_version = version * 10 + 10;
    let commit_version = version * 10 + 15;
    let prewrite = PrewriteRequest {
        mutations: keys.iter().map(mutation).collect(),
        primary_lock: keys[0].clone(),
        start_version,
        lock_ttl: 3000,
        ..PrewriteRequest::default()
    };
    let response = client.kv_prewrite(prewrite).await.expect("it serves").into_inner();
    assert_eq!(response.errors, vec![]);
    let commit = CommitRequest { start_version, keys, commit_version, ..CommitRequest::default() };
    let response = client.kv_commit(commit).await.expect("it serves").into_inner();
    assert_eq!(response.error, None);
}

#[expect(clippy::print_stdout, reason = "a benchmark prints its results")]
fn print(text: &str) {
    println!("{text}");
}
