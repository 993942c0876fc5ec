//! Tests TinySQL beside clients that take pessimistic locks and commit in one phase. TinySQL must never get such a
//! lock: it would check a primary key that may be wrong, and roll back keys of a committed transaction.

use std::cell::Cell;

use bytes::Bytes;
use proto::kvrpcpb::{Context, GetRequest, KeyError, KvPair};
use proto::schedulerpb::GetStoreRequest;
use proto::tikvpb::tikv_client::TikvClient;
use proto::tikvpb::{Mutation, Op, PessimisticAction, PessimisticLockRequest, PrewriteRequest};
use tonic::transport::Channel;

use crate::coprocessor::{all_rows, handles, row_key};
use crate::one_store;
use crate::tinysql::{TinySql, dial, put};

/// A row with one column.
const ROW: &[u8] = b"\x80\x00\x01\x00\x00\x00\x02\x01\x00\x06";

/// Writes the row 0, and returns a client of TiKV's service for the region of the table.
async fn other_client(sql: &mut TinySql) -> (TikvClient<Channel>, Option<Context>) {
    sql.commit(&[put(row_key(0), ROW)]).await.unwrap();
    let region = sql.locate(&row_key(0)).await;
    let request = GetStoreRequest { header: sql.header, store_id: region.peer().store_id };
    let store = sql.scheduler().get_store(request).await.unwrap().into_inner().store.unwrap();
    (TikvClient::new(dial(&store.address).await.unwrap()), Some(region.context()))
}

fn mutations(op: Op, handle: i64) -> Vec<Mutation> {
    vec![Mutation { op: op.into(), key: row_key(handle).into(), value: ROW.into(), assertion: 0 }]
}

fn one_phase(context: Option<Context>, handle: i64, start_version: u64) -> PrewriteRequest {
    PrewriteRequest {
        context,
        mutations: mutations(Op::Put, handle),
        primary_lock: row_key(handle).into(),
        start_version,
        try_one_pc: true,
        ..PrewriteRequest::default()
    }
}

fn lock(context: Option<Context>, handle: i64, start: u64, ttl: u64) -> PessimisticLockRequest {
    PessimisticLockRequest {
        context,
        mutations: mutations(Op::PessimisticLock, handle),
        primary_lock: row_key(handle).into(),
        start_version: start,
        for_update_ts: start,
        lock_ttl: ttl,
        ..PessimisticLockRequest::default()
    }
}

/// Reads the table with a get of one row (0), a scan (1), or a plan (2, and 3 backwards). Fails at a lock.
async fn read(sql: &mut TinySql, way: i64, handle: i64, version: u64) -> Vec<Bytes> {
    if way == 0 {
        let request = GetRequest {
            context: None,
            key: row_key(handle).into(),
            version,
            ..Default::default()
        };
        let (response, _) = sql.ask(&row_key(handle), request).await;
        assert_eq!(response.error, None);
        return vec![response.value];
    }
    if way == 1 {
        let key = |pair: KvPair| {
            assert_eq!(pair.error, None);
            pair.key
        };
        return sql.page("t", version).await.into_iter().map(key).collect();
    }
    let response = sql.compute(handles(way == 3), vec![all_rows()], version).await;
    assert_eq!((response.other_error.as_str(), response.locked), ("", None));
    vec![response.data]
}

#[tokio::test]
async fn a_pessimistic_lock_is_invisible_to_reads_and_a_conflict_for_writes() {
    let (_cluster, mut sql) = one_store().await;
    let (mut other, context) = other_client(&mut sql).await;
    let before = sql.timestamp().await;
    let start = sql.timestamp().await;
    let locked = other.kv_pessimistic_lock(lock(context, 0, start, 600_000)).await.unwrap();
    assert_eq!(locked.into_inner().errors, []);
    let now = sql.timestamp().await;
    for way in 0..4 {
        assert_eq!(read(&mut sql, way, 0, now).await, read(&mut sql, way, 0, before).await);
    }
    let errors = sql.prewrite(now, &[put(row_key(0), ROW)]).await;
    let conflict = errors[0].conflict.clone().unwrap();
    assert_eq!(conflict.conflict_commit_ts, 0, "the course has no such field");
    assert_eq!(errors, [KeyError { conflict: Some(conflict), ..KeyError::default() }]);
}

#[tokio::test]
async fn a_write_removes_an_expired_pessimistic_lock_whose_owner_then_fails() {
    let (_cluster, mut sql) = one_store().await;
    let (mut other, context) = other_client(&mut sql).await;
    // Two seconds ago, with a time to live of one second.
    let start = sql.timestamp().await - (2000 << 18);
    let locked = other
        .kv_pessimistic_lock(lock(context.clone(), 1, start, 1000))
        .await
        .unwrap()
        .into_inner();
    assert_eq!((locked.region_error, locked.errors), (None, vec![]));
    let now = sql.timestamp().await;
    assert_eq!(sql.prewrite(now, &[put(row_key(1), ROW)]).await, []);
    sql.commit_since(now, &[put(row_key(1), ROW)]).await.unwrap();
    let late = PrewriteRequest {
        for_update_ts: start,
        pessimistic_actions: vec![PessimisticAction::DoPessimisticCheck.into()],
        ..one_phase(context, 1, start)
    };
    let rejected = other.kv_prewrite(late).await.unwrap().into_inner();
    assert!(rejected.errors[0].conflict.is_some(), "{rejected:?}");
}

#[tokio::test]
async fn reads_during_one_phase_commits_get_no_lock_and_are_repeatable() {
    const ROWS: i64 = 100;
    let (cluster, mut sql) = one_store().await;
    let (mut other, context) = other_client(&mut sql).await;
    let mut timestamps = TinySql::connect(cluster.address()).await;
    let next = Cell::new(1);
    let mut seen = Vec::new();
    let writer = async {
        let mut rejections = 0;
        while next.get() < ROWS {
            let request = one_phase(context.clone(), next.get(), timestamps.timestamp().await);
            let response = other.kv_prewrite(request).await.unwrap().into_inner();
            // A store is busy if its timestamp is late.
            if response.region_error.is_some() && rejections < 10_000 {
                rejections += 1;
                continue;
            }
            assert!(response.one_pc_commit_ts > 0, "{response:?}");
            next.set(next.get() + 1);
        }
    };
    let reader = async {
        while next.get() < ROWS {
            let version = sql.timestamp().await;
            let handle = next.get();
            seen.push((handle, version, read(&mut sql, handle % 4, handle, version).await));
        }
    };
    tokio::join!(writer, reader);
    for (handle, version, found) in seen {
        assert_eq!(read(&mut sql, handle % 4, handle, version).await, found, "row {handle}");
    }
    let now = sql.timestamp().await;
    assert_eq!(read(&mut sql, 0, ROWS - 1, now).await, [ROW]);
}
