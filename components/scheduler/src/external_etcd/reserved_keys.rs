//! Keeps clients away from the records of the schedulers in an external etcd.
//!
//! The records are among the keys of the clients. A client that writes them could make itself an administrator, or take
//! the leadership from a scheduler.

use proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut, RequestTxn};
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, StatusRequest, TxnRequest,
};

/// The first key of the records, and the first key after them.
const START: &[u8] = b"/pd/";
const END: &[u8] = b"/pd0";

/// Whether a key belongs to the schedulers.
pub fn is_record(key: &[u8]) -> bool {
    key.starts_with(START)
}

/// A request of a client that the scheduler passes on to an external etcd.
pub trait Forwarded {
    /// Whether the request writes or deletes records of the schedulers.
    fn changes_records(&self) -> bool {
        false
    }
}

impl Forwarded for RangeRequest {}
impl Forwarded for CompactionRequest {}
impl Forwarded for LeaseGrantRequest {}
impl Forwarded for LeaseTimeToLiveRequest {}
impl Forwarded for LeaseLeasesRequest {}
impl Forwarded for StatusRequest {}

impl Forwarded for PutRequest {
    fn changes_records(&self) -> bool {
        is_record(&self.key)
    }
}

impl Forwarded for DeleteRangeRequest {
    fn changes_records(&self) -> bool {
        match &self.range_end[..] {
            b"" => is_record(&self.key),
            // All keys from the first one on.
            b"\0" => &self.key[..] < END,
            end => &self.key[..] < END && end > START,
        }
    }
}

impl Forwarded for TxnRequest {
    fn changes_records(&self) -> bool {
        let changes = |op: &RequestOp| match &op.request {
            Some(RequestPut(put)) => put.changes_records(),
            Some(RequestDeleteRange(delete)) => delete.changes_records(),
            Some(RequestTxn(txn)) => txn.changes_records(),
            Some(_) | None => false,
        };
        self.success.iter().chain(&self.failure).any(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delete(key: &str, range_end: &str) -> DeleteRangeRequest {
        let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
        DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() }
    }

    #[test]
    fn no_range_reaches_the_records() {
        let cases = [
            ("/pd/7/leader", "", true),
            ("/pd", "", false),
            ("/a", "/b", false),
            ("/a", "/pd/", false),
            ("/a", "/pd/7", true),
            ("/pd/9", "/z", true),
            ("/pd0", "/z", false),
            ("/a", "\0", true),
            ("/q", "\0", false),
        ];
        for (key, end, changes) in cases {
            assert_eq!(delete(key, end).changes_records(), changes, "{key} to {end}");
        }
    }

    #[test]
    fn transactions_do_not_hide_what_they_change() {
        let key = "/pd/7/tokens/ada".to_owned().into();
        let put = RequestPut(PutRequest { key, ..PutRequest::default() });
        let inner =
            TxnRequest { failure: vec![RequestOp { request: Some(put) }], ..TxnRequest::default() };
        assert!(inner.changes_records());
        let nested = RequestOp { request: Some(RequestTxn(inner)) };
        assert!(TxnRequest { success: vec![nested], ..TxnRequest::default() }.changes_records());
        assert!(!TxnRequest::default().changes_records());
    }
}
