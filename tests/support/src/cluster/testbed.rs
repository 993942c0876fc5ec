//! A cluster with a client, which asks the scheduler and writes rows for a test.

use std::collections::BTreeMap;

use bytes::Bytes;
use rpc::Cluster as _;
use rpc::scheduler::RegionAndLeader;
use tinykv_client::Client;

use super::{Cluster, Settings};
use crate::wait::eventually;

/// A cluster, and a client of it.
pub struct Testbed {
    /// The processes.
    pub cluster: Cluster,
    /// A client of them.
    pub client: Client,
}

/// Settings with short periods, which take minutes by default, and with small regions.
pub fn quick() -> Settings {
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

impl Testbed {
    /// Starts a cluster whose only region has three replicas.
    pub async fn start(stores: usize) -> Self {
        let testbed = Testbed::connect(Cluster::start(stores, &quick())).await;
        testbed.wait_for_replicas().await;
        testbed
    }

    /// Connects to a cluster.
    pub async fn connect(cluster: Cluster) -> Self {
        let client = Client::connect(cluster.address()).await.expect("the cluster serves");
        Testbed { cluster, client }
    }

    /// Returns all regions, as the scheduler knows them.
    pub async fn regions(&self) -> Vec<RegionAndLeader> {
        self.client.scheduler().scan_regions(b"", b"", 0).await.expect("the cluster serves")
    }

    /// See [`wait_for_replicas`].
    pub async fn wait_for_replicas(&self) {
        wait_for_replicas(&self.client).await;
    }

    /// Returns the id of the store with this index.
    pub async fn store_id(&self, index: usize) -> u64 {
        let address = self.cluster.store_address(index);
        let stores = self.client.scheduler().stores(false).await.expect("the cluster serves");
        stores.iter().find(|store| store.address == address).expect("the store has registered").id
    }

    /// Returns the number of peers of each store, by the id of the store.
    pub async fn peers(&self) -> BTreeMap<u64, usize> {
        let mut peers = BTreeMap::new();
        for found in self.regions().await {
            for peer in found.region.peers {
                *peers.entry(peer.store_id).or_default() += 1;
            }
        }
        peers
    }

    /// Runs a command of `tinykv-ctl store`, and returns its output or its error.
    ///
    /// The regions of these tests are small, so one may split at any time. Until both halves have reported, the scheduler
    /// rejects changes of stores, and asks to try again. This function follows that advice, and no other.
    pub async fn store_command(&self, command: &str, id: u64) -> Result<String, String> {
        let is_early = |error: &String| error.contains("does not know all regions");
        eventually("the scheduler to know all regions", async || {
            let result = self.cluster.ctl(&format!("store {command} {id}")).result();
            (!result.as_ref().is_err_and(is_early)).then_some(result)
        })
        .await
    }

    /// Writes rows in transactions of a hundred rows, and returns them.
    pub async fn fill(&self, rows: u32) -> BTreeMap<Bytes, Bytes> {
        let mut written = BTreeMap::new();
        for part in 0..rows.div_ceil(100) {
            let mut txn = self.client.begin().await.expect("the cluster serves");
            for number in part * 100..rows.min((part + 1) * 100) {
                let key = key(number);
                let value = value(number);
                txn.put(key.clone(), value.clone()).expect("the row is small");
                written.insert(key, value);
            }
            txn.commit().await.expect("the cluster serves");
        }
        written
    }

    /// Returns all rows at the current time. A read of many regions may time out, because the client finds each dead
    /// store separately. Then this function reads again.
    pub async fn rows(&self) -> Vec<(Bytes, Bytes)> {
        eventually("a read of all rows", async || {
            let txn = self.client.begin().await.expect("the cluster serves");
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
    pub async fn expect(&self, rows: &BTreeMap<Bytes, Bytes>) {
        let found = self.rows().await;
        let missing: Vec<_> = rows.iter().filter(|row| !has(&found, row)).take(3).collect();
        assert!(
            missing.is_empty() && found.len() == rows.len(),
            "{} rows: {missing:?}",
            found.len()
        );
    }
}

/// Waits until each region has three replicas and a leader.
pub async fn wait_for_replicas(client: &Client) {
    eventually("three replicas of everything", async || {
        let regions = client.scheduler().scan_regions(b"", b"", 0).await.ok()?;
        let is_whole =
            |found: &RegionAndLeader| found.region.voters().count() == 3 && found.leader.is_some();
        (!regions.is_empty() && regions.iter().all(is_whole)).then_some(())
    })
    .await;
}

fn has(found: &[(Bytes, Bytes)], (key, value): &(&Bytes, &Bytes)) -> bool {
    let index = found.binary_search_by(|(other, _)| other.cmp(key));
    index.is_ok_and(|index| found[index].1 == **value)
}

/// Returns the key of a row.
pub fn key(number: u32) -> Bytes {
    format!("row{number:06}").into()
}

/// Returns a value of a kibibyte that no other row has.
pub fn value(number: u32) -> Bytes {
    format!("{number:06}").repeat(171).into()
}
