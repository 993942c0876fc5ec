//! Deletes ranges of transactional keys for TiKV's clients.
//!
//! A range may be deleted only after its locks are resolved in all regions: see [`storage::txn::delete_range`]. Our
//! client resolves them itself, and sends the timestamp up to which it has done so. TiKV's clients send none, so the
//! store resolves the locks for them, as a client of its own cluster.
//!
//! The Go client sends one request for each region of its range. A scan of all regions for each would be quadratic, so
//! a store first tries the result of its last scan. That suffices if nothing was written to the range since.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::Timestamp;
use proto::region::is_before_end;
use proto::tikvpb::{
    DeleteRangeRequest, DeleteRangeResponse, UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse,
};
use rpc::Admin;
use rpc::admin::Unlocked;
use server_common::limiter::Permit;
use slog::info;
use storage::txn::DeleteRange;
use util::log;

use super::{Handler, Service, context};
use crate::respond::RequestError;

/// The last scan for locks that a range delete has run on this store.
#[derive(Clone, Default)]
pub(super) struct LastLockScan(Arc<Mutex<Option<Unlocked>>>);

impl LastLockScan {
    /// Returns the version up to which the scan permits the delete of a range, if it does.
    fn version_for(&self, start: &[u8], end: &[u8]) -> Option<Timestamp> {
        let scan = self.0.lock();
        scan.as_ref().filter(|scan| scan.covers(start, end)).map(|scan| scan.version)
    }

    fn replace(&self, scan: Unlocked) {
        *self.0.lock() = Some(scan);
    }
}

impl Handler for DeleteRangeRequest {
    const NEEDS_CALLER: bool = true;

    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<DeleteRangeResponse, RequestError> {
        if self.notify_only {
            return Ok(DeleteRangeResponse::default());
        }
        let context = context(self.context);
        let start = self.start_key;
        let end = self.end_key;
        service.log_range_delete("transactional", &start, &end);
        let delete = async |version| {
            // Not earlier, because resolving the locks also sends requests to this store.
            let _scans = permit.begin_scan().await;
            let range = DeleteRange { start: start.clone(), end: end.clone(), version };
            service.kv.delete_range(&context, range).await
        };
        if self.version != 0 {
            delete(self.version.into()).await?;
            return Ok(DeleteRangeResponse::default());
        }
        // A request for the wrong store must not cost a pass over all regions.
        service.kv.storage().snapshot(&context).await?;
        service.kv.locker().release_range(&start, &end)?;
        let has_remainder = match service.last_lock_scan.version_for(&start, &end) {
            Some(version) => delete(version).await?,
            None => true,
        };
        if has_remainder {
            delete(service.unlock_range(start.clone(), end.clone()).await?).await?;
        }
        Ok(DeleteRangeResponse::default())
    }
}

/// TiKV deletes only the files of one store, so clients ask every store. Here each request deletes the range in all
/// regions through Raft, and replicas stay equal.
impl Handler for UnsafeDestroyRangeRequest {
    const NEEDS_CALLER: bool = true;

    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<UnsafeDestroyRangeResponse, RequestError> {
        let start = self.start_key;
        let end = self.end_key;
        if start.is_empty() || end.is_empty() {
            // Otherwise an empty message would delete everything.
            let why = "UnsafeDestroyRange needs a start key and an end key";
            return Err(RequestError::Rejected(why.to_owned()));
        }
        service.log_range_delete("transactional", &start, &end);
        if is_before_end(&start, &end) {
            service.kv.locker().release_range(&start, &end)?;
            let version = service.unlock_range(start.clone(), end.clone()).await?;
            let admin = service.cluster()?;
            let delete = Box::pin(admin.delete_unlocked_range(start, end, version));
            delete.await.map_err(|error| unfinished(&error))?;
        }
        Ok(UnsafeDestroyRangeResponse::default())
    }
}

impl Service {
    /// Resolves the locks in a range. It does not wait for them, because a lock outlives the timeout of a request.
    async fn unlock_range(&self, start: Bytes, end: Bytes) -> Result<Timestamp, RequestError> {
        let admin = self.cluster()?;
        let unlock = Box::pin(admin.unlock_range(start, end, true));
        let scan = unlock.await.map_err(|error| unfinished(&error))?;
        let version = scan.version;
        self.last_lock_scan.replace(scan);
        Ok(version)
    }

    /// Logs a range delete, so that an operator can find out where the keys went. The logger names the caller.
    pub(super) fn log_range_delete(&self, keys: &str, start: &[u8], end: &[u8]) {
        info!(self.log, "deleting a range"; "keys" => keys, "start" => log::key(start), "end" => log::key(end));
    }

    fn cluster(&self) -> Result<Admin, RequestError> {
        let reason = "a standalone node has no timestamps; call KvDeleteRange with a version";
        let store = self.store.as_ref().ok_or_else(|| RequestError::Rejected(reason.to_owned()))?;
        Ok(store.admin.clone())
    }
}

fn unfinished(error: &tinykv_client::Error) -> RequestError {
    RequestError::Rejected(format!(
        "{error}; a part of the range may remain, so repeat the request"
    ))
}
