//! Checks that nothing has changed in the ranges that a transaction has read. `docs/internals/transactions.md` explains each rule.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::Timestamp;
use proto::region::is_before_end;
use proto::tinykvext::validate_request::Range;
use proto::tinykvext::{ValidateRequest, ValidateResponse};
use rpc::Environment;
use rpc::error::{Cause, Conflict};
use rpc::failure::check_key_error;
use rpc::keys::{after, encode, first_key};
use rpc::locks::resolve::locked;
use rpc::request::{Operation, Requests};

use crate::KeyRange;

/// Maximum number of ranges in a request.
const RANGES_MAX: usize = 1024;

/// The reads of a transaction that its prewrite does not check.
pub(super) struct Reads {
    /// They are sorted, and do not overlap.
    pub(super) ranges: Vec<KeyRange>,
    /// The timestamp of the snapshot.
    pub(super) version: Timestamp,
    /// The start timestamp of the transaction.
    pub(super) start_ts: Timestamp,
}

impl Reads {
    /// Fails unless the reads still hold at `until`.
    pub(super) async fn validate<E: Environment>(
        &self,
        requests: &Requests<E>,
        operation: &mut Operation,
        until: Timestamp,
    ) -> Result<(), Cause> {
        // A transaction that was pushed beyond an earlier timestamp may commit before this one.
        operation.forget_pushes();
        let mut rest = self.ranges.as_slice();
        // Everything before this key is validated.
        let mut position = Bytes::new();
        while let Some(first) = rest.first() {
            let start = position.clone().max(first.start.clone());
            let route = requests.locate(operation, &encode(&start)).await?;
            let region_end = first_key(&route.region.end_key);
            let inside = rest.partition_point(|range| is_before_end(&range.start, &region_end));
            let sent = &rest[..inside.clamp(1, RANGES_MAX)];
            let request = self.request(sent, &start, until);
            let Some(mut response) = requests.try_read(operation, &route, &request).await? else {
                continue;
            };
            let locks = std::mem::take(&mut response.locks);
            if let Some(younger) = locks.iter().find(|it| it.lock_version > self.start_ts.get()) {
                return Err(locked(younger));
            }
            if !locks.is_empty() {
                Box::pin(requests.resolve_for_read(operation, locks, until)).await?;
                continue;
            }
            position = match self.check(response)? {
                Some(next) => next,
                None => earlier_end(&sent[sent.len() - 1].end, region_end),
            };
            if position.is_empty() {
                break;
            }
            rest = &rest[rest.partition_point(|range| !is_before_end(&position, &range.end))..];
        }
        Ok(())
    }

    fn request(&self, ranges: &[KeyRange], start: &Bytes, until: Timestamp) -> ValidateRequest {
        let clip = |range: &KeyRange| Range {
            start_key: start.max(&range.start).clone(),
            end_key: range.end.clone(),
        };
        ValidateRequest {
            context: None,
            ranges: ranges.iter().map(clip).collect(),
            since: self.version.get(),
            until: until.get(),
            start_ts: self.start_ts.get(),
        }
    }

    /// Fails if a response reports a change. Returns the key at which to continue in the region.
    fn check(&self, response: ValidateResponse) -> Result<Option<Bytes>, Cause> {
        check_key_error(response.error)?;
        if let Some(committed_at) = Timestamp::non_zero(response.changed_at) {
            let key = response.changed_key;
            let conflict = Conflict { started_at: self.version, committed_at, key };
            return Err(Cause::Conflict(Box::new(conflict)));
        }
        if let Some(at) = Timestamp::non_zero(response.range_deleted_at) {
            let why = format!("a range delete at {at} may have removed keys that it has read");
            return Err(Cause::RolledBack(why));
        }
        Ok(Some(response.next_key).filter(|next| !next.is_empty()))
    }
}

fn earlier_end(one: &Bytes, other: Bytes) -> Bytes {
    if proto::region::ends_within(one, &other) { one.clone() } else { other }
}

/// Fails if GC or a range delete may have removed versions of these keys that existed at `since` or later.
pub(crate) async fn check_history<E: Environment>(
    requests: &Requests<E>,
    keys: BTreeSet<Bytes>,
    since: Timestamp,
) -> Result<(), Cause> {
    let ranges = keys.into_iter().map(|key| KeyRange { end: after(&key), start: key }).collect();
    check_ranges(requests, &mut requests.operation("commit"), ranges, since).await
}

/// Like [`check_history`], for sorted ranges.
pub(super) async fn check_ranges<E: Environment>(
    requests: &Requests<E>,
    operation: &mut Operation,
    ranges: Vec<KeyRange>,
    since: Timestamp,
) -> Result<(), Cause> {
    let reads = Reads { ranges, version: since, start_ts: Timestamp::ZERO };
    // No commit and no lock matters up to the timestamp zero.
    reads.validate(requests, operation, Timestamp::ZERO).await
}
