//! The fields of the raw RPCs of `tikvpb.Tikv` have the meanings on which TiKV's clients rely.

use std::sync::Arc;

use bytes::Bytes;
use proto::kvrpcpb::KvPair;
use proto::tikvpb::{
    KeyRange, RawBatchDeleteRequest, RawBatchGetRequest, RawBatchPutRequest, RawBatchScanRequest,
    RawCasRequest, RawScanRequest,
};
use rpc::Rpc;
use storage::{Kv, Limits, Standalone};

use crate::service::Service;

/// Returns a node on which the keys `a` to `d` have the value `v`.
async fn node() -> Service {
    let kv = Kv::new(Arc::new(Standalone::in_memory()), Limits::default());
    let node = Service::detached(Arc::new(kv));
    assert_eq!(ask(&node, put(&["a", "b", "c", "d"])).await.error, "");
    node
}

async fn ask<R: Rpc>(node: &Service, request: R) -> R::Response {
    R::from_batch(node.respond(request.into_batch().unwrap()).await).unwrap()
}

fn shown(pairs: &[KvPair]) -> String {
    let bytes = pairs.iter().flat_map(|pair| pair.key.iter().chain(pair.value.iter()));
    bytes.map(|byte| char::from(*byte)).collect()
}

pub(super) fn put(keys: &[&'static str]) -> RawBatchPutRequest {
    let pair = |key: &&'static str| KvPair {
        error: None,
        key: (*key).into(),
        value: "v".into(),
        ..Default::default()
    };
    let pairs = keys.iter().map(pair).collect();
    let ttls = vec![0; keys.len()];
    RawBatchPutRequest { pairs, ttls, ..Default::default() }
}

pub(super) fn scan(start: &'static str, end: &'static str, reverse: bool) -> RawScanRequest {
    let start_key = start.into();
    let end_key = end.into();
    RawScanRequest { start_key, end_key, reverse, limit: 3, ..Default::default() }
}

pub(super) fn batch_scan() -> RawBatchScanRequest {
    let ranges = [("b", ""), ("d", "d"), ("", "b")]
        .map(|(start, end)| KeyRange { start_key: start.into(), end_key: end.into() });
    RawBatchScanRequest {
        ranges: ranges.into(),
        each_limit: 2,
        key_only: true,
        ..Default::default()
    }
}

pub(super) fn swap(expected: Option<&'static str>, value: &'static str) -> RawCasRequest {
    RawCasRequest {
        key: "key".into(),
        value: value.into(),
        previous_not_exist: expected.is_none(),
        previous_value: expected.unwrap_or_default().into(),
        ..Default::default()
    }
}

#[tokio::test]
async fn a_raw_scan_excludes_its_upper_bound_in_both_directions() {
    let node = node().await;
    for (request, expected) in [
        (scan("b", "d", false), "bvcv"),
        (scan("d", "b", true), "cvbv"),
        (scan("", "", false), "avbvcv"),
        (scan("", "", true), "dvcvbv"),
        (scan("d", "b", false), ""),
        (scan("b", "d", true), ""),
        (RawScanRequest { limit: 0, ..scan("", "", false) }, ""),
    ] {
        assert_eq!(shown(&ask(&node, request.clone()).await.kvs), expected, "{request:?}");
    }
    assert_eq!(shown(&ask(&node, batch_scan()).await.kvs), "bca");
}

#[tokio::test]
async fn raw_batch_put_is_atomic() {
    let node = node().await;
    assert!(ask(&node, put(&["e", ""])).await.error.contains("the key is empty"));
    assert_eq!(ask(&node, put(&[])).await.error, "");
    let keys = ["b", "c", "b"].map(Bytes::from).into();
    assert_eq!(ask(&node, RawBatchDeleteRequest { keys, ..Default::default() }).await.error, "");
    let keys = ["e", "d", "c", "b", "a"].map(Bytes::from).into();
    let found = ask(&node, RawBatchGetRequest { keys, ..Default::default() }).await;
    assert_eq!(shown(&found.pairs), "dvav");
}

#[tokio::test]
async fn cas_distinguishes_an_empty_value_from_a_missing_key() {
    let node = node().await;
    for (expected, value, previous) in [
        (Some(""), "lost", None),
        (None, "", None),
        (None, "lost", Some("")),
        (Some(""), "1", Some("")),
        (Some("2"), "lost", Some("1")),
        (Some("1"), "2", Some("1")),
    ] {
        let response = ask(&node, swap(expected, value)).await;
        let found = (!response.previous_not_exist).then_some(response.previous_value);
        assert_eq!((response.succeed, found), (value != "lost", previous.map(Bytes::from)));
    }
}

#[tokio::test]
async fn the_error_for_a_long_name_of_a_column_family_is_short() {
    let request = RawBatchPutRequest { cf: "\x7f".repeat(1000), ..put(&["a"]) };
    let error = ask(&node().await, request).await.error;
    assert!(error.contains("no column family") && error.len() < 300, "{error}");
}
