//! The clusters of a run, and the steps that write and read keys.

use std::collections::BTreeMap;

use proto::metapb::Region;
use test_support::cluster::testbed::Testbed;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::TIMEOUT;
use tinykv_client::{Client, Config};
use util::Rng;

use crate::backups::Backups;
use crate::ctl::{Ctl, until};
use crate::history::History;
use crate::model::{Key, Model, Pairs};
use crate::stores::{State, Store};

/// RocksDB allocates the space of a write buffer in advance for each log.
const ENGINE: [&str; 3] =
    ["engine.block-cache=1MiB", "engine.kv.write-buffer=256KiB", "engine.raft.write-buffer=256KiB"];

/// Only the commands of the run move replicas, merge regions and collect garbage.
const SCHEDULER: [&str; 6] = [
    "gc.enabled=false",
    "schedule.merge-schedule-limit=0",
    "schedule.leader-schedule-limit=0",
    "schedule.region-schedule-limit=0",
    "schedule.replica-schedule-limit=0",
    "schedule.max-store-disconnect-time=1s",
];

const STORE: [&str; 6] = [
    "raftstore.tick=50ms",
    "raftstore.election-ticks=8",
    "raftstore.region-heartbeat-period=400ms",
    "raftstore.store-heartbeat-period=300ms",
    "raftstore.leader-missing-period=2s",
    "raftstore.inbox-size=1024",
];

/// The number of lines of each server's log in the report of a failure.
const LOG_LINES: usize = 12;

/// Starts a cluster that is small enough for many of them to run side by side.
pub(crate) async fn start_testbed(stores: usize, scheduler: &[&'static str]) -> Testbed {
    let scheduler = [&ENGINE[..], scheduler].concat();
    let store = [&ENGINE[..], &STORE[..]].concat();
    let settings = Settings { scheduler, store, is_one_of_many: true, ..Settings::default() };
    let cluster = Cluster::start(stores, &settings);
    // A raw write that the client has timed out on could overtake the next one.
    let config = Config { store_timeout: TIMEOUT, ..Config::default() };
    let connect = async || Ok(Client::connect_with(cluster.address(), config.clone()).await?);
    let client = until("the scheduler", connect).await;
    Testbed { cluster, client }
}

pub(crate) async fn now(testbed: &Testbed) -> u64 {
    until("a timestamp", async || Ok(testbed.client.timestamp().await?.get())).await
}

/// Reads all keys. This also resolves all locks.
pub(crate) async fn read_all(testbed: &Testbed) -> Pairs {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    until("a scan", async || {
        let txn = testbed.client.begin().await?.scan(..).limit(1000).await?;
        let raw = testbed.client.raw().scan(..).limit(1000).await?;
        let txn = txn.iter().map(|(key, value)| (Key::Txn(text(key)), text(value)));
        let raw = raw.iter().map(|(key, value)| (Key::Raw(text(key)), text(value)));
        Ok(txn.chain(raw).collect())
    })
    .await
}

/// Writes and deletes keys. Returns the timestamp from which on the transactional ones are visible.
pub(crate) async fn write_all(testbed: &Testbed, changes: &[(Key, Option<String>)]) -> u64 {
    until("a write", async || {
        let raw = testbed.client.raw();
        let mut txn = testbed.client.begin().await?;
        let start = txn.start();
        for change in changes.iter().cloned() {
            match change {
                (Key::Txn(key), Some(value)) => txn.put(key, value)?,
                (Key::Txn(key), None) => txn.delete(key)?,
                (Key::Raw(key), Some(value)) => raw.put(key, value).await?,
                (Key::Raw(key), None) => raw.delete(key).await?,
            }
        }
        let committed = txn.commit().await?;
        let timestamp = committed.at().unwrap_or(start).get();
        committed.settled().await;
        Ok(timestamp)
    })
    .await
}

/// Everything that belongs to a run.
pub(crate) struct Fixture<'a> {
    pub(crate) rng: Rng,
    pub(crate) history: &'a History,
    pub(crate) model: Model,
    pub(crate) main: Testbed,
    /// The cluster for restores. It is empty between two steps.
    pub(crate) spare: Testbed,
    /// The stores of the main cluster, by their ids.
    pub(crate) stores: BTreeMap<u64, Store>,
    /// The regions after the last step, in key order.
    pub(crate) regions: Vec<Region>,
    pub(crate) backups: Backups,
    /// The timestamps of all writes.
    pub(crate) timestamps: Vec<u64>,
    /// The keys as they were at each of these timestamps. Unlike the model, this forgets nothing in a range delete or a recovery.
    pub(crate) states: BTreeMap<u64, Pairs>,
    /// The highest safe point that `gc` was asked for.
    pub(crate) safe_point: u64,
    /// The timestamp of the last write before a transactional range delete, which removes history.
    pub(crate) before_range_delete: u64,
    /// The timestamp of the last write before a recovery, which may remove history too.
    pub(crate) before_recovery: u64,
    /// Only half of the runs merge regions and delete ranges, because these steps keep chains of backups short.
    pub(crate) is_aging: bool,
    /// The regions that were merged into others.
    pub(crate) merged: Vec<u64>,
}

impl<'a> Fixture<'a> {
    pub(crate) async fn start(seed: u64, history: &'a History) -> Self {
        let main = start_testbed(0, &SCHEDULER).await;
        let spare = start_testbed(1, &SCHEDULER).await;
        let mut fixture = Fixture {
            rng: Rng::new(seed),
            history,
            model: Model::default(),
            backups: Backups::new(main.cluster.home()),
            main,
            spare,
            stores: BTreeMap::new(),
            regions: Vec::new(),
            timestamps: Vec::new(),
            states: BTreeMap::new(),
            safe_point: 0,
            before_range_delete: 0,
            before_recovery: 0,
            is_aging: seed.is_multiple_of(2),
            merged: Vec::new(),
        };
        fixture.grow().await;
        // Only a region without transactional keys is split at a raw key.
        if fixture.rng.chance(1, 2) {
            fixture.split().await;
        }
        fixture.write_keys(Key::all().collect()).await;
        fixture
    }

    pub(crate) fn choose<T: Clone>(&mut self, items: &[T]) -> T {
        self.rng.pick(items).unwrap().clone()
    }

    /// Starts a command for the main cluster.
    pub(crate) fn ctl(&self, line: &str) -> Ctl<'a> {
        Ctl::start(self.main.cluster.address(), self.main.cluster.home(), line, self.history)
    }

    pub(crate) async fn write(&mut self) {
        let keys = Key::all().filter(|_| self.rng.chance(1, 4)).collect();
        self.write_keys(keys).await;
    }

    pub(crate) async fn write_keys(&mut self, keys: Vec<Key>) {
        let value = format!("v{}", self.timestamps.len());
        let change = |key| (key, self.rng.chance(3, 4).then(|| value.clone()));
        let changes: Vec<_> = keys.into_iter().map(change).collect();
        let timestamp = write_all(&self.main, &changes).await;
        self.history.note(&format!("written at {timestamp}: {changes:?}"));
        self.record(timestamp, changes);
    }

    /// Tells the model of writes that the cluster has executed.
    pub(crate) fn record(
        &mut self,
        timestamp: u64,
        changes: impl IntoIterator<Item = (Key, Option<String>)>,
    ) {
        for (key, value) in changes {
            self.model.write(key, timestamp, value);
        }
        self.timestamps.push(timestamp);
        self.states.insert(timestamp, self.model.present());
    }

    pub(crate) async fn compare(&self) {
        let found = read_all(&self.main).await;
        assert_eq!(found, self.model.present(), "the cluster (left) differs from the model");
    }

    /// Removes all old versions.
    pub(crate) async fn collect_garbage(&mut self) {
        self.forget_lost_stores().await;
        self.safe_point = *self.timestamps.last().unwrap();
        let line = format!("gc --safe-point {}", self.safe_point);
        let has_succeeded = self.ctl(&line).finish().await.is_some();
        let why = "gc needs only majorities, and works at any boundary";
        assert!(has_succeeded, "{why}\n{}", self.history.text());
        self.history.count("gc", true);
        self.history.count("gc: a store is stopped", !self.stores_in(State::Stopped).is_empty());
        self.compare().await;
    }
}

impl Drop for Fixture<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for (name, log) in self.main.cluster.logs() {
            let lines: Vec<&str> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            self.history.note(&format!("the log of {name} ends with:\n{end}"));
        }
    }
}
