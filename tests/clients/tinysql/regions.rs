//! Tests regions that split and merge, and leaders that move. Each error must contain what TinySQL needs to continue.

use bytes::Bytes;
use proto::errorpb;
use proto::kvrpcpb::{Context, GetRequest, ScanRequest};
use proto::metapb::Peer;
use proto::schedulerpb::GetStoreRequest;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;

use crate::quick;
use crate::tinysql::{CachedRegion, TinySql, put};

fn name(number: u32) -> String {
    format!("t{number:04}")
}

/// Writes rows until their region splits.
async fn split(cluster_settings: Settings) -> (Cluster, TinySql, CachedRegion, u64) {
    let mut settings = cluster_settings;
    settings
        .store
        .extend(["raftstore.region-size-max=128KiB", "raftstore.region-size-split=64KiB"]);
    let cluster = Cluster::start(1, &settings);
    let mut sql = TinySql::connect(cluster.address()).await;
    let before = sql.locate(b"t").await;
    let value = Bytes::from(vec![b'v'; 1 << 10]);
    let mut at = 0;
    for part in 0..4 {
        let rows: Vec<_> =
            (part * 75..(part + 1) * 75).map(|number| put(name(number), value.clone())).collect();
        at = sql.commit(&rows).await.unwrap();
    }
    eventually("a split", async || {
        sql.forget_regions();
        (!sql.locate(b"t").await.end.is_empty()).then_some(())
    })
    .await;
    (cluster, sql, before, at)
}

/// Sends one request with an old state of the region.
async fn send_once(
    sql: &mut TinySql,
    known: &CachedRegion,
    key: &[u8],
    version: u64,
) -> errorpb::Error {
    let key = Bytes::copy_from_slice(key);
    let request = GetRequest { context: Some(known.context()), key, version, ..Default::default() };
    let mut stub = sql.stub(known.peer().store_id).await.unwrap();
    *stub.kv_get(request).await.unwrap().into_inner().region_error.expect("the region has changed")
}

/// The region of a growing table splits, between two rows and during a transaction.
#[tokio::test]
async fn after_a_split_the_error_contains_both_regions() {
    let (_cluster, mut sql, before, at) = split(quick()).await;
    let first = sql.locate(b"t").await;
    let rejected = send_once(&mut sql, &before, b"t0001", at).await;
    let regions = rejected.epoch_not_match.clone().expect("its epoch is old").current_regions;
    assert!(regions.len() > 1, "TinySQL needs both regions: {regions:?}");
    sql.forget_regions();
    sql.handle_error(&before, &rejected);
    for key in [name(0), name(299)] {
        assert_eq!(sql.get(key.as_bytes(), at).await.len(), 1 << 10);
    }

    // A page of a scan ends at the end of its region.
    let request = ScanRequest {
        start_key: first.start.clone(),
        limit: 256,
        version: at,
        ..Default::default()
    };
    let (page, known) = sql.ask(b"t", request).await;
    assert!(!page.pairs.is_empty() && page.pairs.len() < 256);
    assert!(page.pairs.iter().all(|pair| pair.key < known.end), "{known:?}");
    let all = sql.scan(b"t", at).await;
    assert_eq!(all.len(), 300);
    assert!(all.is_sorted());

    // Write to both sides of the boundary in one transaction.
    let low = name(0);
    let high = name(299);
    assert_ne!(
        sql.locate(low.as_bytes()).await.region.id,
        sql.locate(high.as_bytes()).await.region.id
    );
    let written = sql.commit(&[put(low.clone(), "new"), put(high.clone(), "new")]).await.unwrap();
    for key in [&low, &high] {
        assert_eq!(sql.get(key.as_bytes(), written).await, "new");
        assert_eq!(sql.get(key.as_bytes(), at).await.len(), 1 << 10);
    }
}

#[tokio::test]
async fn after_a_merge_the_errors_of_both_regions_lead_to_the_merged_one() {
    let (cluster, mut sql) = crate::one_store().await;
    let ctl = |arguments: [&str; 2]| cluster.ctl_with(arguments).success();
    let at = sql.commit(&[put("a", "1"), put("x", "2")]).await.unwrap();
    ctl(["split", "m"]);
    let (left, right) = eventually("both regions", async || {
        sql.forget_regions();
        let left = sql.locate(b"a").await;
        let right = sql.locate(b"x").await;
        (left.end == "m" && right.start == "m").then_some((left, right))
    })
    .await;
    ctl(["merge", &right.region.id.to_string()]);

    assert!(send_once(&mut sql, &right, b"x", at).await.region_not_found.is_some());
    let rejected = send_once(&mut sql, &left, b"a", at).await;
    let regions = rejected.epoch_not_match.expect("its epoch is old").current_regions;
    assert!(regions.len() == 1 && regions[0].end_key.is_empty(), "{regions:?}");
    let written = sql.commit(&[put("y", "3"), put("b", "4")]).await.unwrap();
    assert_eq!(sql.scan(b"a", written).await.len(), 4);
}

/// TinySQL repeats such a request without a pause, so stores must rarely return this error.
#[tokio::test]
async fn a_request_to_the_wrong_store_or_region_gets_a_specific_error() {
    let (_cluster, mut sql) = crate::one_store().await;
    let known = sql.locate(b"t").await;
    let now = sql.timestamp().await;
    let mut wrong = known.clone();
    wrong.region.peers[0].store_id += 1;
    let request = GetRequest {
        context: Some(wrong.context()),
        key: Bytes::from_static(b"t"),
        version: now,
        ..Default::default()
    };
    let mut stub = sql.stub(known.peer().store_id).await.unwrap();
    let rejected = stub.kv_get(request).await.unwrap().into_inner().region_error.unwrap();
    let store = rejected.store_not_match.expect("the store has another id");
    let stores = (wrong.peer().store_id, known.peer().store_id);
    assert_eq!((store.request_store_id, store.actual_store_id), stores);

    let mut unknown = known.clone();
    unknown.region.id += 1000;
    let rejected = send_once(&mut sql, &unknown, b"t", now).await;
    assert_eq!(rejected.region_not_found.unwrap().region_id, unknown.region.id);
}

/// Sends a request to all three peers. One must serve it, and the others must name it as the leader.
async fn leader_of(three: &CachedRegion, sql: &mut TinySql, version: u64) -> Option<Peer> {
    let mut leaders = Vec::new();
    let mut named = Vec::new();
    for peer in &three.region.peers {
        let mut stub = sql.stub(peer.store_id).await?;
        let context = Some(Context { peer: Some(*peer), ..three.context() });
        let request =
            GetRequest { context, key: Bytes::from_static(b"t1"), version, ..Default::default() };
        match stub.kv_get(request).await.ok()?.into_inner().region_error {
            None => leaders.push(*peer),
            Some(error) => named.push(error.not_leader?.leader?),
        }
    }
    let leader = *leaders.first()?;
    assert_eq!(leaders.len(), 1, "two leaders: {leaders:?}");
    (named == [leader, leader]).then_some(leader)
}

/// A store dies. The other stores and the scheduler name the new leader.
#[tokio::test]
async fn after_a_leader_crash_stores_and_scheduler_name_the_new_leader() {
    let mut cluster = Cluster::start(3, &quick());
    let mut sql = TinySql::connect(cluster.address()).await;
    let at = sql.commit(&[put("t1", "v")]).await.unwrap();
    let three = eventually("three replicas", async || {
        sql.forget_regions();
        let known = sql.locate(b"t1").await;
        (known.region.voters().count() == 3).then_some(known)
    })
    .await;
    let leader = eventually("a leader that both other peers know", async || {
        leader_of(&three, &mut sql, at).await
    })
    .await;
    let request = GetStoreRequest { header: sql.header, store_id: leader.store_id };
    let store = sql.scheduler().get_store(request).await.unwrap().into_inner().store.unwrap();
    cluster.kill_store(cluster.index_of(&store.address));

    let key = Bytes::from_static(b"t1");
    let request = GetRequest { key, version: at, ..GetRequest::default() };
    let (_, next) = sql.ask(b"t1", request).await;
    assert_ne!(next.peer(), leader);
    let written = sql.commit(&[put("t1", "w")]).await.unwrap();
    assert_eq!(sql.get(b"t1", written).await, "w");
    eventually("the scheduler to know the new leader", async || {
        sql.forget_regions();
        (sql.locate(b"t1").await.peer() != leader).then_some(())
    })
    .await;
}

/// The raw keys and their split come before the first transaction.
#[tokio::test]
async fn raw_keys_and_their_split_do_not_disturb_tinysql() {
    let (cluster, mut sql) = crate::one_store().await;
    let ctl = |line: &str| cluster.ctl(line).success();
    for line in ["raw put a plain", "raw put t1 plain", "raw put t2 plain", "split --raw m"] {
        ctl(line);
    }
    eventually("the split", async || {
        sql.forget_regions();
        (sql.locate(b"t1").await.start == "m").then_some(())
    })
    .await;
    let at = sql.commit(&[put("a", "row"), put("t1", "row")]).await.unwrap();
    assert_eq!(sql.get(b"t1", at).await, "row");
    assert_eq!(sql.get(b"t2", at).await, "");
    let rows = ["a", "t1"].map(|key| (Bytes::from(key), Bytes::from("row")));
    assert_eq!(sql.scan(b"a", at).await, rows);
    assert_eq!(ctl("raw scan").matches("plain").count(), 3);
}
