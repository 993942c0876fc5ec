//! The backend of a single scheduler: requests are executed on its own [`KeySpace`].

use std::sync::Arc;

use proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseHeader, StatusResponse,
};
use proto::mvccpb::KeyValue;
use server_common::Failure;
use tokio::sync::OwnedMutexGuard;
use tonic::Status;

use crate::metadata::key_space::{KeySpace, Pair};

/// The version of etcd whose API TinySQL's client speaks.
const ETCD_VERSION: &str = "3.4.3";

/// The revision of the key space and of all its keys. Clients expect it to be positive.
pub(super) const REVISION: i64 = 1;

/// Executes requests on the scheduler's own key space.
#[derive(Clone)]
pub struct Local {
    space: Arc<KeySpace>,
    failure: Arc<Failure>,
}

impl Local {
    /// Creates a backend that reports a failed write to `failure`.
    pub fn new(space: KeySpace, failure: Arc<Failure>) -> Self {
        Local { space: Arc::new(space), failure }
    }

    pub(super) fn range(
        &self,
        request: &RangeRequest,
        header: Option<ResponseHeader>,
    ) -> RangeResponse {
        let mut pairs = self.space.range(&request.key, &request.range_end);
        let count = count(&pairs);
        let limit =
            usize::try_from(request.limit).ok().filter(|&limit| limit > 0).unwrap_or(usize::MAX);
        let more = !request.count_only && pairs.len() > limit;
        pairs.truncate(if request.count_only { 0 } else { limit });
        if request.keys_only {
            for (_, value) in &mut pairs {
                value.clear();
            }
        }
        RangeResponse { header, kvs: pairs.into_iter().map(key_value).collect(), more, count }
    }

    pub(super) async fn put(
        &self,
        request: PutRequest,
        header: Option<ResponseHeader>,
        writing: OwnedMutexGuard<()>,
    ) -> Result<PutResponse, Status> {
        self.write(writing, move |space| {
            let previous = space.put(&request.key, &request.value)?.filter(|_| request.prev_kv);
            Ok(PutResponse {
                header,
                prev_kv: previous.map(|value| key_value((request.key, value))),
            })
        })
        .await
    }

    pub(super) async fn delete_range(
        &self,
        request: DeleteRangeRequest,
        header: Option<ResponseHeader>,
        writing: OwnedMutexGuard<()>,
    ) -> Result<DeleteRangeResponse, Status> {
        self.write(writing, move |space| {
            let pairs = space.delete_range(&request.key, &request.range_end)?;
            let deleted = count(&pairs);
            let prev_kvs = pairs.into_iter().filter(|_| request.prev_kv).map(key_value).collect();
            Ok(DeleteRangeResponse { header, deleted, prev_kvs })
        })
        .await
    }

    pub(super) fn status(header: Option<ResponseHeader>) -> StatusResponse {
        StatusResponse {
            header,
            version: ETCD_VERSION.to_owned(),
            raft_term: 1,
            ..StatusResponse::default()
        }
    }

    /// Runs a write on a blocking thread. The thread keeps the lock, because the write continues if its client
    /// disconnects.
    async fn write<T: Send + 'static>(
        &self,
        writing: OwnedMutexGuard<()>,
        write: impl FnOnce(&KeySpace) -> crate::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let Local { space, failure } = self.clone();
        let task = tokio::task::spawn_blocking(move || {
            let _writing = writing;
            write(&space).map_err(|error| {
                failure.report(&error);
                Status::internal(error.to_string())
            })
        });
        task.await.map_err(|_| Status::unavailable("the scheduler is stopping"))?
    }
}

fn count(pairs: &[Pair]) -> i64 {
    i64::try_from(pairs.len()).expect("the number of keys is limited")
}

fn key_value((key, value): Pair) -> KeyValue {
    KeyValue { key, value, create_revision: REVISION, mod_revision: REVISION, version: 1, lease: 0 }
}
