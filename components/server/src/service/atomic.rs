//! The handlers of our own transactional RPCs: atomic operations, validations and counts.

use prost::Message as _;
use proto::Timestamp;
use proto::tinykvext::atomic_write::Change;
use proto::tinykvext::{
    AtomicRequest, AtomicResponse, CountRequest, CountResponse, ValidateRequest, ValidateResponse,
};
use server_common::limiter::Permit;
use storage::RequestContext;
use storage::txn::{Atomic, Count, Counted, Evaluated, Validate, Validated};

use super::read_pool::ResponseMemory;
use super::{Handler, Service, context};
use crate::respond::{RequestError, lock_info};

impl Handler for AtomicRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<AtomicResponse, RequestError> {
        let bytes = self.encoded_len();
        let context = context(self.context);
        let operation = self.operation.unwrap_or_default();
        let has_data =
            operation.writes.iter().any(|write| !matches!(write.change, Some(Change::Delete(_))));
        let _admitted = if has_data { Some(service.admit_data(&context, bytes)?) } else { None };
        let budget = ResponseMemory::new(permit);
        let atomic = Atomic { id: self.id.into(), operation };
        let mut response = AtomicResponse::default();
        let context = RequestContext::new(&context, &budget);
        match service.kv.atomic(context, atomic, service.arrivals.as_deref()).await? {
            Evaluated::Done { result, next_id } => {
                response.result = Some(result);
                response.next_id = next_id.get();
            }
            Evaluated::Declined => {}
        }
        Ok(response)
    }
}

impl Handler for ValidateRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<ValidateResponse, RequestError> {
        let mut context = context(self.context);
        let resolved = context.resolved_locks.drain(..).chain([self.start_ts]);
        let validate = Validate {
            resolved: resolved.map(Timestamp::new).collect(),
            ranges: self.ranges.into_iter().map(|range| (range.start_key, range.end_key)).collect(),
            since: self.since.into(),
            until: self.until.into(),
        };
        let budget = ResponseMemory::new(permit);
        let mut response = ValidateResponse::default();
        match service.kv.read(RequestContext::new(&context, &budget), validate).await? {
            Validated::Unchanged(next) => response.next_key = next.unwrap_or_default(),
            Validated::Changed(key, commit_ts) => {
                response.changed_key = key;
                response.changed_at = commit_ts.get();
            }
            Validated::RangeDeleted(at) => response.range_deleted_at = at.get(),
            Validated::Locked(locks) => response.locks = locks.iter().map(lock_info).collect(),
        }
        Ok(response)
    }
}

impl Handler for CountRequest {
    async fn handle(
        self,
        service: &Service,
        permit: &Permit,
    ) -> Result<CountResponse, RequestError> {
        let context = context(self.context);
        let count =
            Count { start: self.start_key, end: self.end_key, version: self.version.into() };
        let budget = ResponseMemory::new(permit);
        let _scans = permit.begin_scan().await;
        let Counted { count, locked, next } =
            service.kv.read(RequestContext::new(&context, &budget), count).await?;
        let next_key = next.unwrap_or_default();
        Ok(CountResponse { count, locked_keys: locked, next_key, ..CountResponse::default() })
    }
}
