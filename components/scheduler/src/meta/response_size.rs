//! How much memory the response to a write takes at most.
//!
//! The key space acquires this memory before it executes the write. Afterwards it could not reject the response: the
//! client would not learn that the write was executed.

use std::sync::Arc;

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use proto::mvccpb::KeyValue;

use super::error::MetaError;
use super::key_range::KeyRange;
use super::range;
use super::space::KeySpace;

/// What a key takes in a response, in addition to its bytes.
const KEY_BYTES: usize = 2 * size_of::<KeyValue>();

fn size(kv: &Arc<KeyValue>) -> usize {
    KEY_BYTES + kv.key.len() + kv.value.len()
}

/// Returns the size of the previous version of a key, if the response contains it.
pub fn of_put(space: &KeySpace, put: &PutRequest) -> usize {
    if put.prev_kv { space.newest(&put.key).map_or(0, size) } else { 0 }
}

/// Returns the size of the deleted keys, if the response contains them.
pub fn of_delete(space: &KeySpace, delete: &DeleteRangeRequest) -> usize {
    if !delete.prev_kv {
        return 0;
    }
    space.at(&KeyRange::new(&delete.key, &delete.range_end), i64::MAX).iter().map(size).sum()
}

/// Returns the size for the larger one of the two lists of operations. An invalid transaction is rejected first, because
/// the work grows with the square of the number of operations.
pub fn of_txn(space: &KeySpace, txn: &TxnRequest) -> Result<usize, MetaError> {
    space.check_txn(txn)?;
    Ok(of_operations(space, &txn.success).max(of_operations(space, &txn.failure)))
}

fn of_operations(space: &KeySpace, operations: &[RequestOp]) -> usize {
    let requests = || operations.iter().filter_map(|operation| operation.request.as_ref());
    let puts = || {
        requests().filter_map(|request| match request {
            Request::RequestPut(put) => Some(put),
            Request::RequestRange(_) | Request::RequestDeleteRange(_) | Request::RequestTxn(_) => {
                None
            }
        })
    };
    let deletes = requests().any(|request| matches!(request, Request::RequestDeleteRange(_)));
    let of_request = |request: &Request| match request {
        Request::RequestRange(read) => {
            // The transaction also reads what it has written.
            let range = KeyRange::new(&read.key, &read.range_end);
            let written = puts().filter(|put| range.contains(&put.key));
            let written = written.map(|put| KEY_BYTES + put.key.len() + put.value.len());
            // After a deletion, any key of the range may be among the first ones.
            let keys = if deletes && !read.count_only { usize::MAX } else { range::keys_max(read) };
            of_range(space, read, keys) + written.sum::<usize>()
        }
        Request::RequestPut(put) => of_put(space, put),
        Request::RequestDeleteRange(delete) => of_delete(space, delete),
        // The check has rejected such a transaction.
        Request::RequestTxn(_) => 0,
    };
    requests().map(of_request).sum()
}

fn of_range(space: &KeySpace, read: &RangeRequest, keys: usize) -> usize {
    let revision = if read.revision > 0 { read.revision } else { i64::MAX };
    let found = space.at(&KeyRange::new(&read.key, &read.range_end), revision);
    found.iter().take(keys).map(size).sum()
}
