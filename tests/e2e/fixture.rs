//! A cluster with a client, and requests to the scheduler.

use std::collections::BTreeMap;

use bytes::Bytes;
use rpc::Cluster as _;
use rpc::scheduler::RegionAndLeader;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tinykv_client::Client;

/// A cluster, and a client of it.
pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    pub(crate) client: Client,
}

/// Settings with short periods, which take minutes by default, and with small regions.
pub(crate) fn quick() -> Settings {
    Settings {
        scheduler: vec!["schedule.max-interval=200ms"],
        store: vec![
            "raftstore.region-heartbeat-period=200ms",
            "raftstore.store-heartbeat-period=200ms",
            "raftstore.split-check-period=200ms",
            "raftstore.region-size-max=128KiB",
            "raftstore.region-size-split=64KiB",
            "raftstore.log-gc-period=500ms",
            "raftstore.log-gc-count=100",
        ],
        ..Settings::default()
    }
}

impl Fixture {
    /// Starts a cluster whose only region has three replicas.
    pub(crate) async fn start(stores: usize) -> Self {
        let fixture = Fixture::with(Cluster::start(stores, &quick())).await;
        fixture.wait_for_replicas().await;
        fixture
    }

    pub(crate) async fn with(cluster: Cluster) -> Self {
        let client = Client::connect(cluster.address()).await.unwrap();
        Fixture { cluster, client }
    }

    pub(crate) async fn regions(&self) -> Vec<RegionAndLeader> {
        self.client.scheduler().scan_regions(b"", b"", 0).await.unwrap()
    }

    /// Waits until each region has three replicas and a leader.
    pub(crate) async fn wait_for_replicas(&self) {
        eventually("three replicas of everything", async || {
            let regions = self.regions().await;
            let is_whole = |found: &RegionAndLeader| {
                found.region.voters().count() == 3 && found.leader.is_some()
            };
            (!regions.is_empty() && regions.iter().all(is_whole)).then_some(())
        })
        .await;
    }

    /// Returns the id of the store with this index.
    pub(crate) async fn store_id(&self, index: usize) -> u64 {
        let address = self.cluster.store_address(index);
        let stores = self.client.scheduler().stores(false).await.unwrap();
        stores.iter().find(|store| store.address == address).expect("the store has registered").id
    }

    /// Returns the number of peers of each store, by the id of the store.
    pub(crate) async fn peers(&self) -> BTreeMap<u64, usize> {
        let mut peers = BTreeMap::new();
        for found in self.regions().await {
            for peer in found.region.peers {
                *peers.entry(peer.store_id).or_default() += 1;
            }
        }
        peers
    }

    /// Writes rows in transactions of a hundred rows, and returns them.
    pub(crate) async fn fill(&self, rows: u32) -> BTreeMap<Bytes, Bytes> {
        let mut written = BTreeMap::new();
        for part in 0..rows.div_ceil(100) {
            let mut txn = self.client.begin().await.unwrap();
            for number in part * 100..rows.min((part + 1) * 100) {
                let key = key(number);
                let value = value(number);
                txn.put(key.clone(), value.clone()).unwrap();
                written.insert(key, value);
            }
            txn.commit().await.unwrap();
        }
        written
    }

    /// Returns all rows at the current time. A read of many regions may time out, because the client finds each dead
    /// store separately. Then this function reads again.
    pub(crate) async fn rows(&self) -> Vec<(Bytes, Bytes)> {
        eventually("a read of all rows", async || {
            let txn = self.client.begin().await.unwrap();
            match txn.scan("row".."rox").await {
                Ok(found) => Some(found),
                Err(error) => {
                    assert!(error.is_retryable(), "{error}");
                    None
                }
            }
        })
        .await
    }

    /// Reads all rows at the current time, and compares them with `rows`.
    pub(crate) async fn expect(&self, rows: &BTreeMap<Bytes, Bytes>) {
        let found = self.rows().await;
        let missing: Vec<_> = rows.iter().filter(|row| !has(&found, row)).take(3).collect();
        assert!(
            missing.is_empty() && found.len() == rows.len(),
            "{} rows: {missing:?}",
            found.len()
        );
    }
}

fn has(found: &[(Bytes, Bytes)], (key, value): &(&Bytes, &Bytes)) -> bool {
    let index = found.binary_search_by(|(other, _)| other.cmp(key));
    index.is_ok_and(|index| found[index].1 == **value)
}

pub(crate) fn key(number: u32) -> Bytes {
    format!("row{number:06}").into()
}

/// Returns a value of a kibibyte that no other row has.
pub(crate) fn value(number: u32) -> Bytes {
    format!("{number:06}").repeat(171).into()
}
