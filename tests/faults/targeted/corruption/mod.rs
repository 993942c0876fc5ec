//! Bits flip, and reads fail, on the disks of running clusters.
//!
//! | file | subject |
//! |---|---|
//! | `damage` | damaged stores that keep running, and the moves of their replicas |
//! | `disk` | the same, beside a disk that is almost full |
//! | `reads` | reads that fail once, for a while, or in every new file |
//! | `fatal` | stores that are too corrupt to run |
//! | `differences` | replicas that differ, and the comparisons that find them |

mod damage;
mod differences;
mod disk;
mod fatal;
mod reads;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use engine::{Damage, Layout};
use rpc::Cluster as _;
use test_support::cluster::testbed::{Testbed, key, quick, value};
use test_support::cluster::{Cluster, DiskFault, Settings, flip_bits};
use test_support::files::files_below;
use test_support::wait::{eventually, until};
use tokio::task::JoinSet;
use util::clock::{Clock as _, SystemClock};

const ROWS: u32 = 400;

/// The longest time for which damage may keep a client waiting.
const WAIT_MAX: Duration = Duration::from_secs(5);

const SCRUB: &str = "scrub-period=200ms";

type Rows = BTreeMap<Bytes, Bytes>;

/// Returns the offset at which `pattern` first occurs.
fn find(content: &[u8], pattern: &[u8]) -> Option<usize> {
    content.windows(pattern.len()).position(|window| window == pattern)
}

/// Returns the settings of these tests, with further ones for the stores.
fn settings(store: &[&'static str]) -> Settings {
    let mut all = quick();
    all.scheduler.push("schedule.max-store-disconnect-time=2s");
    all.store.push("engine.kv.compression=none");
    all.store.extend(store);
    all.is_one_of_many = true;
    all
}

/// Returns a cluster with several regions, whose rows are in files.
async fn start(stores: usize, store_settings: &[&'static str]) -> (Testbed, Rows) {
    fill(Cluster::start(stores, &settings(store_settings)), stores).await
}

/// Writes several regions into the files of a cluster, whose stores then obey a [`DiskFault`].
async fn fill(cluster: Cluster, stores: usize) -> (Testbed, Rows) {
    let mut testbed = Testbed::connect(cluster).await;
    let rows = fill_regions(&testbed).await;
    let library = DiskFault::library(testbed.cluster.home());
    testbed.cluster.set_environment(vec![("LD_PRELOAD", library)]);
    for index in 0..stores {
        flush(&mut testbed, index).await;
    }
    (testbed, rows)
}

/// A client that reads and writes in all regions, and measures how long it has to wait.
struct Visitor {
    is_over: Arc<AtomicBool>,
    task: JoinSet<Duration>,
}

impl Visitor {
    fn start(testbed: &Testbed) -> Self {
        let client = testbed.client.clone();
        let is_over = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&is_over);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut longest = Duration::ZERO;
            let mut pace = tokio::time::interval(Duration::from_millis(50));
            for row in (0..ROWS).cycle().step_by(37).take_while(|_| !ends.load(Ordering::Relaxed)) {
                pace.tick().await;
                // A failed request counts as waiting, until it is repeated with success.
                let began = SystemClock.now();
                let found = loop {
                    if let Ok(found) = client.get(key(row)).await {
                        break found;
                    }
                };
                assert_eq!(found.unwrap().value, value(row));
                let between = SystemClock.now();
                while client.put(key(row), value(row)).await.is_err() {}
                longest = longest.max(between.since(began)).max(SystemClock.now().since(between));
            }
            longest
        });
        Visitor { is_over, task }
    }

    async fn expect_no_long_wait(mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        let ended = tokio::time::timeout(2 * WAIT_MAX, self.task.join_next()).await;
        let longest = ended.expect("a request hangs").unwrap().unwrap();
        assert!(longest <= WAIT_MAX, "a client has waited for {longest:?}");
    }
}

async fn fill_regions(testbed: &Testbed) -> Rows {
    testbed.wait_for_replicas().await;
    let rows = testbed.fill(ROWS).await;
    until("splits", async || testbed.regions().await.len() > 3).await;
    rows
}

async fn wait_for_health(testbed: &Testbed) {
    let is_healthy =
        async || health::Monitor::new(testbed.client.admin()).assess().await.survives_store_loss;
    eventually("health", async || is_healthy().await.then_some(())).await;
}

/// Restarts a store, which writes its memtables to files, and begins a new log.
async fn flush(testbed: &mut Testbed, index: usize) {
    wait_for_health(testbed).await;
    testbed.cluster.stop_store(index);
    testbed.cluster.start_store(index);
    wait_for_health(testbed).await;
}

/// Flips a bit in the value of a row, and returns the file.
fn corrupt(testbed: &Testbed, index: usize, row: u32) -> PathBuf {
    corrupt_bytes(testbed, index, Layout::Kv, &value(row))
}

/// Flips a bit in the largest file of a store that has replicas, and returns the file.
async fn corrupt_any(testbed: &Testbed, index: usize) -> PathBuf {
    let store = testbed.store_id(index).await.into();
    // The rows are in a blob file, or in an SST file if they have arrived in a snapshot.
    let mut files = files_below(&testbed.cluster.data_of(index).join("kv"));
    files.retain(|file| Damage::is_data_file(file));
    let file =
        files.into_iter().max_by_key(|file| fs::metadata(file).map_or(0, |it| it.len())).unwrap();
    assert!(testbed.regions().await.iter().any(|it| it.region.peer_on_store(store).is_some()));
    flip_bits(&file, fs::metadata(&file).unwrap().len() / 2, 1).unwrap();
    file
}

/// Flips a bit where the files of an engine contain some bytes, and returns the newest such file.
fn corrupt_bytes(testbed: &Testbed, index: usize, layout: Layout, pattern: &[u8]) -> PathBuf {
    let files = fs::read_dir(testbed.cluster.data_of(index).join(layout.name())).unwrap();
    let files = files.map(|entry| entry.unwrap().path()).filter(|file| Damage::is_data_file(file));
    let flipped = files.filter(|file| {
        let offset = find(&fs::read(file).unwrap_or_default(), pattern);
        offset.is_some_and(|offset| flip_bits(file, offset as u64, 1).is_ok())
    });
    flipped.max().expect("the bytes are in a file")
}

/// Flips a bit in the footer of the SST files that contain some bytes, so that they no longer open.
fn corrupt_footers(testbed: &Testbed, index: usize, pattern: &[u8]) -> Vec<PathBuf> {
    let files = fs::read_dir(testbed.cluster.data_of(index).join("kv")).unwrap();
    let mut files: Vec<_> = files.map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| {
        let content = fs::read(file).unwrap_or_default();
        file.extension().is_some_and(|it| it == "sst")
            && find(&content, pattern).is_some()
            && flip_bits(file, content.len() as u64 - 1, 1).is_ok()
    });
    assert!(!files.is_empty());
    files
}

/// Waits until `status` has a problem of this kind.
async fn wait_for_problem(testbed: &Testbed, kind: &str) -> health::Assessment {
    eventually(kind, async || {
        let found = health::Monitor::new(testbed.client.admin()).assess().await;
        found.problems.iter().any(|problem| problem.kind == kind).then_some(found)
    })
    .await
}

/// Waits until the advice of `status` contains a text.
async fn wait_for_advice(testbed: &Testbed, text: &str) -> health::Assessment {
    eventually(text, async || {
        let found = health::Monitor::new(testbed.client.admin()).assess().await;
        found.advice.contains(text).then_some(found)
    })
    .await
}

/// Waits until a store has no replicas. Meanwhile, no region may have fewer than three voters.
async fn wait_until_empty(testbed: &Testbed, index: usize) {
    let store = testbed.store_id(index).await;
    until("the store has no replicas", async || {
        let regions = testbed.regions().await;
        assert!(regions.iter().all(|it| it.region.voters().count() >= 3), "{regions:?}");
        !testbed.peers().await.contains_key(&store)
    })
    .await;
}

/// Does for a damaged store what `status` advises, until the cluster is healthy without that store.
async fn rescue(testbed: &mut Testbed, index: usize, needs_store: bool) {
    let id = testbed.store_id(index).await;
    if needs_store {
        let found = wait_for_advice(testbed, "add a store").await;
        assert!(
            found.level == health::Level::Action && found.text.contains("fills up"),
            "{found:?}"
        );
        assert_eq!(testbed.peers().await[&id], testbed.regions().await.len());
        testbed.cluster.add_store();
    }
    wait_until_empty(testbed, index).await;
    wait_for_advice(testbed, &format!("store remove {id}")).await;
    testbed.store_command("remove", id).await.unwrap();
    let exit = eventually("the exit", async || testbed.cluster.store(index).exit_status()).await;
    assert!(exit.success());
}

/// Compares the replicas, because reads reach only the leaders.
async fn expect_equal_replicas(testbed: &Testbed) {
    for found in testbed.regions().await {
        eventually("three hashes", async || {
            let admin = testbed.client.admin();
            let response =
                admin.hash_replicas(&found.region.start_key, &mut [].into()).await.ok()?;
            let hashes: Vec<_> =
                response.replicas.iter().map(|(_, hash)| *hash).collect::<Option<_>>()?;
            assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{response:?}");
            Some(())
        })
        .await;
    }
}
