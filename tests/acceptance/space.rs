//! Disk space comes back, however values were written and deleted.
//!
//! Each case has a cluster of its own, in which many small keys stay. So no rule about the share of deleted *entries* helps.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rpc::Cluster as _;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tinykv_client::{Client, Options};
use util::Rng;

use crate::gc::collect_garbage;

/// Sizes on both sides of the thresholds for values in commit records, in blob files and in ingested files. Each has
/// the number of its values.
const SIZES: [(usize, usize); 5] =
    [(250, 1000), (480, 1000), (512, 1000), (1024, 1000), (1900 << 10, 2)];

/// These get a round of their own, because the compactions for other values would free them by accident.
const INGESTED_SIZES: [(usize, usize); 1] = [(2100 << 10, 4)];

/// The number of small keys of each kind that stay.
const LIVE_KEYS: usize = 30_000;

/// Too long for a commit record, and tiny when compressed.
const LIVE_VALUE: &[u8] = &[0; 260];

/// Without optimisation, a store on a busy machine needs longer for all keys than a request may take.
const KEYS_PER_COMMIT: usize = 500;

type Pairs = Vec<(Bytes, Bytes)>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Delete {
    Keys,
    Range,
    Overwrite,
    /// Raw keys expire, and transactional ones are deleted just before a crash.
    ExpiryAndCrash,
}

/// Returns text that cannot be compressed.
fn noise(rng: &mut Rng, bytes: usize) -> Bytes {
    let random: Vec<u8> = (0..=bytes / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    Bytes::from(codec::text::encode_base64(&random)).slice(..bytes)
}

/// Returns the size of the data files and the WAL of a store's kv engine.
fn disk(data: &Path) -> u64 {
    let paths = std::fs::read_dir(data.join("kv")).unwrap().map(|file| file.unwrap().path());
    let files = paths.filter(|path| path.extension().is_some());
    files.map(|path| path.metadata().map_or(0, |it| it.len())).sum()
}

async fn commit(client: &Client, pairs: &[(Bytes, Bytes)], two_phase: bool) {
    let mut txn = client.begin_with(Options { two_phase, ..Options::default() }).await.unwrap();
    pairs.iter().try_for_each(|(key, value)| txn.put(key, value)).unwrap();
    txn.commit().await.unwrap().settled().await;
}

/// Writes values of these sizes by every path, each key as a raw and as a transactional one.
async fn write(client: &Client, sizes: &[(usize, usize)]) -> Pairs {
    let mut rng = Rng::new(1);
    let mut all = Pairs::new();
    let mut pairs_for = |path: &str, (bytes, count): (usize, usize)| {
        let key = |number| Bytes::from(format!("dead/{path}/{bytes:08}/{number:04}"));
        let pairs: Pairs = (0..count).map(|number| (key(number), noise(&mut rng, bytes))).collect();
        all.extend(pairs.clone());
        pairs
    };
    let mut lines = String::new();
    for &size in sizes {
        for (path, two_phase, ttl_secs) in [("direct", false, 0), ("other", true, 86_400)] {
            let raw = client.raw().with_ttl(Duration::from_secs(ttl_secs));
            for pairs in pairs_for(path, size).chunks(size.1.div_ceil(4)) {
                // Values with locks are never ingested.
                commit(client, pairs, two_phase && sizes != INGESTED_SIZES).await;
                raw.batch_put(pairs).await.unwrap();
            }
        }
        for (key, value) in pairs_for("import", size) {
            let [key, value] = [&key, &value].map(|it| str::from_utf8(it).unwrap());
            writeln!(lines, r#"{{"key":"{key}","value":"{value}"}}"#).unwrap();
        }
    }
    for is_raw in [false, true] {
        backup::import(client, is_raw, &mut lines.as_bytes(), &mut |_| ()).await.unwrap();
    }
    all
}

async fn delete(client: &Client, how: Delete, pairs: &Pairs) {
    let raw = client.raw();
    let emptied: Pairs = pairs.iter().map(|(key, _)| (key.clone(), Bytes::new())).collect();
    match how {
        Delete::Keys => {
            for pairs in pairs.chunks(KEYS_PER_COMMIT) {
                let mut txn = client.begin().await.unwrap();
                pairs.iter().try_for_each(|(key, _)| txn.delete(key)).unwrap();
                txn.commit().await.unwrap().settled().await;
                try_join_all(pairs.iter().map(|(key, _)| raw.delete(key))).await.unwrap();
            }
        }
        Delete::Range => {
            client.delete_range("dead/".."dead0").await.unwrap();
            raw.delete_range("dead/".."dead0").await.unwrap();
        }
        Delete::Overwrite => {
            for pairs in emptied.chunks(KEYS_PER_COMMIT) {
                commit(client, pairs, false).await;
            }
            raw.batch_put(&emptied).await.unwrap();
        }
        Delete::ExpiryAndCrash => {
            raw.with_ttl(Duration::from_secs(1)).batch_put(&emptied).await.unwrap();
            client.delete_range("dead/".."dead0").await.unwrap();
        }
    }
}

async fn space_comes_back(how: Delete) {
    let settings = Settings {
        scheduler: vec!["replication.max-replicas=2"],
        store: vec![
            "reclaim-period=1s",
            "raftstore.region-heartbeat-period=200ms",
            "raftstore.store-heartbeat-period=200ms",
        ],
        ..Settings::default()
    };
    let mut cluster = Cluster::start(1, &settings);
    let client = Client::connect(cluster.address()).await.unwrap();
    // GC would wait ten minutes for a few records in a region with many.
    client.admin().split(codec::boundary::at(b"live/")).await.unwrap();
    let live: Pairs = (0..LIVE_KEYS)
        .map(|number| (format!("live/{number:05}").into(), LIVE_VALUE.into()))
        .collect();
    for pairs in live.chunks(10_000) {
        commit(&client, pairs, false).await;
        client.raw().batch_put(pairs).await.unwrap();
    }
    let before = disk(&cluster.data_of(0));
    let ingested = write(&client, &INGESTED_SIZES).await;

    // The second store gets these in a snapshot.
    cluster.add_store();
    let has_replica = async || {
        client.scheduler().region(b"").await.ok()?.filter(|it| it.region.voters().count() == 2)
    };
    eventually("the second replica", has_replica).await;
    let disks = [0, 1].map(|index| cluster.data_of(index));
    let mut free = async |pairs: Pairs| {
        let written: u64 = pairs.iter().map(|(_, value)| 2 * value.len() as u64).sum();
        assert!(before < written / 5, "{before} bytes of other keys would hide garbage");
        let is_applied = async || disks.iter().all(|data| disk(data) > written).then_some(());
        eventually("the values on both disks", is_applied).await;
        delete(&client, how, &pairs).await;
        if how == Delete::ExpiryAndCrash {
            cluster.kill_store(0);
            cluster.start_store(0);
        }
        collect_garbage(&client).await;
        let is_back =
            async || disks.iter().all(|data| disk(data) < before + written / 10).then_some(());
        eventually("the space", is_back).await;
    };
    free(ingested).await;
    free(write(&client, &SIZES).await).await;
    assert_eq!(client.raw().get("live/00007").await.unwrap().unwrap(), LIVE_VALUE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn after_deletes() {
    space_comes_back(Delete::Keys).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn after_range_deletes() {
    space_comes_back(Delete::Range).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn after_overwrites() {
    space_comes_back(Delete::Overwrite).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn after_expiry_and_a_crash() {
    space_comes_back(Delete::ExpiryAndCrash).await;
}
