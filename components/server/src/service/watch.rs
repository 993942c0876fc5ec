//! The handlers for changes and watches.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt as _, try_unfold};
use proto::calls::WAIT_MAX;
use proto::tinykvext::{
    AwaitChangesRequest, AwaitChangesResponse, KeyChange, ReadValuesRequest, ReadValuesResponse,
    ScanChangesRequest, ScanChangesResponse, WatchRequest, WatchResponse,
};
use server_common::limiter::{Limiter, Permit};
use storage::txn::{AllVersions, Change, ReadValues, ScanChanges};
use storage::watch::AwaitChanges;
use storage::{RegionError, RequestContext};
use tinykv_client::error::Cause;
use tinykv_client::{Client, Timestamp, Watch};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Status};

use super::read_pool::ResponseMemory;
use super::{Handler, Service, context};
use crate::respond::Protocol;
use crate::respond::{RequestError, lock_info, standalone};

/// The stream of a `Watch` RPC.
pub(super) type WatchResponses = Pin<Box<dyn Stream<Item = Result<WatchResponse, Status>> + Send>>;

/// A page for a watch that is up to date has this many bytes of values. That saves a round trip for most changes.
const LIVE_VALUE_BYTES: usize = 64 << 10;

/// The unit in which events take [`Watches::sending`]. Smaller events never wait.
const SENDING_UNIT: usize = 16 << 10;

/// The state that the streams of all `Watch` RPCs share.
#[derive(Clone)]
pub(super) struct Watches {
    client: Client,
    /// Each stream encodes a copy of an event. This limits the copies that wait for their clients.
    sending: Arc<Semaphore>,
    sending_max: u32,
}

impl Watches {
    pub(super) fn new(client: &Client, limiter: &Arc<Limiter>) -> Self {
        let quota = limiter.watch_quota();
        let sending_max = units(quota.capacity() / 2);
        let sending = Arc::new(Semaphore::new(sending_max as usize));
        Watches { client: client.clone().with_watch_memory(quota), sending, sending_max }
    }

    /// Returns the next event, and a permit to keep until it is sent.
    async fn next_response(
        &self,
        watch: &mut Watch,
    ) -> Result<(WatchResponse, OwnedSemaphorePermit), Status> {
        let event = watch.recv().await.map_err(|error| status(&error))?;
        let units = units(event.bytes()).min(self.sending_max);
        let permit = Arc::clone(&self.sending).acquire_many_owned(units).await;
        let timestamp = event.at.get();
        let changes = event
            .changes
            .iter()
            .cloned()
            .map(|(key, value)| key_change(key, value, timestamp.into()));
        let previous = event.changes.previous().iter().cloned().map(Into::into).collect();
        Ok((
            WatchResponse { timestamp, changes: changes.collect(), previous },
            permit.expect("it is never closed"),
        ))
    }
}

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes / SENDING_UNIT).unwrap_or(u32::MAX)
}

impl Handler for ScanChangesRequest {
    fn unsupported(&self, _: Protocol) -> Option<&'static str> {
        // Such a client would take a deferred value for an empty one.
        let is_old_watch = self.all_versions && self.list_until == 0;
        is_old_watch.then_some("watches of version 0.3.0 are not supported; upgrade the client")
    }

    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<ScanChangesResponse, RequestError> {
        let mut region = context(self.context);
        let scan = ScanChanges {
            start: self.start_key,
            end: self.end_key,
            since: self.since.into(),
            until: self.version.into(),
            resolved: region.resolved_locks.drain(..).map(Timestamp::new).collect(),
            all_versions: self.all_versions.then_some(AllVersions {
                until: self.list_until.into(),
                value_bytes: if self.is_catching_up { 0 } else { LIVE_VALUE_BYTES },
            }),
        };
        let budget = ResponseMemory::new(permit);
        let context = RequestContext::new(&region, &budget);
        let _scans = permit.begin_scan().await;
        let found = if self.all_versions {
            service.kv.watches().changes(context, scan).await?
        } else {
            Ok(service.kv.read(context, scan).await?)
        };
        let change = |it: Change| KeyChange {
            is_deferred: it.is_deferred,
            ..key_change(it.key, it.value, it.commit_ts)
        };
        Ok(match found {
            Ok(found) => ScanChangesResponse {
                locks: found.locks.iter().map(lock_info).collect(),
                changes: found.changes.into_iter().map(change).collect(),
                next_key: found.next.unwrap_or_default(),
                complete_until: found.until.get(),
                has_more: found.has_more,
                ..ScanChangesResponse::default()
            },
            Err(lost) => ScanChangesResponse {
                error: lost.to_string(),
                is_history_lost: true,
                ..Default::default()
            },
        })
    }
}

impl Handler for ReadValuesRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<ReadValuesResponse, RequestError> {
        let context = context(self.context);
        let read =
            ReadValues(self.changes.into_iter().map(|it| (it.key, it.commit_ts.into())).collect());
        let budget = ResponseMemory::new(permit);
        let _scans = permit.begin_scan().await;
        let values = service.kv.read(RequestContext::new(&context, &budget), read).await?;
        Ok(ReadValuesResponse { values, ..ReadValuesResponse::default() })
    }
}

impl Handler for AwaitChangesRequest {
    async fn handle(
        self,
        service: &Service,
        _: &Permit,
    ) -> Result<AwaitChangesResponse, RequestError> {
        let context = context(self.context);
        let wait = AwaitChanges {
            start: self.start_key,
            end: self.end_key,
            since: self.since.into(),
            timeout: Duration::from_millis(self.timeout_ms).min(WAIT_MAX),
        };
        let may_have_changed = tokio::select! {
            biased;
            result = service.kv.watches().await_changes(&context, wait) => result?,
            () = service.limiter.closing() => return Err(RegionError::Busy("the store is stopping").into()),
        };
        Ok(AwaitChangesResponse { may_have_changed, ..AwaitChangesResponse::default() })
    }
}

impl Service {
    /// Runs a watch as a client of the store's own cluster.
    pub(super) async fn serve_watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<WatchResponses, Status> {
        let watches = self.watches.clone().ok_or_else(standalone)?;
        let client = &watches.client;
        let WatchRequest { start_key, end_key, since, with_previous } = request.into_inner();
        let since = match since {
            0 => client.timestamp().await.map_err(|error| status(&error))?,
            since => Timestamp::new(since),
        };
        let watch = client.watch(start_key..end_key, since);
        let watch = if with_previous { watch.with_previous() } else { watch };
        let responses = try_unfold((watches, watch, None), |(watches, mut watch, sent)| async {
            // The transport asks for the next message when the last one has left.
            drop(sent);
            let (response, sending) = watches.next_response(&mut watch).await?;
            Ok(Some((response, (watches, watch, Some(sending)))))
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

fn key_change(key: Bytes, value: Option<Bytes>, commit_ts: Timestamp) -> KeyChange {
    KeyChange {
        key,
        is_deleted: value.is_none(),
        value: value.unwrap_or_default(),
        commit_ts: commit_ts.get(),
        is_deferred: false,
    }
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
