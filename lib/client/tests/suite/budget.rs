//! A client with a budget is charged for what it keeps, and fails as busy only if it has written nothing.

use std::sync::Arc;
use std::time::Duration;

use rpc::keys::encode;
use tinykv_client::error::Cause;
use tinykv_client::{Atomic, Budget, Bytes, Client, Direction, MemoryQuota, Options, Result, Swap};

use crate::mock_cluster::MockCluster;

const KEYS: [&str; 6] = ["a", "b", "c", "x", "y", "z"];
const VALUE_BYTES: usize = 300 << 10;

/// Starts a cluster with large values of both kinds in two regions.
async fn start() -> (MockCluster, Client) {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    cluster.split(encode(b"m"));
    for key in KEYS {
        client.put(key, key.repeat(VALUE_BYTES)).await.expect("nothing fails");
        client.raw().put(key, key.repeat(VALUE_BYTES)).await.expect("nothing fails");
    }
    (cluster, client)
}

fn limited(client: &Client, bytes: usize) -> (Client, Arc<MemoryQuota>) {
    let quota = MemoryQuota::new(bytes, None);
    (client.clone().with_budget(Budget::new(Arc::clone(&quota))), quota)
}

fn values<K>(pairs: impl IntoIterator<Item = (K, Bytes)>) -> Vec<Bytes> {
    pairs.into_iter().map(|(_, value)| value).collect()
}

/// A way to read values.
#[derive(Clone, Copy, Debug)]
enum Way {
    Get,
    GetInTransaction,
    GetForUpdate,
    BatchGet,
    Scan,
    RawGet,
    RawBatchGet,
    RawScan,
    RawReverseScan,
    FailedSwap,
    FailedConditionInOneRegion,
    FailedConditionInTwoRegions,
}

const WAYS: [Way; 12] = [
    Way::Get,
    Way::GetInTransaction,
    Way::GetForUpdate,
    Way::BatchGet,
    Way::Scan,
    Way::RawGet,
    Way::RawBatchGet,
    Way::RawScan,
    Way::RawReverseScan,
    Way::FailedSwap,
    Way::FailedConditionInOneRegion,
    Way::FailedConditionInTwoRegions,
];

async fn read(client: &Client, way: Way) -> Result<Vec<Bytes>> {
    let raw = client.raw();
    let mut txn = client.begin().await?;
    let found_by = async |atomic| -> Result<Vec<Bytes>> {
        let failed = client.atomic(atomic).await?.failed;
        Ok(failed.and_then(|(_, entry)| entry).into_iter().map(|it| it.value).collect())
    };
    Ok(match way {
        Way::Get => client.get("a").await?.into_iter().map(|it| it.value).collect(),
        Way::GetInTransaction => Vec::from_iter(txn.get("a").await?),
        Way::GetForUpdate => Vec::from_iter(txn.get_for_update("a").await?),
        Way::BatchGet => values(txn.batch_get(KEYS).await?),
        Way::Scan => values(txn.scan(..).await?),
        Way::RawGet => Vec::from_iter(raw.get("a").await?),
        Way::RawBatchGet => values(raw.batch_get(KEYS).await?),
        Way::RawScan => values(raw.scan(..).await?),
        Way::RawReverseScan => values(raw.scan(..).direction(Direction::Reverse).limit(5).await?),
        Way::FailedSwap => match raw.compare_and_swap("a", None, "new").await? {
            Swap::Found(found) => Vec::from_iter(found),
            Swap::Done => unreachable!("the key exists"),
        },
        Way::FailedConditionInOneRegion => {
            found_by(Atomic::new().if_missing("a").put("b", "new")).await?
        }
        Way::FailedConditionInTwoRegions => {
            found_by(Atomic::new().if_missing("a").put("z", "new")).await?
        }
    })
}

#[tokio::test]
async fn each_way_to_read_is_charged_for_as_long_as_its_result_is_kept() {
    let (_cluster, client) = start().await;
    for way in WAYS {
        let (with_room, quota) = limited(&client, usize::MAX);
        let found = read(&with_room, way).await.unwrap();
        assert!(!found.is_empty() && found == read(&client, way).await.unwrap(), "{way:?}");
        assert_eq!(quota.used() / VALUE_BYTES, found.len(), "{way:?}");
        drop(found);
        assert_eq!(quota.used(), 0, "{way:?}");

        let (without_room, quota) = limited(&client, VALUE_BYTES - 1);
        let error = read(&without_room, way).await.expect_err("no value fits");
        assert_eq!((error.cause(), quota.used()), (&Cause::Busy, 0), "{way:?}");
    }
}

#[tokio::test]
async fn reads_of_large_values_take_several_pages_and_miss_no_key() {
    let cluster = MockCluster::start(1).await;
    let client = cluster.client().await;
    let raw = client.raw();
    // Two of these pairs fill a page only if the store counts their expiry, which the client does not see.
    let value = Bytes::from("v".repeat((512 << 10) - 2));
    for key in KEYS {
        client.put(key, &value).await.unwrap();
        raw.with_ttl(Duration::from_hours(1)).put(key, &value).await.unwrap();
    }
    let asked = ["aa", "d", "zz"].into_iter().chain(KEYS);
    let txn = client.begin().await.unwrap();
    assert!(txn.batch_get(asked.clone()).await.unwrap().keys().eq(KEYS));
    assert!(raw.batch_get(asked).await.unwrap().keys().eq(KEYS));
    assert_eq!((cluster.count("kv_batch_get"), cluster.count("raw_batch_get")), (3, 3));
    for direction in [Direction::Forward, Direction::Reverse] {
        assert_eq!(raw.scan(..).direction(direction).await.unwrap().len(), KEYS.len());
    }
    assert_eq!(cluster.count("raw_scan"), 2 * 3);
}

#[tokio::test]
async fn a_check_for_existence_loads_no_value() {
    let (_cluster, client) = start().await;
    let (client, _) = limited(&client, VALUE_BYTES / 10);
    let all_exist = KEYS.into_iter().fold(Atomic::new(), Atomic::if_exists);
    let executed = client.atomic(all_exist.if_missing("n").put("n", "new")).await.unwrap();
    assert_eq!(executed.failed, None);

    let mut txn = client.begin().await.unwrap();
    assert_eq!(txn.version_of("n").await.unwrap(), Some(executed.version));
    let longest = "n".repeat(8 << 10);
    assert_eq!(txn.version_of(longest).await.unwrap(), None);
    KEYS.into_iter().try_for_each(|key| txn.delete(key)).unwrap();
    assert_eq!(txn.count(..).await.unwrap(), 1);
}

#[tokio::test]
async fn writes_and_dependencies_are_charged_until_the_transaction_ends() {
    let (_cluster, client) = start().await;
    let (client, quota) = limited(&client, 2 * VALUE_BYTES);
    let options = Options { serializable: true, ..Options::default() };
    let mut txn = client.begin_with(options).await.unwrap();
    let large = "v".repeat(VALUE_BYTES);
    txn.put("a", &large).unwrap();
    assert_eq!(txn.put("b", &large).unwrap_err().cause(), &Cause::Busy);
    txn.put("z", "small").unwrap();

    // The commit needs nothing more, although it takes two phases and a validation.
    let range = |number: u32| format!("k{number}a")..format!("k{number}b");
    let dependencies = (0..10_000).take_while(|number| txn.depend_on(range(*number)).is_ok());
    assert!(dependencies.count() < 10_000);
    txn.commit().await.unwrap().settled().await;
    assert_eq!(client.get("z").await.unwrap().unwrap().value, "small");
    assert!(quota.used() < VALUE_BYTES / 10, "{} bytes are left", quota.used());
}

#[tokio::test]
async fn the_response_to_a_write_is_never_rejected() {
    let (_cluster, client) = start().await;
    let (client, _) = limited(&client, 1000);
    let executed = client.atomic(Atomic::new().get("a").put("b", "new")).await.unwrap();
    assert_eq!(executed.reads[&b"a"[..]].value.len(), VALUE_BYTES);
    let old = Bytes::from("a".repeat(VALUE_BYTES));
    assert_eq!(client.raw().compare_and_swap("a", Some(old), "new").await.unwrap(), Swap::Done);
}
