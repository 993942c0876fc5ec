//! The guarantees of the raw API.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rpc::Cluster as _;
use test_support::wait::repeat_until;
use tinykv_client::error::Cause;
use tinykv_client::{Client, Config, KeyRange, Swap};
use util::Rng;
use util::clock::ManualClock;

use crate::mock_cluster::{Fault, MockCluster};

#[tokio::test]
async fn puts_and_deletes_take_effect() {
    let cluster = MockCluster::start(1).await;
    let raw = cluster.client().await.raw();
    assert_eq!(raw.get("k").await.unwrap(), None);
    raw.put("k", "v").await.unwrap();
    raw.put("empty", "").await.unwrap();
    assert_eq!(raw.get("k").await.unwrap(), Some("v".into()));
    assert_eq!(raw.get("empty").await.unwrap(), Some(Bytes::new()), "an empty value is a value");
    raw.delete("k").await.unwrap();
    raw.delete("k").await.unwrap();
    assert_eq!(raw.get("k").await.unwrap(), None);
}

#[tokio::test]
async fn scan_crosses_regions_and_respects_bounds() {
    let cluster = MockCluster::start(3).await;
    let raw = cluster.client().await.raw();
    for number in 0..30 {
        raw.put(format!("k{number:02}"), number.to_string()).await.unwrap();
    }
    for (key, store) in [("k05", 2), ("k10", 3), ("k10x", 1), ("k20", 2)] {
        cluster.split(key.into());
        cluster.lead(key.as_bytes(), store);
    }
    let cases = [
        ("", "", 100, 0..30),
        ("k03", "", 100, 3..30),
        ("k03", "k12", 100, 3..12),
        ("k03", "", 5, 3..8),
        ("k10", "k10", 5, 0..0),
        ("k09", "k11", 100, 9..11),
        ("x", "", 100, 0..0),
        ("", "", 0, 0..0),
    ];
    for (start, end, limit, expected) in cases {
        let pairs = raw.scan(start..end).limit(limit).await.unwrap();
        let keys: Vec<Bytes> = pairs.into_iter().map(|(key, _)| key).collect();
        let expected: Vec<Bytes> = expected.map(|number| format!("k{number:02}").into()).collect();
        assert_eq!(keys, expected, "[{start}, {end}) {limit}");
    }

    // A page ends at the end of its region.
    let mut next = Some(Bytes::new());
    let mut sizes = Vec::new();
    while let Some(start) = next {
        let page = raw.scan(start..).limit(8).page().await.unwrap();
        sizes.push(page.pairs.len());
        next = page.next;
    }
    assert_eq!(sizes, [5, 5, 1, 8, 1, 8, 2]);
}

#[tokio::test]
async fn a_scan_of_large_values_reduces_its_page_size() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    for number in 0..20 {
        client.raw().put(format!("k{number:02}"), vec![b'v'; 6000]).await.unwrap();
    }
    cluster.limit_responses(20_000);
    assert_eq!(client.raw().scan(KeyRange::prefix("k")).limit(100).await.unwrap().len(), 20);
    assert_eq!(client.raw().scan(KeyRange::prefix("k1")).limit(100).await.unwrap().len(), 10);

    // A single pair always fits into a response, so the client stops here.
    cluster.limit_responses(10);
    let error = client.raw().scan(..).limit(100).await.unwrap_err();
    assert!(matches!(error.cause(), Cause::Rejected(_)), "{error}");
}

#[tokio::test]
async fn invalid_requests_are_not_sent() {
    let cluster = MockCluster::start(1).await;
    let raw = cluster.client().await.raw();
    let rejected = [
        raw.put("", "v").await,
        raw.put(vec![b'k'; 8193], "v").await,
        raw.put("k", vec![0; (6 << 20) + 1]).await,
        raw.compare_and_swap("k", Some(vec![0; 5 << 20].into()), vec![0; 5 << 20]).await.map(drop),
        raw.delete("").await,
        raw.get("").await.map(drop),
    ];
    for error in rejected.map(Result::unwrap_err) {
        assert!(matches!(error.cause(), Cause::Invalid(_)), "{error}");
        assert!(!error.is_retryable() && !error.is_undetermined());
    }
    assert!(cluster.state().calls.is_empty());
}

#[tokio::test]
async fn compare_and_swap_returns_current_value_and_is_not_retried() {
    let cluster = MockCluster::start(1).await;
    let raw = cluster.client().await.raw();
    let swap = |old: Option<&'static str>, new: &'static str| {
        raw.compare_and_swap("k", old.map(Bytes::from), new)
    };
    assert_eq!(swap(Some(""), "1").await.unwrap(), Swap::Found(None));
    assert_eq!(swap(None, "").await.unwrap(), Swap::Done);
    assert_eq!(swap(None, "1").await.unwrap(), Swap::Found(Some(Bytes::new())));
    cluster.fault("raw_compare_and_swap", Fault::LoseResponse);
    assert!(swap(Some(""), "1").await.unwrap_err().is_undetermined());
    cluster.state().fails_after_writes = true;
    assert!(swap(Some("1"), "2").await.unwrap_err().is_undetermined());
    assert_eq!(cluster.count("raw_compare_and_swap"), 5);
    assert_eq!(raw.get("k").await.unwrap(), Some("2".into()));
}

#[tokio::test]
async fn a_write_is_not_sent_to_an_overloaded_store_again_just_before_its_deadline() {
    let cluster = MockCluster::start(1).await;
    let clock = ManualClock::new();
    let config = Config { operation_total: Duration::from_hours(1), ..crate::config() };
    let scheduler = cluster.client().await.scheduler().clone();
    let raw = Client::new(scheduler, config, Arc::new(clock.clone()), Rng::new(1)).raw();
    let overloaded = proto::errorpb::Error { is_overloaded: true, ..Default::default() };
    for _ in 0..100 {
        cluster.fault("raw_put", Fault::Reject(Box::new(overloaded.clone())));
    }
    let let_time_pass = async {
        repeat_until(async || cluster.count("raw_put"), |count| *count >= 3).await;
        clock.advance(Duration::from_mins(45));
    };
    let (result, ()) = tokio::join!(raw.put("k", "v"), let_time_pass);
    assert_eq!(*result.unwrap_err().cause(), Cause::Exhausted);
}
