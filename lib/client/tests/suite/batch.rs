//! Batches: the results are the same as those of unary RPCs.

use test_support::wait::repeat_until;
use tinykv_client::Client;
use tinykv_client::error::Cause;
use tokio::task::{JoinHandle, JoinSet};

use crate::mock_cluster::{Fault, MockCluster};
use crate::streams::Ending;

/// Starts a put, and returns when the store has received it.
async fn put_that_waits(
    cluster: &MockCluster,
    client: &Client,
) -> JoinHandle<tinykv_client::Result<()>> {
    let before = cluster.count("raw_put");
    let raw = client.raw();
    let put = tokio::spawn(async move { raw.put("k", "new").await });
    repeat_until(async || cluster.count("raw_put"), |count| *count > before).await;
    put
}

#[tokio::test]
async fn requests_of_many_callers_share_messages() {
    const CALLERS: usize = 300;
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    client.raw().put("k", "v").await.unwrap();
    let mut callers = JoinSet::new();
    for number in 0..CALLERS {
        let raw = client.raw();
        callers.spawn(async move {
            let key = format!("k{number}");
            raw.put(key.clone(), number.to_string()).await.unwrap();
            assert_eq!(raw.get(key).await.unwrap(), Some(number.to_string().into()));
        });
    }
    while let Some(done) = callers.join_next().await {
        done.unwrap();
    }
    assert_eq!(cluster.count("raw_put"), 1 + CALLERS);
    assert_eq!(cluster.count("batch"), 1, "all requests must share one stream");
    let messages = cluster.count("message");
    assert!(messages < CALLERS, "{messages} messages for {CALLERS} puts and as many gets");
}

#[tokio::test]
async fn a_slow_request_delays_no_other() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    client.raw().put("k", "old").await.unwrap();
    cluster.fault("raw_put", Fault::Hold);
    let put = put_that_waits(&cluster, &client).await;
    assert_eq!(client.raw().get("k").await.unwrap(), Some("old".into()));
    assert!(!put.is_finished());
    cluster.release();
    put.await.unwrap().unwrap();
    assert_eq!(client.raw().get("k").await.unwrap(), Some("new".into()));
    assert_eq!(cluster.count("batch"), 1);
}

#[tokio::test]
async fn a_store_without_streams_gets_unary_calls() {
    let cluster = MockCluster::start(1).await;
    cluster.state().has_no_streams = true;
    let client = cluster.client().await;
    let mut callers = JoinSet::new();
    for number in 0..20 {
        let raw = client.raw();
        callers.spawn(async move { raw.put(format!("k{number}"), "v").await });
    }
    while let Some(done) = callers.join_next().await {
        done.unwrap().unwrap();
    }
    for number in 0..20 {
        assert_eq!(client.raw().get(format!("k{number}")).await.unwrap(), Some("v".into()));
    }
    let counts = (cluster.count("batch"), cluster.count("raw_put"), cluster.count("raw_get"));
    assert_eq!(counts, (1, 20, 20));
}

#[tokio::test]
async fn without_batches_the_client_opens_no_stream() {
    let cluster = MockCluster::start(1).await;
    let config = tinykv_client::Config { batched: false, ..crate::config() };
    let client = cluster.client_with(config).await;
    client.raw().put("k", "v").await.unwrap();
    assert_eq!((cluster.count("raw_put"), cluster.count("batch")), (1, 0));
}

#[tokio::test]
async fn broken_stream_retries_gets_but_not_puts() {
    for ending in [Ending::Broken, Ending::Rejected, Ending::UnknownId] {
        let cluster = MockCluster::start(1).await;
        let client = cluster.client().await;
        client.raw().put("k", "old").await.unwrap();
        cluster.fault("raw_put", Fault::NoResponse);
        let put = put_that_waits(&cluster, &client).await;
        cluster.fault("raw_get", Fault::NoResponse);
        let raw = client.raw();
        let get = tokio::spawn(async move { raw.get("k").await });
        repeat_until(async || cluster.count("raw_get"), |count| *count == 1).await;

        cluster.end_streams(ending);
        let error = put.await.unwrap().unwrap_err();
        assert!(error.is_undetermined(), "{ending:?}: {error}");
        assert_eq!(error.attempts().count(), 1, "{ending:?}: {error}");
        assert_eq!(get.await.unwrap().unwrap(), Some("old".into()), "{ending:?}");
        assert_eq!((cluster.count("raw_put"), cluster.count("raw_get")), (2, 2), "{ending:?}");
        assert_eq!(cluster.count("batch"), 2, "{ending:?}: exactly one new stream");
    }
}

#[tokio::test]
async fn stopping_store_completes_requests_in_flight() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    cluster.fault("raw_put", Fault::Hold);
    let put = put_that_waits(&cluster, &client).await;
    cluster.end_streams(Ending::Closing);
    let again = async || client.raw().put("other", "v").await.map(|()| cluster.count("batch"));
    repeat_until(again, |streams| matches!(streams, Ok(2))).await.unwrap();
    assert!(!put.is_finished());
    cluster.release();
    put.await.unwrap().unwrap();
    assert_eq!(client.raw().get("k").await.unwrap(), Some("new".into()));
}

#[tokio::test]
async fn a_timeout_leaves_the_outcome_unknown() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client_with(crate::mock_cluster::short_timeouts()).await;
    cluster.fault("raw_put", Fault::NoResponse);
    let error = client.raw().put("k", "v").await.unwrap_err();
    assert_eq!(*error.cause(), Cause::Undetermined, "{error}");
    assert!(error.to_string().contains("no response within 1s"), "{error}");
    client.raw().put("k", "w").await.unwrap();
}
