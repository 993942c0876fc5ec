//! Transactions that run again after a conflict, and transactions with an unknown outcome.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use proto::tikvpb::batched_response::Response as AnyResponse;
use tinykv_client::error::Cause;
use tinykv_client::{Client, Config, Error};
use tokio::task::JoinSet;

use crate::mock_cluster::{Fault, MockCluster, short_timeouts};

type AppError = Box<dyn std::error::Error + Send + Sync>;

/// Increments a counter, as in `docs/use/client.md`.
async fn visit(client: &Client, runs: &AtomicUsize) -> tinykv_client::Result<u64> {
    client
        .transact(async |txn| {
            runs.fetch_add(1, Ordering::Relaxed);
            let visits: u64 = match txn.get("visits").await? {
                Some(number) => String::from_utf8_lossy(&number).parse().expect("it is a number"),
                None => 0,
            };
            txn.put("visits", (visits + 1).to_string())?;
            Ok(visits + 1)
        })
        .await
}

#[tokio::test]
async fn many_transactions_that_change_one_key_all_succeed() {
    const VISITORS: usize = 64;
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let runs = std::sync::Arc::new(AtomicUsize::new(0));
    let mut visitors = JoinSet::new();
    for _ in 0..VISITORS {
        let client = client.clone();
        let runs = runs.clone();
        visitors.spawn(async move { visit(&client, &runs).await.unwrap() });
    }
    let mut numbers = visitors.join_all().await;
    numbers.sort_unstable();
    assert!(numbers.iter().copied().eq(1..=VISITORS as u64), "lost update: {numbers:?}");
    // The first transaction runs once, and may cause a conflict for one other. All others run at most twice.
    let runs = runs.load(Ordering::Relaxed);
    assert!(runs <= 2 * VISITORS, "{runs} runs");
}

#[tokio::test]
async fn after_a_conflict_the_function_runs_with_new_reads() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let runs = AtomicUsize::new(0);
    let seen = client
        .transact(async |txn| {
            let seen = txn.get("k").await?;
            if runs.fetch_add(1, Ordering::Relaxed) == 0 {
                let mut faster = client.begin().await?;
                faster.put("k", "theirs")?;
                faster.commit().await?;
            }
            txn.put("k", "ours")?;
            Ok::<_, Error>(seen)
        })
        .await
        .unwrap();
    assert_eq!((seen, runs.into_inner()), (Some("theirs".into()), 2));
}

#[tokio::test]
async fn an_error_of_the_function_aborts_the_transaction() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let paid = client.transact(async |txn| -> Result<(), AppError> {
        txn.put("balance", "-5")?;
        Err("there is not enough money".into())
    });
    assert_eq!(paid.await.unwrap_err().to_string(), "there is not enough money");
    assert_eq!(client.begin().await.unwrap().get("balance").await.unwrap(), None);
}

#[tokio::test]
async fn a_conflict_inside_an_error_of_the_application_is_retried() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let runs = AtomicUsize::new(0);
    let locked = client.transact(async |txn| -> Result<(), AppError> {
        txn.get("visits").await?;
        if runs.fetch_add(1, Ordering::Relaxed) == 0 {
            visit(&client, &AtomicUsize::new(0)).await?;
        }
        txn.lock_keys(["visits"]).await.map_err(|error| format!("no lock: {error}").into())
    });
    locked.await.unwrap();
    assert_eq!(runs.into_inner(), 2);
}

#[tokio::test]
async fn after_the_timeout_transact_returns_the_last_error() {
    let cluster = MockCluster::start(1).await;
    let config = Config { transact_total: Duration::ZERO, ..crate::config() };
    let client = cluster.client_with(config).await;
    let slow = client.transact(async |txn| {
        let mut faster = client.begin().await?;
        faster.put("k", "theirs")?;
        faster.commit().await?;
        txn.put("k", "ours")
    });
    let error = slow.await.unwrap_err();
    assert!(matches!(error.cause(), Cause::Conflict(_)), "{error}");
}

/// After two phases, a read of a key that the transaction wrote is final.
#[tokio::test]
async fn undetermined_transaction_is_not_retried() {
    for (fault, is_done) in [(Fault::LoseResponse, true), (Fault::NoResponse, false)] {
        let cluster = MockCluster::start(1).await;
        let client = cluster.client_with(short_timeouts()).await;
        let runs = AtomicUsize::new(0);
        cluster.state().declines_one_phase = true;
        (0..1000).for_each(|_| cluster.fault("kv_commit", fault.clone()));
        let error = visit(&client, &runs).await.unwrap_err();
        assert!(error.is_undetermined(), "{error}");
        assert_eq!(runs.into_inner(), 1, "a retry could apply it twice");

        cluster.state().faults.clear();
        let seen = client.begin().await.unwrap().get("visits").await.unwrap();
        assert_eq!(seen.is_some(), is_done);
        let AnyResponse::Commit(response) = cluster.replay("kv_commit").await else { panic!() };
        assert_eq!(response.error.is_none(), is_done);
        assert_eq!(client.begin().await.unwrap().get("visits").await.unwrap(), seen);
    }
}
