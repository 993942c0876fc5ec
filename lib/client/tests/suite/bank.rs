//! Transfers between accounts while responses are lost, leaders change and regions split. Every snapshot must
//! have the same total, and every acknowledged transfer must be there at the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tinykv_client::{Client, Error};
use util::Rng;

use crate::mock_cluster::MockCluster;

const ACCOUNTS: u64 = 20;
const INITIAL_BALANCE: u64 = 100;
const TELLERS: u64 = 6;
const TRANSFERS: u64 = 25;

const NO_FAULTS: &str = "no faults are injected yet";

fn account(number: u64) -> String {
    format!("a{number:02}")
}

fn amount(value: &[u8]) -> u64 {
    let text = std::str::from_utf8(value).expect("balances are text");
    text.parse().expect("balances are numbers")
}

async fn create_accounts(client: &Client) {
    let mut founding = client.begin().await.expect(NO_FAULTS);
    for number in 0..ACCOUNTS {
        founding.put(account(number), INITIAL_BALANCE.to_string()).expect(NO_FAULTS);
    }
    founding.commit().await.expect(NO_FAULTS);
}

/// Transfers a small amount between two accounts, and writes a record. At the end, the records show which
/// transfers succeeded.
async fn transfer(client: &Client, rng: &mut Rng, record: &str) -> Result<bool, Error> {
    let from = rng.below(ACCOUNTS);
    let to = rng.below(ACCOUNTS);
    let mut txn = client.begin().await?;
    let read = (txn.get(account(from)).await?, txn.get(account(to)).await?);
    let (Some(has), Some(gets)) = read else { panic!("accounts do not vanish") };
    let sum = 1 + rng.below(10);
    if from == to || amount(&has) < sum {
        return Ok(false);
    }
    txn.put(account(from), (amount(&has) - sum).to_string())?;
    txn.put(account(to), (amount(&gets) + sum).to_string())?;
    txn.put(record.to_owned(), "done")?;
    txn.commit().await?;
    Ok(true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_total_never_changes() {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client().await;
    create_accounts(&client).await;
    cluster.state().chaos = 12;

    let again = Arc::new(AtomicU64::new(0));
    let mut tellers = Vec::new();
    for teller in 0..TELLERS {
        let client = client.clone();
        let again = Arc::clone(&again);
        tellers.push(tokio::spawn(async move {
            let mut rng = Rng::new(teller);
            let mut done = Vec::new();
            for number in 0..TRANSFERS {
                let record = format!("t{teller}-{number:03}");
                loop {
                    match transfer(&client, &mut rng, &record).await {
                        Ok(true) => done.push((record, true)),
                        Ok(false) => {}
                        Err(error) if error.is_retryable() => {
                            again.fetch_add(1, Ordering::Relaxed);
                            continue;
                        }
                        Err(error) => {
                            assert!(error.is_undetermined(), "{error}");
                            done.push((record, false));
                        }
                    }
                    break;
                }
            }
            done
        }));
    }
    let mut snapshots = 0;
    while tellers.iter().any(|teller| !teller.is_finished()) {
        let snapshot = client.snapshot(client.timestamp().await.unwrap());
        let pairs = snapshot.scan("a".."b").limit(100).await.unwrap();
        let total: u64 = pairs.iter().map(|(_, value)| amount(value)).sum();
        assert_eq!(
            (pairs.len() as u64, total),
            (ACCOUNTS, ACCOUNTS * INITIAL_BALANCE),
            "{pairs:?}"
        );
        snapshots += 1;
    }
    let mut acknowledged = 0;
    for teller in tellers {
        for (record, is_certain) in teller.await.unwrap() {
            let found = client.begin().await.unwrap().get(record.clone()).await.unwrap();
            assert!(found.is_some() || !is_certain, "acknowledged {record} is missing");
            acknowledged += u64::from(is_certain);
        }
    }
    // The run had enough snapshots, transfers and failures.
    assert!(snapshots > 3 && acknowledged > TELLERS * TRANSFERS / 2, "{snapshots} {acknowledged}");
    assert!(again.load(Ordering::Relaxed) > 0, "no conflict occurred");
    assert!(cluster.state().regions.len() > 3, "too few splits occurred");
    assert!(cluster.count("kv_check_txn_status") > 0, "no client found a lock");
}
