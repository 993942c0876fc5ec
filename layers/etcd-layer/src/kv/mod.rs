//! The requests `Range`, `Put`, `DeleteRange` and `Txn`.
//!
//! ```text
//!   check      the form of a request
//!   direct     writes one key with an atomic operation
//!   compare    chooses the operations of a Txn
//!   execute    runs them on a view, and collects their writes
//!   intent     holds back other writers for a Txn that starves
//!   range      selects, sorts and counts the keys of a view
//!   counts     remembers the count of a range for its next page
//!   view       a snapshot with the writes so far
//! ```

pub(crate) mod check;
mod compare;
mod counts;
mod direct;
mod execute;
mod intent;
mod range;
mod view;

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, TxnRequest, TxnResponse,
};
use tinykv_client::{Environment, Options, Timestamp, Transaction};

pub(crate) use self::counts::Counts;
use self::execute::Execution;
use self::intent::Attempts;
pub(crate) use self::intent::Intents;
use crate::{Access, Error, Layer, Result, revision};

/// Returns whether the client of a request has gone. Most requests need none, because they are dropped at that moment.
pub(crate) type IsCanceled<'a> = &'a (dyn Fn() -> bool + Sync);

pub(crate) const NEVER: IsCanceled<'static> = &|| false;

impl<E: Environment> Layer<E> {
    /// Reads a range. A serializable read is linearizable, too.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        check::range(&request)?;
        self.scope.check(Access::Read, &request.key, &request.range_end)?;
        let now = self.client.timestamp().await?;
        let mut response = Execution::new(self, now).range(&request).await?;
        response.header = Some(self.header(now)?);
        Ok(response)
    }

    /// Writes a key.
    pub async fn put(&self, request: PutRequest) -> Result<PutResponse> {
        let Response::ResponsePut(response) = self.single(Request::RequestPut(request)).await?
        else {
            unreachable!("a response has the kind of its request");
        };
        Ok(response)
    }

    /// Deletes the keys of a range, at one revision.
    pub async fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse> {
        let request = Request::RequestDeleteRange(request);
        let Response::ResponseDeleteRange(response) = self.single(request).await? else {
            unreachable!("a response has the kind of its request");
        };
        Ok(response)
    }

    async fn single(&self, request: Request) -> Result<Response> {
        let success = vec![RequestOp { request: Some(request) }];
        let mut response = self.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
        Ok(response.responses.pop().and_then(|it| it.response).expect("it has one operation"))
    }

    /// Executes the operations that the compares choose, at one revision.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse> {
        check::size(&request)?;
        self.txn_unless(request, NEVER).await
    }

    /// The same for a Txn of any size, but it begins no commit after the request is canceled.
    pub(crate) async fn txn_unless(
        &self,
        request: TxnRequest,
        is_canceled: IsCanceled<'_>,
    ) -> Result<TxnResponse> {
        let writes = check::txn(&request)?;
        self.scope.check_txn(&request)?;
        self.yield_to_intents(&writes).await;
        if let Some(response) = self.put_directly(&request).await? {
            return Ok(response);
        }
        Box::pin(self.commit(&request, is_canceled)).await
    }

    /// Executes a valid Txn, regardless of the intents of others.
    pub(crate) async fn commit(
        &self,
        request: &TxnRequest,
        is_canceled: IsCanceled<'_>,
    ) -> Result<TxnResponse> {
        let attempts = &Attempts::new(self);
        let options = Options { serializable: true, ..Options::default() };
        let attempt = async move |txn: &mut Transaction<E>| {
            let mut execution = Execution::new(self, txn.version());
            let result = execution.txn(request).await;
            if is_canceled() {
                return Err(Error::SessionExpired);
            }
            if result.is_ok() {
                execution.view.prepare(txn)?;
                if let Some(range) = execution.view.contested_range() {
                    attempts.count(txn.start().get(), range);
                }
            }
            Ok::<_, Error>((result, execution))
        };
        loop {
            let ((result, execution), committed) =
                self.client.transact_committed(options, attempt).await?;
            if let Some(lease) = execution.closed_lease {
                // Whoever finishes the revoke deletes keys that the execution has seen, which may change the result.
                self.finish_revoke(lease).await?;
                continue;
            }
            let mut response = result?;
            let at = committed.at().unwrap_or(execution.version());
            if committed.at().is_some() && execution.has_range {
                drop((response, execution));
                let again = Box::pin(self.execute_at_commit(request, at)).await;
                response = again.map_err(Error::with_unknown_outcome)?;
            }
            let last = revision::exact(at)?;
            let mut before = if committed.at().is_some() { last - 1 } else { last };
            self.set_headers(&mut response, &mut before, last);
            return Ok(response);
        }
    }

    /// Returns the response of a committed Txn. Everything on which its writes depend is unchanged, so they are the same.
    async fn execute_at_commit(
        &self,
        request: &TxnRequest,
        commit: Timestamp,
    ) -> Result<TxnResponse> {
        Execution::at_commit(self, commit).txn(request).await
    }

    /// As in etcd, the responses before the first write have the revision before it. `current` follows the operations.
    fn set_headers(&self, txn: &mut TxnResponse, current: &mut i64, last: i64) {
        txn.header = Some(self.header_of(last));
        for response in txn.responses.iter_mut().filter_map(|it| it.response.as_mut()) {
            match response {
                Response::ResponseRange(range) => range.header = Some(self.header_of(*current)),
                Response::ResponsePut(put) => {
                    *current = last;
                    put.header = Some(self.header_of(last));
                }
                Response::ResponseDeleteRange(delete) => {
                    if delete.deleted > 0 {
                        *current = last;
                    }
                    delete.header = Some(self.header_of(*current));
                }
                Response::ResponseTxn(nested) => self.set_headers(nested, current, last),
            }
        }
    }
}
