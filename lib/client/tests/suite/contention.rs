//! Transactions that change the same key.

use std::time::Duration;

use bytes::Bytes;
use rpc::Cluster as _;
use tinykv_client::{Client, Error, Transaction};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use util::Rng;

use crate::mock_cluster::MockCluster;

const COUNTER: &str = "counter";

fn number(value: Option<&Bytes>) -> u64 {
    let parse = |value: &Bytes| std::str::from_utf8(value).ok()?.parse().ok();
    value.map_or(0, |value| parse(value).expect("the test writes only numbers"))
}

async fn count(client: &Client) -> u64 {
    let now = client.timestamp().await.expect("the scheduler responds");
    let value = client.snapshot(now).get(COUNTER).await.expect("reads are retried");
    number(value.as_ref())
}

/// Takes the next number.
async fn next(txn: &mut Transaction) -> tinykv_client::Result<u64> {
    let next = number(txn.get(COUNTER).await?.as_ref()) + 1;
    txn.put(COUNTER, next.to_string())?;
    Ok(next)
}

#[tokio::test]
async fn callers_that_change_one_key_wait_for_its_lock() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let mut callers = JoinSet::new();
    for _ in 0..64 {
        let client = client.clone();
        callers.spawn(async move { client.transact(next).await.unwrap() });
    }
    let mut numbers = callers.join_all().await;
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=64));
    let prewrites = cluster.count("kv_prewrite");
    assert!(prewrites < 128, "{prewrites} prewrites for 64 transactions");
    assert_eq!(cluster.count("kv_get"), 64, "the value comes with the lock");
    assert_eq!(cluster.count("kv_commit") + cluster.count("kv_batch_rollback"), 0);
}

#[tokio::test]
async fn stuck_transaction_does_not_block_others() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let mut callers = JoinSet::new();
    for caller in 0..20 {
        let client = client.clone();
        callers.spawn(async move {
            let call = client.transact(async |txn| {
                let next = next(txn).await?;
                if caller == 7 {
                    std::future::pending::<()>().await;
                }
                Ok::<_, Error>(next)
            });
            timeout(Duration::from_secs(3), call).await.ok().map(Result::unwrap)
        });
    }
    let numbers = callers.join_all().await;
    let mut numbers: Vec<u64> = numbers.into_iter().flatten().collect();
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=19), "all but the stuck one must commit");
}

/// The counter and `x` only grow. So if all readers see the same order of changes, their pairs of values grow too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_see_changes_in_the_same_order() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let other = cluster.client().await;
    let mut callers = JoinSet::new();
    for caller in 0..24 {
        let client = client.clone();
        callers.spawn(async move {
            let mut seen = Vec::new();
            for _ in 0..8 {
                let read = client.transact(async |txn| {
                    let count = next(txn).await? - 1;
                    let x = if caller % 2 == 0 {
                        txn.get("x").await?
                    } else {
                        txn.scan("x".."y").limit(1).await?.pop().map(|(_, value)| value)
                    };
                    Ok::<_, Error>((count, number(x.as_ref())))
                });
                seen.push(read.await.unwrap());
            }
            seen
        });
    }
    let mut pairs = Vec::new();
    for x in 1.. {
        let mut txn = other.begin().await.unwrap();
        txn.put("x", x.to_string()).unwrap();
        txn.commit().await.unwrap();
        let snapshot = other.snapshot(other.scheduler().timestamp().await.unwrap());
        let count = number(snapshot.get(COUNTER).await.unwrap().as_ref());
        pairs.push((count, number(snapshot.get("x").await.unwrap().as_ref())));
        if count == 24 * 8 {
            break;
        }
    }
    pairs.extend(callers.join_all().await.into_iter().flatten());
    pairs.sort_unstable();
    assert!(pairs.windows(2).all(|pair| pair[0].1 <= pair[1].1), "{pairs:?}");
}

/// The outcome of a `visit`.
enum Outcome {
    Taken(u64),
    /// The function rejected the number.
    Rejected,
    Unknown,
}

/// The application's own error type.
enum VisitError {
    Rejected(u64),
    Cluster(Error),
}

impl From<Error> for VisitError {
    fn from(error: Error) -> Self {
        VisitError::Cluster(error)
    }
}

/// Takes a number, and writes it under the caller's name. Some functions reject some numbers, some are slow, and some
/// callers stop waiting.
async fn visit(client: &Client, name: &str, rng: &mut Rng) -> Outcome {
    let before = count(client).await;
    let is_picky = rng.chance(1, 4);
    let pause = rng.below(20);
    let call = client.transact(async |txn| {
        let next = next(txn).await?;
        if is_picky && next.is_multiple_of(3) {
            return Err(VisitError::Rejected(next));
        }
        if pause > 15 {
            sleep(Duration::from_millis(pause)).await;
        }
        txn.put(name.to_owned(), next.to_string())?;
        Ok(next)
    });
    let patience = if rng.chance(1, 8) { rng.below(200) } else { 60_000 };
    match timeout(Duration::from_millis(patience), call).await {
        Ok(Ok(next)) => {
            assert!(next > before, "{name} read {before} before, and took {next}");
            Outcome::Taken(next)
        }
        Ok(Err(VisitError::Cluster(error))) => {
            assert!(error.is_undetermined(), "{error}");
            Outcome::Unknown
        }
        Ok(Err(VisitError::Rejected(rejected))) => {
            let now = count(client).await;
            assert!(now + 1 >= rejected, "{name} rejected {rejected}, but the counter is {now}");
            Outcome::Rejected
        }
        Err(_) => Outcome::Unknown,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counter_values_are_unique_under_faults() {
    let cluster = MockCluster::start(3).await;
    // The clients stand for two processes.
    let clients = [cluster.client().await, cluster.client().await];
    cluster.state().chaos = 40;
    let mut callers = JoinSet::new();
    for caller in 0..24 {
        let client = clients[caller % 2].clone();
        callers.spawn(async move {
            let mut rng = Rng::new(caller as u64);
            let mut outcomes = Vec::new();
            for visit_number in 0..8 {
                let name = format!("n{caller:02}-{visit_number}");
                let outcome = visit(&client, &name, &mut rng).await;
                outcomes.push((name, outcome));
            }
            outcomes
        });
    }
    let outcomes: Vec<_> = callers.join_all().await.into_iter().flatten().collect();
    cluster.state().chaos = 0;
    let client = &clients[0];
    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    let written = snapshot.scan("n".."o").limit(1000).await.unwrap();
    let mut numbers: Vec<u64> = written.iter().map(|(_, value)| number(Some(value))).collect();
    numbers.sort_unstable();
    assert!(numbers.iter().copied().eq(1..=count(client).await), "duplicate or gap: {numbers:?}");
    let mut taken = 0;
    let mut rejected = 0;
    for (name, outcome) in &outcomes {
        let found = snapshot.get(name.clone()).await.unwrap();
        match outcome {
            Outcome::Taken(next) => {
                assert_eq!(number(found.as_ref()), *next, "{name}");
                taken += 1;
            }
            Outcome::Rejected => {
                assert_eq!(found, None, "{name} has rejected its number");
                rejected += 1;
            }
            Outcome::Unknown => {}
        }
    }
    assert!(taken > 96 && rejected > 4, "{taken} taken, {rejected} rejected");
}
