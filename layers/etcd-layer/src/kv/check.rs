//! Checks the form of a request, in all its branches.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use tinykv_client::KeyRange;

use crate::keys::{self, Span};
use crate::{Error, REQUEST_BYTES_MAX, Result};

/// The limit of etcd on each list of a Txn. A nested Txn gets what the longest list of its parent leaves.
const LIST_MAX: usize = 128;

/// Maximum number of compares and operations at all levels. etcd's limit alone allows millions.
const TOTAL_MAX: usize = 4096;

pub(super) fn range(request: &RangeRequest) -> Result<()> {
    key(&request.key)?;
    SortOrder::try_from(request.sort_order).map_err(|_| Error::InvalidSort)?;
    SortTarget::try_from(request.sort_target).map_err(|_| Error::InvalidSort)?;
    Ok(())
}

pub(crate) fn size(request: &impl Message) -> Result<()> {
    if request.encoded_len() > REQUEST_BYTES_MAX { Err(Error::RequestTooLarge) } else { Ok(()) }
}

/// Returns what a valid Txn may write.
pub(super) fn txn(request: &TxnRequest) -> Result<Writes> {
    if count(request, LIST_MAX)? > TOTAL_MAX {
        return Err(Error::TooManyOperations);
    }
    Writes::of_txn(request)
}

fn key(key: &[u8]) -> Result<()> {
    if key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

fn put(request: &PutRequest) -> Result<()> {
    key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    keys::check_len(&request.key)
}

/// Checks each compare and each operation by itself, and returns their number.
fn count(request: &TxnRequest, list_max: usize) -> Result<usize> {
    let lengths = [request.compare.len(), request.success.len(), request.failure.len()];
    let longest = lengths.into_iter().max().unwrap_or(0);
    let left = list_max.checked_sub(longest).ok_or(Error::TooManyOperations)?;
    request.compare.iter().try_for_each(|compare| key(&compare.key))?;
    let mut total = lengths.into_iter().sum();
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestRange(request)) => range(request)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestDeleteRange(request)) => key(&request.key)?,
            Some(Request::RequestTxn(nested)) => total += count(nested, left)?,
            // etcd has this error for an empty operation.
            None => return Err(Error::KeyNotFound),
        }
    }
    Ok(total)
}

/// What some operations may write. A key has one change in a revision, so no put may overlap another write.
#[derive(Default)]
pub(super) struct Writes {
    puts: BTreeSet<Bytes>,
    deletes: Vec<Span>,
}

impl Writes {
    /// Only one branch executes, so the two may overlap.
    fn of_txn(request: &TxnRequest) -> Result<Self> {
        let mut writes = Writes::of_list(&request.success)?;
        writes.extend(Writes::of_list(&request.failure)?);
        Ok(writes)
    }

    fn of_list(operations: &[RequestOp]) -> Result<Self> {
        let mut writes = Writes::default();
        for request in operations.iter().filter_map(|it| it.request.as_ref()) {
            let mut next = Writes::default();
            match request {
                Request::RequestRange(_) => {}
                Request::RequestPut(put) => next.puts.extend([keys::record(&put.key)]),
                Request::RequestDeleteRange(delete) => {
                    next.deletes.push(Span::new(&delete.key, &delete.range_end));
                }
                Request::RequestTxn(nested) => next = Writes::of_txn(nested)?,
            }
            if !writes.puts.is_disjoint(&next.puts)
                || writes.deletes_a_put_of(&next)
                || next.deletes_a_put_of(&writes)
            {
                return Err(Error::DuplicateKey);
            }
            writes.extend(next);
        }
        Ok(writes)
    }

    pub(super) fn overlap(&self, KeyRange { start, end }: &KeyRange) -> bool {
        let has_put = self.puts.range::<Bytes, _>(start..end).next().is_some();
        has_put || self.deletes.iter().any(|it| it.range.start < end && *start < it.range.end)
    }

    fn deletes_a_put_of(&self, other: &Writes) -> bool {
        self.deletes.iter().any(|span| other.puts.range(span.bounds()).next().is_some())
    }

    fn extend(&mut self, other: Writes) {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
    }
}
