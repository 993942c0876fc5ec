//! The handlers for changes and watches.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt as _, try_unfold};
use prost::Message as _;
use proto::calls::WAIT_MAX;
use proto::tinykvext::{
    AwaitChangesRequest, AwaitChangesResponse, KeyChange, ScanChangesRequest, ScanChangesResponse,
    WatchRequest, WatchResponse,
};
use server_common::limiter::{Permit, WATCH_OUT_OF_MEMORY};
use storage::txn::{Change, ScanChanges};
use storage::watch::AwaitChanges;
use storage::{RegionError, RequestContext};
use tinykv_client::error::Cause;
use tinykv_client::{Timestamp, Watch};
use tonic::{Request, Status};

use super::read_pool::ResponseMemory;
use super::{Service, context};
use crate::respond::{RequestError, lock_info, too_many_bytes};

/// The stream of a `Watch` RPC.
pub(super) type WatchResponses = Pin<Box<dyn Stream<Item = Result<WatchResponse, Status>> + Send>>;

impl Service {
    pub(super) async fn kv_scan_changes(
        &self,
        request: ScanChangesRequest,
        permit: &Permit,
    ) -> Result<ScanChangesResponse, RequestError> {
        let mut region = context(request.context);
        let scan = ScanChanges {
            start: request.start_key,
            end: request.end_key,
            since: request.since,
            until: request.version,
            resolved: std::mem::take(&mut region.resolved_locks),
            all_versions: request.all_versions,
        };
        let budget = ResponseMemory::new(permit);
        let context = RequestContext::new(&region, &budget);
        let _scans = permit.begin_scan().await;
        let found = if scan.all_versions {
            self.kv.watch_changes(context, scan).await?
        } else {
            Ok(self.kv.read(context, scan).await?)
        };
        let change = |it: Change| key_change(it.key, it.value, it.commit_ts);
        Ok(match found {
            Ok(found) => ScanChangesResponse {
                locks: found.locks.iter().map(lock_info).collect(),
                changes: found.changes.into_iter().map(change).collect(),
                next_key: found.next.unwrap_or_default(),
                complete_until: found.until,
                ..ScanChangesResponse::default()
            },
            Err(lost) => ScanChangesResponse {
                error: lost.to_string(),
                is_history_lost: true,
                ..Default::default()
            },
        })
    }

    pub(super) async fn kv_await_changes(
        &self,
        request: AwaitChangesRequest,
        _: &Permit,
    ) -> Result<AwaitChangesResponse, RequestError> {
        let context = context(request.context);
        let wait = AwaitChanges {
            start: request.start_key,
            end: request.end_key,
            since: request.since,
            timeout: Duration::from_millis(request.timeout_ms).min(WAIT_MAX),
        };
        let may_have_changed = tokio::select! {
            biased;
            result = self.kv.await_changes(&context, wait) => result?,
            () = self.limiter.closing() => return Err(RegionError::Busy("the store is stopping").into()),
        };
        Ok(AwaitChangesResponse { may_have_changed, ..AwaitChangesResponse::default() })
    }

    /// Runs a watch as a client of the store's own cluster.
    pub(super) async fn serve_watch(
        &self,
        mut request: Request<WatchRequest>,
    ) -> Result<WatchResponses, Status> {
        let permit = request.extensions_mut().remove::<Arc<Permit>>().ok_or_else(too_many_bytes)?;
        let client = &self.store()?.client;
        let WatchRequest { start_key, end_key, since } = request.into_inner();
        let since = match since {
            0 => client.scheduler().timestamp().await.map_err(|error| status(&error))?,
            since => Timestamp::new(since),
        };
        let watch = client.watch(start_key, end_key, since);
        let responses = try_unfold((watch, permit.for_memory()), |(mut watch, memory)| async {
            let response = next_response(&mut watch, &memory).await?;
            Ok(Some((response, (watch, memory))))
        });
        // A stream that ends without a status would look like a watch without further changes.
        let stopping = async {
            Err(Status::unavailable("the store is stopping; resume the watch at another one"))
        };
        Ok(Box::pin(
            responses
                .take_until(self.limiter.closing())
                .chain(futures_util::stream::once(stopping)),
        ))
    }
}

/// Returns the next event. The events that are being read, or wait for a slow client, count as memory in use.
async fn next_response(watch: &mut Watch, memory: &Permit) -> Result<WatchResponse, Status> {
    let out_of_memory = || Status::resource_exhausted(WATCH_OUT_OF_MEMORY);
    memory.release_bytes();
    let event = watch.next_within(&|bytes| memory.resize(bytes)).await;
    let event = event.map_err(|error| status(&error))?.ok_or_else(out_of_memory)?;
    let timestamp = event.at.get();
    let changes = event.changes.into_iter().map(|(key, value)| key_change(key, value, timestamp));
    let response = WatchResponse { timestamp, changes: changes.collect() };
    if !memory.resize(watch.buffered_bytes() + response.encoded_len()) {
        return Err(out_of_memory());
    }
    Ok(response)
}

fn key_change(key: Bytes, value: Option<Bytes>, commit_ts: u64) -> KeyChange {
    KeyChange { key, is_deleted: value.is_none(), value: value.unwrap_or_default(), commit_ts }
}

fn status(error: &tinykv_client::Error) -> Status {
    if matches!(error.cause(), Cause::HistoryLost(_)) {
        Status::out_of_range(error.to_string())
    } else if matches!(error.cause(), Cause::Invalid(_) | Cause::Rejected(_)) {
        Status::invalid_argument(error.to_string())
    } else {
        Status::unavailable(error.to_string())
    }
}
