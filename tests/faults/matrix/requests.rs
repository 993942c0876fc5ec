//! The data of a cluster, and one request of every kind.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, join_all};
use tinykv_client::{Client, KeyRange};
use tokio::time::Instant;

use crate::site::Outcome;

const ROWS: usize = 500;

/// Returns a row whose value is in a blob file, so that the first read of each row needs the disk.
fn row(number: usize) -> (Bytes, Bytes) {
    let key = format!("row{:04}", number % ROWS);
    (key.clone().into(), key.repeat(100).into())
}

pub(crate) async fn fill(client: &Client) {
    let rows: Vec<_> = (0..ROWS).map(row).collect();
    client.raw().batch_put(&rows).await.unwrap();
}

/// What a cluster has acknowledged.
#[derive(Default)]
pub(crate) struct Ledger {
    rounds: usize,
    /// The rounds whose transaction is committed.
    committed: Vec<usize>,
    ingested: Vec<String>,
}

/// Returns a key in each region.
fn keys(round: usize) -> [String; 2] {
    ["a", "z"].map(|region| format!("{region}/{round}"))
}

impl Ledger {
    /// Sends one request of every kind. Fails if one of them fails, or takes longer than `limit`.
    pub(crate) async fn run_round(&mut self, client: &Client, limit: Duration) -> Outcome<()> {
        self.rounds += 1;
        let round = self.rounds;
        let raw = client.raw();
        let uncached = async {
            let (key, value) = row(round);
            assert_eq!(raw.get(key).await?, Some(value));
            Ok(())
        };
        let expiring = async {
            raw.with_ttl(Duration::from_hours(1)).put("expiring", "1").await?;
            assert!(raw.get("expiring").await?.is_some());
            Ok(())
        };
        let transaction = async {
            let mut txn = client.begin().await?;
            for key in keys(round) {
                txn.get_for_update(key.clone()).await?;
                txn.put(key, "1")?;
            }
            txn.commit().await?;
            self.committed.push(round);
            Ok(())
        };
        let watched = async {
            let mut watch = client.watch(KeyRange::prefix("counter"), client.timestamp().await?);
            client.add("counter", 1).await?;
            watch.recv().await.map(drop)
        };
        let scan =
            async { client.snapshot(client.timestamp().await?).scan("b".."y").await.map(drop) };
        let requests: [(&str, LocalBoxFuture<'_, tinykv_client::Result<()>>); 6] = [
            ("a raw put", raw.put("plain", "1").boxed_local()),
            ("an uncached read", uncached.boxed_local()),
            ("a key with a TTL", expiring.boxed_local()),
            ("a transaction", transaction.boxed_local()),
            ("a watched add", watched.boxed_local()),
            ("a scan", scan.boxed_local()),
        ];
        let started = Instant::now();
        let timed = requests.map(async |(name, request)| {
            let result = tokio::time::timeout(Duration::from_mins(1), request).await;
            let took = started.elapsed();
            match result {
                Ok(Ok(())) if took <= limit => Ok(()),
                result => Err(format!("{name} took {took:.1?}: {result:?}").into()),
            }
        });
        join_all(timed).await.into_iter().collect()
    }

    /// Writes a value that is large enough for an SST file of its own, of which only the MANIFEST knows.
    pub(crate) async fn ingest(&mut self, client: &Client) -> Outcome<()> {
        let key = format!("ingested/{}", self.rounds);
        // The tombstone forces a flush of one column family, which begins a new WAL file and keeps the old one.
        client.raw().delete(key.clone()).await?;
        client.raw().put(key.clone(), vec![1; 2 << 20]).await?;
        self.ingested.push(key);
        Ok(())
    }

    /// Reads everything that was acknowledged. A read may fail, but it must not miss anything.
    pub(crate) async fn verify(&self, client: &Client) -> Outcome<()> {
        let rows = client.raw().scan(KeyRange::prefix("row")).await?;
        assert!(rows.into_iter().eq((0..ROWS).map(row)), "rows are lost");
        for key in &self.ingested {
            assert!(client.raw().get(key.clone()).await?.is_some(), "{key} is lost");
        }
        for key in self.committed.iter().copied().flat_map(keys) {
            assert!(client.get(key.clone()).await?.is_some(), "{key} is lost");
        }
        Ok(())
    }
}
