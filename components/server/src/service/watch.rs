//! The handlers for changes and watches.

use std::time::Duration;

use proto::Timestamp;
use proto::calls::WAIT_MAX;
use proto::tinykvext::{
    AwaitChangesRequest, AwaitChangesResponse, KeyChange, ReadValuesRequest, ReadValuesResponse,
    ScanChangesRequest, ScanChangesResponse,
};
use server_common::limiter::Permit;
use storage::txn::{AllVersions, Change, ReadValues, ScanChanges};
use storage::watch::AwaitChanges;
use storage::{RegionError, RequestContext};

use super::read_pool::ResponseMemory;
use super::{Handler, Service, context};
use crate::respond::{Protocol, RequestError, lock_info};

/// A page for a watch that is up to date has this many bytes of values. That saves a round trip for most changes.
const LIVE_VALUE_BYTES: usize = 64 << 10;

impl Handler for ScanChangesRequest {
    fn unsupported(&self, _: Protocol) -> Option<&'static str> {
        // Such a client would take a deferred value for an empty one.
        let lacks_limit = self.all_versions && self.list_until == 0;
        lacks_limit.then_some("all_versions needs list_until")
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
        // A watch asks for all versions, and an incremental backup for the last one of each key.
        let found = if self.all_versions {
            service.kv.watches().changes(context, scan).await?
        } else {
            Ok(service.kv.read(context, scan).await?)
        };
        let change = |it: Change| KeyChange {
            is_deferred: it.is_deferred,
            key: it.key,
            is_deleted: it.value.is_none(),
            value: it.value.unwrap_or_default(),
            commit_ts: it.commit_ts.get(),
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
