//! Executes a request on a view. This writes nothing to the cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use proto::mvccpb::KeyValue;
use tinykv_client::{Environment, Timestamp};

use super::view::View;
use crate::keys::{self, Span};
use crate::lease::{CLOSED, attachments_max};
use crate::revision::{revision, timestamp};
use crate::{Error, Layer, Result};

/// Maximum number of keys that a Txn deletes. They are one transaction, and one event for each watcher.
const DELETES_MAX: usize = 100_000;

/// Maximum size of these keys.
const DELETED_BYTES_MAX: usize = 32 << 20;

/// One execution of a request.
pub(super) struct Execution<'a, E> {
    layer: &'a Layer<E>,
    pub(super) view: View<E>,
    /// The commit timestamp, if the request is committed already.
    commit: Option<Timestamp>,
    deleted: usize,
    deleted_bytes: usize,
    /// The number of attachments of each lease that gets more.
    attached: BTreeMap<i64, u64>,
    /// Whether a Range was executed.
    pub(super) has_range: bool,
    /// The lease that was closed but not yet revoked, if the execution has failed for this reason.
    pub(super) closed_lease: Option<i64>,
}

impl<'a, E: Environment> Execution<'a, E> {
    pub(super) fn new(layer: &'a Layer<E>, at: Timestamp) -> Self {
        Execution {
            layer,
            view: View::new(&layer.client, at),
            commit: None,
            deleted: 0,
            deleted_bytes: 0,
            attached: BTreeMap::new(),
            has_range: false,
            closed_lease: None,
        }
    }

    /// Returns an execution that repeats a committed request, on the state before its commit.
    pub(super) fn at_commit(layer: &'a Layer<E>, at: Timestamp) -> Self {
        Execution { commit: Some(at), ..Execution::new(layer, at.prev()) }
    }

    pub(super) fn version(&self) -> Timestamp {
        self.view.snapshot.version()
    }

    pub(super) async fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse> {
        // All compares see the state before the first write, also those of nested Txns.
        let mut choices = Vec::new();
        let mut operations = Vec::new();
        let mut pending = self.choose(request, &mut choices).await?;
        while let Some(operation) = pending.pop() {
            if let Request::RequestTxn(nested) = operation {
                pending.extend(self.choose(nested, &mut choices).await?);
            } else {
                operations.push(operation);
            }
        }
        let mut responses = Vec::new();
        for operation in operations {
            responses.push(match operation {
                Request::RequestRange(range) => Response::ResponseRange(self.range(range).await?),
                Request::RequestPut(put) => Response::ResponsePut(self.put(put).await?),
                Request::RequestDeleteRange(delete) => {
                    Response::ResponseDeleteRange(self.delete_range(delete).await?)
                }
                Request::RequestTxn(_) => unreachable!("its operations have replaced it"),
            });
        }
        Ok(nest(request, &mut choices.into_iter(), &mut responses.into_iter()))
    }

    /// Evaluates the compares, and returns the chosen operations, the last one first.
    async fn choose<'r>(
        &mut self,
        request: &'r TxnRequest,
        choices: &mut Vec<bool>,
    ) -> Result<Vec<&'r Request>> {
        let mut succeeded = true;
        for compare in &request.compare {
            succeeded = succeeded && self.view.holds(compare).await?;
        }
        choices.push(succeeded);
        Ok(branch(request, succeeded).iter().rev().filter_map(|it| it.request.as_ref()).collect())
    }

    pub(super) async fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse> {
        self.has_range = true;
        if request.revision > 0 {
            return Box::pin(self.old_range(request)).await;
        }
        self.view.range(request, &self.layer.counts).await
    }

    async fn old_range(&self, request: &RangeRequest) -> Result<RangeResponse> {
        if self.commit.is_none() {
            self.layer.check_revision(request.revision, self.version()).await?;
        }
        let at = timestamp(request.revision);
        match View::new(&self.layer.client, at).range(request, &self.layer.counts).await {
            Err(error) => Err(self.layer.explain(error, at).await),
            response => response,
        }
    }

    async fn put(&mut self, request: &PutRequest) -> Result<PutResponse> {
        let needs_value = request.prev_kv || request.ignore_value;
        let previous = self.view.get(&keys::record(&request.key), needs_value).await?;
        let exists = previous.is_some();
        let old_lease = previous.as_ref().map_or(0, |old| old.lease);
        let pair = self.successor(request, previous.clone().unwrap_or_default());
        let prev_kv = previous.filter(|_| request.prev_kv);
        if pair.lease != 0 && self.commit.is_none() {
            Box::pin(self.check_lease(&pair, pair.lease != old_lease)).await?;
        }
        if !exists && (request.ignore_value || request.ignore_lease) {
            return Err(Error::KeyNotFound);
        }
        self.view.put(pair, old_lease);
        Ok(PutResponse { header: None, prev_kv })
    }

    /// Returns the pair that a put writes. A missing key has an `old` pair with the version zero.
    fn successor(&self, request: &PutRequest, old: KeyValue) -> KeyValue {
        // Before the commit, the new revision only has to be after all others.
        let mod_revision = self.commit.map_or(i64::MAX, revision);
        KeyValue {
            key: request.key.clone(),
            create_revision: if old.version > 0 { old.create_revision } else { mod_revision },
            mod_revision,
            version: old.version + 1,
            value: if request.ignore_value { old.value } else { request.value.clone() },
            lease: if request.ignore_lease { old.lease } else { request.lease },
        }
    }

    /// Fails unless the lease of a pair is open, and has room for it if it `is_new` to that lease.
    async fn check_lease(&mut self, pair: &KeyValue, is_new: bool) -> Result<()> {
        let lease = pair.lease;
        let open = keys::open(lease);
        self.view.depend_on((open.clone()..=open.clone()).into());
        let Some(owner) = self.view.snapshot.get(open).await? else {
            let ttl = self.view.snapshot.get(keys::renewal(lease)).await?;
            self.closed_lease = ttl.is_some_and(|ttl| ttl == CLOSED).then_some(lease);
            return Err(Error::LeaseNotFound);
        };
        if !is_new {
            return Ok(());
        }
        self.layer.scope.check_lease(&owner)?;
        // The count is no dependency, or all puts of a lease would conflict. So concurrent ones can exceed the limit.
        let count = match self.attached.get(&lease) {
            Some(count) => *count,
            None => self.view.snapshot.count(keys::attachments(lease)).await?,
        };
        let max = attachments_max(&pair.key);
        if count >= max {
            return Err(Error::Limit(format!(
                "a lease can have {max} keys of this length, because they expire in one transaction; \
                 grant another lease"
            )));
        }
        self.attached.insert(lease, count + 1);
        Ok(())
    }

    /// No earlier operation has put a key of the range, because such a request is rejected.
    async fn delete_range(&mut self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse> {
        let span = Span::new(&request.key, &request.range_end);
        self.view.depend_on(span.range.clone());
        let mut response = DeleteRangeResponse::default();
        if span.is_single {
            if let Some(pair) = self.view.get(&span.range.start, request.prev_kv).await? {
                self.delete(span.range.start, pair, request, &mut response)?;
            }
            return Ok(response);
        }
        let mut entries = self.view.scan(&span).into_stream();
        while let Some(entry) = entries.try_next().await? {
            if !self.view.written.contains_key(&entry.key) {
                let pair = keys::decode_entry(&entry)?;
                self.delete(entry.key, pair, request, &mut response)?;
            }
        }
        Ok(response)
    }

    fn delete(
        &mut self,
        stored: Bytes,
        pair: KeyValue,
        request: &DeleteRangeRequest,
        response: &mut DeleteRangeResponse,
    ) -> Result<()> {
        self.deleted += 1;
        self.deleted_bytes += pair.key.len();
        if self.deleted > DELETES_MAX || self.deleted_bytes > DELETED_BYTES_MAX {
            return Err(Error::Limit(format!(
                "a request can delete {DELETES_MAX} keys, with {DELETED_BYTES_MAX} bytes without \
                 their values; delete the range in parts"
            )));
        }
        self.view.delete(stored, &pair);
        response.deleted += 1;
        response.prev_kvs.extend(request.prev_kv.then_some(pair));
        Ok(())
    }
}

fn branch(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded { &request.success } else { &request.failure }
}

/// Gives the responses of the operations the structure of their request.
fn nest(
    request: &TxnRequest,
    choices: &mut impl Iterator<Item = bool>,
    flat: &mut impl Iterator<Item = Response>,
) -> TxnResponse {
    let succeeded = choices.next().expect("each chosen Txn has made a choice");
    let mut responses = Vec::new();
    for operation in branch(request, succeeded) {
        let response = match &operation.request {
            Some(Request::RequestTxn(nested)) => {
                Some(Response::ResponseTxn(nest(nested, choices, flat)))
            }
            Some(_) | None => flat.next(),
        };
        responses.push(ResponseOp { response });
    }
    TxnResponse { header: None, succeeded, responses }
}
