//! The memory that is acquired before a write, compared with the response.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

use super::space::{Fixture, put};
use crate::meta::{MetaError, response_size};

const ALL: Bytes = Bytes::from_static(b"\0");

fn txn(requests: Vec<Request>) -> TxnRequest {
    let operation = |request| RequestOp { request: Some(request) };
    let success = requests.into_iter().map(operation).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

/// Returns a value with which a key takes about so many thousand bytes.
fn value(thousands: usize) -> String {
    "x".repeat(thousands * 1000 - 193)
}

#[test]
fn the_response_to_a_write_is_not_larger_than_expected() {
    let mut fixture = Fixture::new();
    for key in ["a", "b", "c", "d"] {
        fixture.put(key, &value(1));
    }
    let read = || RangeRequest { key: ALL, range_end: ALL, ..RangeRequest::default() };
    let delete = |prev_kv| DeleteRangeRequest { key: ALL, range_end: ALL, prev_kv };
    let old = |prev_kv| PutRequest { prev_kv, ignore_value: true, ..put("a", "") };
    let cases = [
        (vec![Request::RequestRange(read())], 4),
        // One more key shows that these are not all.
        (vec![Request::RequestRange(RangeRequest { limit: 1, ..read() })], 2),
        (vec![Request::RequestRange(RangeRequest { limit: 1, sort_order: 1, ..read() })], 4),
        (vec![Request::RequestRange(RangeRequest { count_only: true, ..read() })], 0),
        (vec![Request::RequestRange(RangeRequest { revision: 3, ..read() })], 2),
        (vec![Request::RequestPut(old(true))], 1),
        (vec![Request::RequestPut(old(false))], 0),
        (vec![Request::RequestPut(put("e", &value(3))), Request::RequestRange(read())], 7),
        (vec![Request::RequestDeleteRange(delete(true))], 7),
        (vec![Request::RequestDeleteRange(delete(false))], 0),
        (vec![Request::RequestPut(put(&value(5), "")), Request::RequestRange(read())], 5),
    ];
    for (requests, thousands) in cases {
        let request = txn(requests);
        let expected = response_size::of_txn(&fixture.space, &request).unwrap();
        assert_eq!((expected + 300) / 1000, thousands, "{expected}");
        let response = fixture.space.execute_txn(request).unwrap();
        assert!(response.encoded_len() <= expected + 100, "{expected}");
    }
}

#[test]
fn a_deletion_does_not_hide_a_large_value_from_a_read_with_a_limit() {
    let mut fixture = Fixture::new();
    for (key, thousands) in [("a", 1), ("b", 1), ("c", 9)] {
        fixture.put(key, &value(thousands));
    }
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "c".into(), prev_kv: false };
    let read = RangeRequest { key: ALL, range_end: ALL, limit: 1, ..RangeRequest::default() };
    let request = txn(vec![Request::RequestDeleteRange(delete), Request::RequestRange(read)]);
    let expected = response_size::of_txn(&fixture.space, &request).unwrap();
    assert!(fixture.space.execute_txn(request).unwrap().encoded_len() <= expected);
}

#[test]
fn a_transaction_with_too_many_operations_is_not_sized() {
    let read = RangeRequest { key: ALL, ..RangeRequest::default() };
    let request = txn(vec![Request::RequestRange(read); 129]);
    assert_eq!(response_size::of_txn(&Fixture::new().space, &request), Err(MetaError::TooManyOps));
}
