//! What docs/use/compatibility.md says about the crate.

use std::fmt::Debug;

use tikv_client::{
    CheckLevel, Config, RawClient, Result, Timestamp, TransactionClient, TransactionOptions,
};

fn scheduler() -> Vec<String> {
    vec![std::env::var("PD_ADDRS").expect("with-cluster sets it")]
}

#[track_caller]
fn assert_rejected(result: Result<impl Debug>, name: &str) {
    let error = format!("{:?}", result.expect_err(name));
    assert!(error.to_lowercase().contains(name), "{error}");
}

async fn put(key: &str, options: TransactionOptions) -> Result<Option<Timestamp>> {
    let client = TransactionClient::new(scheduler()).await?;
    let mut txn = client.begin_with_options(options.drop_check(CheckLevel::None)).await?;
    txn.put(key.to_owned(), "value").await?;
    txn.commit().await
}

/// Fails if the key is locked.
async fn exists(key: &str) -> Result<bool> {
    let client = TransactionClient::new(scheduler()).await?;
    let options = TransactionOptions::new_optimistic().no_resolve_locks();
    let mut snapshot = client.snapshot(client.current_timestamp().await?, options);
    Ok(snapshot.get(key.to_owned()).await?.is_some())
}

#[tokio::test]
async fn async_commit_is_not_declined() -> Result<()> {
    let options = TransactionOptions::new_optimistic().use_async_commit();
    put("async", options).await?;
    // The lock is committed in the background, so this reader must be able to wait.
    let client = TransactionClient::new(scheduler()).await?;
    let options = TransactionOptions::new_optimistic();
    let mut snapshot = client.snapshot(client.current_timestamp().await?, options);
    assert!(snapshot.get("async".to_owned()).await?.is_some());
    Ok(())
}

#[tokio::test]
async fn one_phase_commit_is_not_declined() -> Result<()> {
    put("optimistic", TransactionOptions::new_optimistic().try_one_pc()).await?;
    put("pessimistic", TransactionOptions::new_pessimistic().try_one_pc()).await?;
    assert!(exists("optimistic").await? && exists("pessimistic").await?);
    Ok(())
}

#[tokio::test]
async fn a_client_with_a_keyspace_cannot_connect() {
    let config = Config::default().with_default_keyspace();
    assert_rejected(RawClient::new_with_config(scheduler(), config).await.map(drop), "api v2");
}

/// The crate looks for errors only in the pairs of these responses.
#[tokio::test]
async fn a_failed_read_of_several_keys_is_not_an_empty_result() -> Result<()> {
    let client = TransactionClient::new(scheduler()).await?;
    let keys: Vec<_> = (0..4).map(|number| format!("large{number}")).collect();
    for key in &keys {
        let mut txn = client.begin_optimistic().await?;
        txn.put(key.clone(), vec![0; 3 << 20]).await?;
        txn.commit().await?;
    }
    let options = TransactionOptions::new_optimistic();
    let mut snapshot = client.snapshot(client.current_timestamp().await?, options);
    assert!(snapshot.scan(keys[0].clone().., 10).await.is_err());
    assert!(snapshot.batch_get(keys).await.is_err());
    Ok(())
}

/// The crate takes the empty end of the last region for the next start (src/raw/client.rs:787).
#[tokio::test]
async fn the_crate_repeats_a_raw_scan_of_the_last_region() -> Result<()> {
    let client = RawClient::new(scheduler()).await?;
    client.put("once".to_owned(), "value").await?;
    let range = "o".to_owned().."p".to_owned();
    assert_eq!(client.scan(range.clone(), 3).await?.len(), 3);
    assert_eq!(client.batch_scan([range], 3).await?.len(), 1);
    Ok(())
}
