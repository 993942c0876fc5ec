//! Commits with one request, and what the caller learns if its response is lost.

use proto::tikvpb::batched_request::Request;
use rpc::keys::encode;
use test_support::wait::repeat_until;
use tinykv_client::error::Cause;
use tinykv_client::{Client, Committed, Config, Result, Timestamp};
use tonic::Code;

use crate::mock_cluster::{Fault, MockCluster};
use crate::txn::read;

async fn commit(client: Client) -> Result<Committed> {
    let mut txn = client.begin().await?;
    txn.put("a", "1")?;
    txn.put("z", "1")?;
    txn.commit().await
}

/// Attempts without a response, and whether the store has executed them.
const NO_RESPONSE: [(Fault, bool); 2] =
    [(Fault::LoseResponse, true), (Fault::Fail(Code::Unavailable), false)];

#[tokio::test]
async fn single_region_uses_one_phase_or_falls_back() {
    for declines in [false, true] {
        let cluster = MockCluster::start(1).await;
        let client = cluster.client().await;
        cluster.state().declines_one_phase = declines;
        commit(client.clone()).await.unwrap();
        assert_eq!(
            (cluster.count("kv_prewrite"), cluster.count("kv_commit")),
            (1, usize::from(declines))
        );
        assert_eq!(read(&client, "z").await, Some("1".into()));
    }
}

#[tokio::test]
async fn failed_retry_does_not_hide_the_first_attempt() {
    for (fault, is_done) in NO_RESPONSE {
        let cluster = MockCluster::start(1).await;
        let client = cluster.client().await;
        cluster.fault("kv_prewrite", fault);
        cluster.fault("kv_prewrite", Fault::Fail(Code::InvalidArgument));
        let outcome =
            commit(client.clone()).await.map(drop).map_err(|error| error.is_undetermined());
        assert_eq!(outcome, if is_done { Ok(()) } else { Err(false) });
        cluster.replay("kv_prewrite").await;
        assert_eq!(read(&client, "z").await.is_some(), is_done, "a late attempt changes nothing");
    }
}

#[tokio::test]
async fn a_split_between_two_attempts_does_not_commit_twice() {
    for (fault, is_done) in NO_RESPONSE {
        let cluster = MockCluster::start(1).await;
        let client = cluster.client().await;
        cluster.fault("kv_prewrite", fault);
        cluster.fault("kv_prewrite", Fault::Hold);
        let committing = tokio::spawn(commit(client.clone()));
        repeat_until(async || cluster.count("kv_prewrite"), |&count| count == 2).await;
        cluster.split(encode(b"m"));
        cluster.release();
        let outcome = committing.await.unwrap().map(drop).map_err(|error| error.is_retryable());
        assert_eq!(outcome, if is_done { Ok(()) } else { Err(true) });
        assert_eq!((read(&client, "z").await.is_some(), cluster.count("kv_commit")), (is_done, 0));
    }
}

#[tokio::test]
async fn the_outcome_is_unknown_without_a_status_or_below_the_safe_point() {
    for is_collected in [false, true] {
        let cluster = MockCluster::start(1).await;
        let client = cluster.client_with(Config { attempts_max: 1, ..crate::config() }).await;
        cluster.fault("kv_prewrite", Fault::Fail(Code::Unavailable));
        if is_collected {
            cluster.kv().raise_safe_point(Timestamp::MAX).await.unwrap();
        } else {
            cluster.fault("kv_check_txn_status", Fault::LoseResponse);
        }
        assert_eq!(*commit(client).await.unwrap_err().cause(), Cause::Undetermined);
    }
}

#[tokio::test]
async fn async_commit_with_a_rejected_prewrite_is_never_undetermined() {
    let cluster = MockCluster::start(1).await;
    cluster.split(encode(b"m"));
    let client = cluster.client_with(crate::mock_cluster::short_timeouts()).await;
    let busy = proto::errorpb::Error { message: "busy".to_owned(), ..Default::default() };
    cluster.fault("kv_prewrite", Fault::Reject(Box::new(busy)));
    for _ in 0..1000 {
        cluster.fault("kv_prewrite", Fault::NoResponse);
        cluster.fault("kv_check_txn_status", Fault::NoResponse);
    }
    assert!(!commit(client).await.unwrap_err().is_undetermined());
}

#[tokio::test]
async fn an_overloaded_store_does_not_make_a_commit_take_two_phases() {
    for is_overloaded in [true, false] {
        let cluster = MockCluster::start(1).await;
        cluster.split(encode(b"m"));
        let client = cluster.client_with(crate::mock_cluster::short_timeouts()).await;
        let busy = proto::errorpb::Error { is_overloaded, ..Default::default() };
        cluster.fault("kv_prewrite", Fault::Reject(Box::new(busy)));
        commit(client).await.unwrap();
        let last = cluster.state().last["kv_prewrite"].clone();
        let Request::Prewrite(retry) = last else { panic!("{last:?}") };
        assert_eq!(retry.use_async_commit, is_overloaded);
    }
}
