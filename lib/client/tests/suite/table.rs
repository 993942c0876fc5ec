//! Every row of the table of failures: the result for the caller, the store that the client tries next, and the
//! client's requests to the scheduler. All rows are checked with batches and with unary RPCs.

use proto::errorpb;
use proto::metapb::Peer;
use tinykv_client::error::Cause;
use tinykv_client::{Client, Config, Error};
use tonic::Code;

use crate::mock_cluster::{Fault, MockCluster, few_attempts, short_timeouts};

/// The result for the caller.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Done,
    Undetermined,
    Rejected,
}

use Outcome::{Done, Rejected, Undetermined};

fn outcome<T>(result: &Result<T, Error>) -> Outcome {
    match result {
        Ok(_) => Done,
        Err(error) if error.is_undetermined() => Undetermined,
        Err(error) => {
            assert!(matches!(error.cause(), Cause::Rejected(_)), "{error}");
            assert!(error.attempts().count() > 0, "{error}");
            Rejected
        }
    }
}

/// A failure of one request; the results of a read and of a write; the stores that the read is sent to; the number
/// of regions and stores that it then gets from the scheduler.
struct Row {
    fault: Fault,
    read: Outcome,
    write: Outcome,
    asked: &'static [u64],
    regions: usize,
    stores: usize,
}

fn reject(error: errorpb::Error) -> Fault {
    Fault::Reject(error.into())
}

fn rows() -> Vec<Row> {
    let empty = errorpb::Error::default;
    let second = Some(Peer { id: 102, store_id: 2 });
    let not_leader = |leader| {
        let not_leader = Some(errorpb::NotLeader { region_id: 1, leader });
        reject(errorpb::Error { not_leader, ..empty() })
    };
    let region_not_found = Some(errorpb::RegionNotFound { region_id: 1 });
    let key_not_in_region = Some(errorpb::KeyNotInRegion::default());
    let epoch_not_match = Some(errorpb::EpochNotMatch::default());
    let stale_command = Some(errorpb::StaleCommand {});
    let store_not_match = Some(errorpb::StoreNotMatch::default());
    let message = "the server is busy".to_owned();
    let row = |fault, (read, write), asked, regions, stores| Row {
        fault,
        read,
        write,
        asked,
        regions,
        stores,
    };
    vec![
        row(not_leader(second), (Done, Done), &[1, 2, 1], 0, 1),
        row(not_leader(None), (Done, Done), &[1, 2, 1], 0, 1),
        row(reject(errorpb::Error { region_not_found, ..empty() }), (Done, Done), &[1, 1], 1, 0),
        row(reject(errorpb::Error { key_not_in_region, ..empty() }), (Done, Done), &[1, 1], 1, 0),
        row(reject(errorpb::Error { epoch_not_match, ..empty() }), (Done, Done), &[1, 1], 1, 0),
        row(
            reject(errorpb::Error { stale_command, ..empty() }),
            (Done, Undetermined),
            &[1, 1],
            0,
            0,
        ),
        row(reject(errorpb::Error { store_not_match, ..empty() }), (Done, Done), &[1, 1], 0, 1),
        row(reject(errorpb::Error { message, ..empty() }), (Done, Done), &[1, 1], 0, 0),
        row(Fault::LoseResponse, (Done, Undetermined), &[1, 2, 1], 0, 2),
        row(Fault::Fail(Code::Internal), (Done, Undetermined), &[1, 2, 1], 0, 2),
        row(Fault::NoResponse, (Done, Undetermined), &[1, 2, 1], 0, 2),
        row(Fault::Fail(Code::InvalidArgument), (Rejected, Rejected), &[1], 0, 0),
    ]
}

/// Returns all rows, for unary RPCs and for batches.
fn rows_both_ways() -> impl Iterator<Item = (Row, bool)> {
    let calls = rows().into_iter().map(|row| (row, false));
    calls.chain(rows().into_iter().map(|row| (row, true)))
}

/// Returns a client that has the region in its cache.
async fn warm(batched: bool) -> (MockCluster, Client) {
    let cluster = MockCluster::start(3).await;
    let client = cluster.client_with(Config { batched, ..short_timeouts() }).await;
    client.raw().put("k", "before").await.expect("nothing is wrong yet");
    cluster.state().calls.clear();
    (cluster, client)
}

#[tokio::test]
async fn reads_follow_the_table_of_failures() {
    for (row, batched) in rows_both_ways() {
        let (cluster, client) = warm(batched).await;
        cluster.fault("raw_get", row.fault.clone());
        let read = client.raw().get("k").await;
        let what = format!("{:?}, batched: {batched}", row.fault);
        assert_eq!(outcome(&read), row.read, "{what}");
        if let Ok(value) = read {
            assert_eq!(value, Some("before".into()));
        }
        assert_eq!(cluster.asked("raw_get"), row.asked, "{what}");
        assert_eq!(cluster.count("get_region"), row.regions, "{what}");
        assert_eq!(cluster.count("get_store"), row.stores, "{what}");
        assert_eq!(cluster.count("message") > 0, batched, "{what}");
    }
}

#[tokio::test]
async fn raw_write_is_retried_only_if_not_executed() {
    for (row, batched) in rows_both_ways() {
        for (call, value) in [("raw_put", Some("after")), ("raw_delete", None)] {
            let (cluster, client) = warm(batched).await;
            cluster.fault(call, row.fault.clone());
            let written = match value {
                Some(value) => client.raw().put("k", value).await,
                None => client.raw().delete("other").await,
            };
            assert_eq!(outcome(&written), row.write, "{call} {:?} {batched}", row.fault);
            let times = cluster.asked(call).len();
            let is_repeated = row.write == Done;
            assert_eq!(times > 1, is_repeated, "{call} {:?} {batched}: {times} times", row.fault);
        }
    }
}

/// The next tests cover the rows that need a change of the cluster.
#[tokio::test]
async fn the_client_learns_about_a_split_from_the_error() {
    let (cluster, client) = warm(true).await;
    cluster.split("g".into());
    assert_eq!(client.raw().get("k").await.unwrap(), Some("before".into()));
    client.raw().put("a", "1").await.unwrap();
    assert_eq!((cluster.asked("raw_get"), cluster.asked("raw_put")), (vec![1, 1], vec![1]));
    assert_eq!(cluster.count("get_region"), 0, "the store has returned both parts");
}

#[tokio::test]
async fn connection_refused_tries_another_peer() {
    let cluster = MockCluster::start(3).await;
    cluster.freeze_scheduler_regions();
    cluster.lead(b"", 2);
    let address =
        std::mem::replace(&mut cluster.state().stores[0].address, "127.0.0.1:1".to_owned());
    let client = cluster.client_with(few_attempts()).await;
    client.raw().put("k", "v").await.unwrap();
    assert_eq!(cluster.asked("raw_put"), [2]);

    // No store listens: the operation fails within the limit on attempts, and nothing was written.
    cluster.lead(b"", 1);
    let error = client.raw().put("k", "w").await.unwrap_err();
    assert_eq!(*error.cause(), Cause::Exhausted, "{error}");
    assert!(error.is_retryable() && error.attempts().count() > 2, "{error}");

    // The store has another address now.
    cluster.state().stores[0].address = address;
    client.raw().put("k", "x").await.unwrap();
    assert_eq!(client.raw().get("k").await.unwrap(), Some("x".into()));
}

#[tokio::test]
async fn an_outdated_store_does_not_change_the_cache() {
    let (cluster, client) = warm(true).await;
    cluster.split("g".into());
    client.raw().get("k").await.unwrap();
    let behind = {
        let state = cluster.state();
        let mut region = state.regions[0].region.clone();
        region.end_key = bytes::Bytes::new();
        region.region_epoch.as_mut().unwrap().version -= 1;
        errorpb::EpochNotMatch { current_regions: vec![region] }
    };
    cluster.state().calls.clear();
    let error = errorpb::Error { epoch_not_match: Some(behind), ..errorpb::Error::default() };
    cluster.fault("raw_get", Fault::Reject(error.into()));
    client.raw().get("a").await.unwrap();
    assert_eq!((cluster.asked("raw_get"), cluster.count("get_region")), (vec![1, 1], 0));
}
