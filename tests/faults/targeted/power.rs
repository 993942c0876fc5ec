//! Cuts the power of all stores at random moments, on a real file system. `ROUNDS` is the number of cuts.
//!
//! Buffers, logs and regions are small, so the cuts meet flushes, ingestions, blob GC, log GC and splits.

#![expect(clippy::print_stdout, reason = "a long run shows its progress")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use bytes::Bytes;
use parking_lot::Mutex;
use test_support::cluster::testbed::{Testbed, quick};
use test_support::cluster::{Cluster, VolatileDisk};
use test_support::wait::eventually;
use tinykv_client::{Client, Result};
use tokio::sync::oneshot;
use tokio::task::{JoinSet, spawn_blocking};
use util::Rng;

const STORES: usize = 3;
const WRITERS: u64 = 8;
const KEYS_PER_WRITER: u64 = 50;

/// For each key: the version of its last acknowledged write, and of all writes after it. Version 0 is no value.
type Possible = BTreeMap<Key, Vec<u64>>;

/// Whether a key is raw, and its name.
type Key = (bool, String);

/// Returns the value of a version. Some are small, and the others end up in blob files.
fn value(version: u64) -> Bytes {
    let mut rng = Rng::new(version);
    let words = *rng.pick(&[10, 500, 4000]).unwrap();
    let rest = std::iter::repeat_with(|| rng.next_u64()).take(words);
    std::iter::once(version).chain(rest).flat_map(u64::to_be_bytes).collect()
}

#[derive(Default)]
struct History {
    possible: Mutex<Possible>,
    last_version: AtomicU64,
    acknowledged: AtomicU64,
}

async fn put(client: &Client, (is_raw, key): Key, value: Bytes) -> Result<()> {
    if is_raw {
        return client.raw().put(key, value).await;
    }
    let mut txn = client.begin().await?;
    txn.put(key, value)?;
    txn.commit().await.map(drop)
}

async fn get(client: &Client, (is_raw, key): Key) -> Result<Option<Bytes>> {
    if is_raw { client.raw().get(key).await } else { client.begin().await?.get(key).await }
}

async fn write(client: Client, writer: u64, history: Arc<History>, mut rng: Rng) {
    loop {
        let key = (rng.chance(1, 2), format!("{:02}/{writer}", rng.below(KEYS_PER_WRITER)));
        let version = history.last_version.fetch_add(1, SeqCst) + 1;
        history.possible.lock().entry(key.clone()).or_insert_with(|| vec![0]).push(version);
        if put(&client, key.clone(), value(version)).await.is_ok() {
            history.possible.lock().insert(key, vec![version]);
            history.acknowledged.fetch_add(1, SeqCst);
        }
    }
}

/// Runs the writers on a runtime of their own. A commit outlives its caller, so only the end of the runtime ensures that
/// none arrives after the restart.
fn run_writers(address: &str, history: &Arc<History>, seed: u64, stop: oneshot::Receiver<()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = Client::connect(address).await.unwrap();
        let mut rng = Rng::new(seed);
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let rng = Rng::new(rng.next_u64());
            writers.spawn(write(client.clone(), writer, Arc::clone(history), rng));
        }
        let _ = stop.await;
    });
}

/// Checks that each key has a possible version, which is then the only one.
async fn verify(client: &Client, history: &History) {
    let possible = history.possible.lock().clone();
    for (key, versions) in possible {
        let found = eventually("a read", async || get(client, key.clone()).await.ok()).await;
        let version = found.as_ref().map_or(0, |it| u64::from_be_bytes(*it.first_chunk().unwrap()));
        assert!(versions.contains(&version), "{key:?} has {version}, and not one of {versions:?}");
        assert!(found.is_none_or(|it| it == value(version)), "{key:?} is corrupt");
        history.possible.lock().insert(key, vec![version]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn power_cuts_lose_no_acknowledged_write() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let home = tempfile::tempdir().unwrap();
    let Some(disk) = VolatileDisk::mount(home.path().join("disk"), 4 << 30) else {
        return println!("skipped: power cuts need root, mkfs.ext4 and a loop device");
    };
    let seed = number("SEED").unwrap_or_else(sim::swarm::new_seed);
    println!("seed {seed}");
    let mut rng = Rng::new(seed);
    let mut settings = quick();
    settings.scheduler.extend(["gc.life-time=5s", "gc.period=2s"]);
    settings.store.retain(|setting| !setting.contains("region-size"));
    settings.store.extend([
        "reserve=16MiB",
        "reclaim-period=1s",
        "engine.kv.write-buffer=4MiB",
        "engine.raft.write-buffer=2MiB",
        "raftstore.ingest-size-min=16KiB",
        "raftstore.log-gc-size=2MiB",
        "raftstore.region-size-max=1MiB",
        "raftstore.region-size-split=700KiB",
    ]);
    let mut testbed = Testbed::connect(Cluster::start(0, &settings)).await;
    for index in 0..STORES {
        testbed.cluster.add_store_in(disk.path().join(format!("store{index}")));
    }
    testbed.wait_for_replicas().await;
    let history = Arc::new(History::default());
    for round in 1..=number("ROUNDS").unwrap_or(3) {
        let (stop, stopped) = oneshot::channel();
        let address = testbed.cluster.address().to_owned();
        let shared = Arc::clone(&history);
        let seed = rng.next_u64();
        let writers = spawn_blocking(move || run_writers(&address, &shared, seed, stopped));
        let enough = history.acknowledged.load(SeqCst) + rng.range(1..1000);
        // A slow machine may need any time for all writes, but not for the next one.
        for next in history.acknowledged.load(SeqCst)..enough {
            let is_done = async || (history.acknowledged.load(SeqCst) > next).then_some(());
            eventually("the next write", is_done).await;
        }
        (0..STORES).for_each(|index| testbed.cluster.kill_store(index));
        disk.cut_power();
        drop(stop);
        writers.await.unwrap();
        (0..STORES).for_each(|index| testbed.cluster.start_store(index));
        verify(&testbed.client, &history).await;
        println!("round {round}: {enough} writes");
    }
    testbed.cluster.ctl("check").success();
}
