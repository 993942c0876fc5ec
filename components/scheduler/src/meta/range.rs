//! Reads a range of keys as of a revision: sorts, filters and limits the result.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;

use super::error::MetaError;
use super::key_range::KeyRange;
use super::space::KeySpace;

/// The order and the target of a sort.
type Sort = (SortOrder, SortTarget);

/// A range request that has been checked, so that it cannot fail.
#[derive(Debug)]
pub struct CheckedRange {
    request: RangeRequest,
    revision: i64,
    sort: Sort,
}

impl CheckedRange {
    /// Checks a request.
    pub fn new(space: &KeySpace, request: RangeRequest) -> Result<Self, MetaError> {
        let sort = check(&request)?;
        let revision = revision_to_read(space, &request)?;
        Ok(CheckedRange { request, revision, sort })
    }

    /// Executes the request.
    pub fn run(&self, space: &KeySpace) -> RangeResponse {
        let CheckedRange { request, revision, sort } = self;
        let range = KeyRange::new(&request.key, &request.range_end);
        let mut found = space.at(&range, *revision);
        let count = i64::try_from(found.len()).unwrap_or(i64::MAX);
        let mut response =
            RangeResponse { header: Some(space.header()), count, ..RangeResponse::default() };
        if request.count_only {
            return response;
        }
        found.truncate(keys_max(request));
        found.retain(|kv| is_within(kv, request));
        order(&mut found, *sort);
        let limit = usize::try_from(request.limit).unwrap_or(0);
        if limit > 0 && found.len() > limit {
            response.more = true;
            found.truncate(limit);
        }
        let notified = |kv: Arc<KeyValue>| {
            let mut kv = kv.as_ref().clone();
            if request.keys_only {
                kv.value = Bytes::new();
            }
            kv
        };
        response.kvs = found.into_iter().map(notified).collect();
        response
    }
}

/// Checks and executes a range request.
pub fn range(space: &KeySpace, request: RangeRequest) -> Result<RangeResponse, MetaError> {
    Ok(CheckedRange::new(space, request)?.run(space))
}

/// Checks the parts of a request that do not depend on the key space.
pub fn check(request: &RangeRequest) -> Result<Sort, MetaError> {
    if request.key.is_empty() {
        return Err(MetaError::EmptyKey);
    }
    let order = SortOrder::try_from(request.sort_order).map_err(|_| MetaError::InvalidSort)?;
    let target = SortTarget::try_from(request.sort_target).map_err(|_| MetaError::InvalidSort)?;
    Ok((order, target))
}

/// Returns how many keys of its range a request uses at most. Without a sort order, etcd takes one key more than the
/// limit, sorts these keys, and then applies the limit. The result can differ from that of a sort of all keys.
pub fn keys_max(request: &RangeRequest) -> usize {
    if request.count_only {
        return 0;
    }
    let limit = usize::try_from(request.limit).unwrap_or(0);
    let is_sorted = request.sort_order != i32::from(SortOrder::None);
    match limit {
        0 => usize::MAX,
        _ if is_sorted || has_bounds(request) => usize::MAX,
        _ => limit.saturating_add(1),
    }
}

/// Returns the revision that the request reads, if it exists and has not been compacted.
fn revision_to_read(space: &KeySpace, request: &RangeRequest) -> Result<i64, MetaError> {
    match request.revision {
        revision if revision <= 0 => Ok(i64::MAX),
        revision if revision > space.revision() => Err(MetaError::FutureRevision),
        revision if revision < space.compacted() => Err(MetaError::Compacted),
        revision => Ok(revision),
    }
}

fn has_bounds(request: &RangeRequest) -> bool {
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    bounds.iter().any(|&bound| bound != 0)
}

fn is_within(kv: &KeyValue, request: &RangeRequest) -> bool {
    let within = |revision: i64, min: i64, max: i64| {
        (min == 0 || revision >= min) && (max == 0 || revision <= max)
    };
    within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && within(kv.create_revision, request.min_create_revision, request.max_create_revision)
}

fn order(found: &mut [Arc<KeyValue>], (order, target): Sort) {
    let by = |left: &KeyValue, right: &KeyValue| -> Ordering {
        match target {
            SortTarget::Key => left.key.cmp(&right.key),
            SortTarget::Version => left.version.cmp(&right.version),
            SortTarget::Create => left.create_revision.cmp(&right.create_revision),
            SortTarget::Mod => left.mod_revision.cmp(&right.mod_revision),
            SortTarget::Value => left.value.cmp(&right.value),
        }
    };
    match order {
        // The keys are in this order already.
        SortOrder::None if target == SortTarget::Key => {}
        SortOrder::None | SortOrder::Ascend => found.sort_by(|left, right| by(left, right)),
        SortOrder::Descend => found.sort_by(|left, right| by(right, left)),
    }
}
