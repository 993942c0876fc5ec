//! Deletes ranges of transactional keys for TiKV's clients.
//!
//! A range may be deleted only after its locks are resolved in all regions: see [`storage::txn::delete_range`]. Our
//! client resolves them itself, and sends the timestamp up to which it has done so. TiKV's clients send none, so the
//! store resolves the locks for them, as a client of its own cluster.

use bytes::Bytes;
use proto::region::is_before_end;
use proto::tikvpb::{
    DeleteRangeRequest, DeleteRangeResponse, UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse,
};
use server_common::limiter::Permit;
use storage::txn::DeleteRange;
use tinykv_client::Client;

use super::{Service, context};
use crate::respond::RequestError;

impl Service {
    pub(super) async fn kv_delete_range(
        &self,
        request: DeleteRangeRequest,
        permit: &Permit,
    ) -> Result<DeleteRangeResponse, RequestError> {
        if request.notify_only {
            return Ok(DeleteRangeResponse::default());
        }
        let context = context(request.context);
        let start = request.start_key;
        let end = request.end_key;
        let mut version = request.version;
        if version == 0 {
            // A request for the wrong store must not cost a pass over all regions.
            self.kv.storage().snapshot(&context).await?;
            version = self.unlock_range(start.clone(), end.clone()).await?;
        }
        // Not earlier, because resolving the locks also sends requests to this store.
        let _scans = permit.begin_scan().await;
        self.kv.delete_range(&context, DeleteRange { start, end, version }).await?;
        Ok(DeleteRangeResponse::default())
    }

    /// TiKV deletes only the files of one store, so clients ask every store. Here each request deletes the range in all
    /// regions through Raft, and replicas stay equal.
    pub(super) async fn unsafe_destroy_range(
        &self,
        request: UnsafeDestroyRangeRequest,
        _: &Permit,
    ) -> Result<UnsafeDestroyRangeResponse, RequestError> {
        let start = request.start_key;
        let end = request.end_key;
        if is_before_end(&start, &end) {
            let version = self.unlock_range(start.clone(), end.clone()).await?;
            let delete = Box::pin(self.cluster()?.delete_unlocked_range(start, end, version));
            delete.await.map_err(|error| unfinished(&error))?;
        }
        Ok(UnsafeDestroyRangeResponse::default())
    }

    /// Resolves the locks in a range. It does not wait for them, because a lock outlives the timeout of a request.
    async fn unlock_range(&self, start: Bytes, end: Bytes) -> Result<u64, RequestError> {
        let cluster = self.cluster()?;
        self.kv.release_range(&start, &end)?;
        Box::pin(cluster.unlock_range(start, end, true)).await.map_err(|error| unfinished(&error))
    }

    fn cluster(&self) -> Result<&Client, RequestError> {
        let reason = "a standalone node has no timestamps; call KvDeleteRange with a version";
        let store = self.store.as_ref().ok_or_else(|| RequestError::Rejected(reason.to_owned()))?;
        Ok(&store.client)
    }
}

fn unfinished(error: &tinykv_client::Error) -> RequestError {
    RequestError::Rejected(format!(
        "{error}; a part of the range may remain, so repeat the request"
    ))
}
