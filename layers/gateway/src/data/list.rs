//! Lists keys and values, page by page.
//!
//! A page ends at its limit of pairs or of bytes, and contains a cursor for the next one. The cursor contains the rest
//! of the range, and the timestamp: all pages of transactional keys show the same state. A list of named
//! keys is a batch get, and has one page.

use std::collections::BTreeSet;

use axum::body::Bytes;
use axum::response::Response;
use codec::text::encode_base64;
use etcd_layer::Access;
use futures_util::TryStreamExt as _;
use proto::region::{ends_within, is_before_end};
use rpc::keys::after;
use serde::Serialize;
use tinykv_client::KeyRange;
use tinykv_client::{Client, Direction, Entry, Raw, Scan, Timestamp, Transaction};
use utoipa::ToSchema;

use super::caller::Caller;
use super::request::ActiveRequest;
use super::text::{self, Listed, Parameters};
use super::{Api, json};
use crate::problem::Problem;

/// The number of pairs in a page, unless the request has another limit.
const LIMIT: usize = 100;

/// The largest limit.
const LIMIT_MAX: usize = 1000;

/// A page ends after the pair with which it reaches this size.
const PAGE_BYTES: usize = 8 << 20;

/// Number of named keys in one read. Each may have a value of the maximum size.
const KEYS_STEP: usize = 16;

/// The keys that are not read yet.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rest {
    /// 0 for raw keys.
    at: Timestamp,
    start: Bytes,
    /// Exclusive. Empty stands for the end of the key space.
    end: Bytes,
    direction: Direction,
}

impl Rest {
    fn to_cursor(&self) -> String {
        let at = self.at.get().to_be_bytes();
        let length = u32::try_from(self.start.len()).expect("keys are short").to_be_bytes();
        let reverse = [u8::from(self.direction == Direction::Reverse)];
        encode_base64(&[&at[..], &reverse, &length, &self.start, &self.end].concat())
    }

    fn from_cursor(cursor: &[u8]) -> Result<Self, Problem> {
        let bytes = text::decode("cursor", cursor)?;
        let read = || {
            let (at, rest) = bytes.split_first_chunk()?;
            let (reverse, rest) = rest.split_first()?;
            let direction = *[Direction::Forward, Direction::Reverse].get(usize::from(*reverse))?;
            let (length, keys) = rest.split_first_chunk()?;
            let (start, end) = keys.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            let at = Timestamp::new(u64::from_be_bytes(*at));
            Some(Rest { at, start: bytes.slice_ref(start), end: bytes.slice_ref(end), direction })
        };
        read().ok_or_else(|| {
            Problem::invalid("the cursor is malformed; pass `next` of a page unchanged")
        })
    }
}

/// Takes the parameters `prefix`, `start` and `end`, and returns the range that all of them allow.
pub(super) fn take_range(
    caller: &Caller,
    parameters: &mut Parameters,
) -> Result<(Bytes, Bytes), Problem> {
    let mut take = |name| parameters.take_key(name).map(Option::unwrap_or_default);
    let prefix = take("prefix")?;
    let start = take("start")?.max(prefix.clone());
    let end = first_end(take("end")?, KeyRange::prefix(&prefix).end);
    caller.check_range(&start, &end)?;
    Ok((start, end))
}

/// Returns the smaller end of two ranges.
fn first_end(one: Bytes, other: Bytes) -> Bytes {
    if ends_within(&one, &other) { one } else { other }
}

/// The data source of a list.
pub(crate) enum Source<'a> {
    Raw(Raw),
    /// The state at a timestamp, which is a parameter.
    Snapshot(&'a Client),
    /// The state that a transaction sees.
    Transaction(&'a Transaction),
}

impl Source<'_> {
    /// Returns the timestamp of a snapshot. No other parameter may remain.
    async fn timestamp(
        &self,
        api: &Api,
        mut parameters: Parameters,
    ) -> Result<Option<Timestamp>, Problem> {
        if !matches!(self, Source::Snapshot(_)) {
            return parameters.finish().map(|()| None);
        }
        let at = parameters.take_number("at")?;
        parameters.finish()?;
        api.timestamp(at).await.map(Some)
    }

    fn scan(&self, rest: &Rest, keys_only: bool) -> Scan<'_, Entry> {
        let Rest { at, start, end, direction } = rest;
        let scan = match self {
            Source::Raw(raw) => raw.scan(start..end),
            Source::Snapshot(client) => client.snapshot(*at).scan(start..end),
            Source::Transaction(txn) => txn.scan(start..end),
        };
        let scan = if keys_only { scan.keys_only() } else { scan };
        scan.versioned().direction(*direction)
    }

    async fn count(&self, at: Timestamp, range: KeyRange) -> Result<u64, Problem> {
        match self {
            Source::Raw(_) => Err(Problem::invalid("only transactional keys can be counted")),
            Source::Snapshot(client) => Ok(client.snapshot(at).count(range).await?),
            Source::Transaction(txn) => Ok(txn.count(range).await?),
        }
    }

    async fn batch_get(
        &self,
        at: Timestamp,
        keys: Vec<Bytes>,
    ) -> tinykv_client::Result<Vec<Entry>> {
        let entries = match self {
            Source::Raw(raw) => {
                let entry = |(key, value)| Entry { key, value, version: Timestamp::ZERO };
                return Ok(raw.batch_get(keys).await?.into_iter().map(entry).collect());
            }
            Source::Snapshot(client) => client.snapshot(at).batch_get_versioned(keys).await?,
            Source::Transaction(txn) => txn.batch_get_versioned(keys).await?,
        };
        Ok(entries.into_values().collect())
    }
}

/// Returns a page of keys and values.
pub(crate) async fn get(
    api: &Api,
    request: ActiveRequest,
    source: Source<'_>,
    mut parameters: Parameters,
) -> Result<Response, Problem> {
    let mut keys = BTreeSet::new();
    while let Some(key) = parameters.take_key("keys")? {
        keys.insert(api.caller.key(Access::Read, key)?);
        if keys.len() > LIMIT_MAX {
            return Err(Problem::invalid(format!("a list names at most {LIMIT_MAX} keys")));
        }
    }
    if !keys.is_empty() {
        let at = source.timestamp(api, parameters).await?;
        let keys: Vec<Bytes> = keys.into_iter().collect();
        let pairs = read_keys(&source, at.unwrap_or_default(), &keys).await?;
        return json(request, &Page { at: at.map(|at| at.to_string()), pairs, ..Page::default() });
    }
    if parameters.take_flag("count")? {
        let (start, end) = take_range(&api.caller, &mut parameters)?;
        let at = source.timestamp(api, parameters).await?;
        let count = Some(source.count(at.unwrap_or_default(), KeyRange { start, end }).await?);
        return json(request, &Page { at: at.map(|at| at.to_string()), count, ..Page::default() });
    }
    let keys_only = parameters.take_flag("keys_only")?;
    let limit = parameters.take_number("limit")?.map_or(Ok(LIMIT), usize::try_from);
    let limit = limit.ok().filter(|limit| (1..=LIMIT_MAX).contains(limit));
    let limit = limit
        .ok_or_else(|| Problem::invalid(format!("limit must be a number from 1 to {LIMIT_MAX}")))?;
    let has_timestamp = matches!(source, Source::Snapshot(_));
    let rest = if let Some(cursor) = parameters.take_text("cursor") {
        // The range and the timestamp are in the cursor.
        parameters.finish()?;
        let rest = Rest::from_cursor(&cursor)?;
        api.caller.check_range(&rest.start, &rest.end)?;
        if has_timestamp != (rest.at > Timestamp::default()) {
            let detail = "the cursor is of another kind of list; begin this list again";
            return Err(Problem::invalid(detail));
        }
        if has_timestamp {
            api.timestamp(Some(rest.at.get())).await?;
        }
        rest
    } else {
        let (start, end) = take_range(&api.caller, &mut parameters)?;
        let is_reverse = parameters.take_flag("reverse")?;
        let direction = if is_reverse { Direction::Reverse } else { Direction::Forward };
        let at = source.timestamp(api, parameters).await?.unwrap_or_default();
        Rest { at, start, end, direction }
    };
    let at = has_timestamp.then(|| rest.at.to_string());
    let (pairs, next) = read(&source, rest, limit, keys_only).await?;
    json(request, &Page { at, pairs, next: next.map(|rest| rest.to_cursor()), count: None })
}

/// A part of a list.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct Page {
    /// The timestamp of the read. All pages of a list have the same.
    // A string, because JavaScript rounds large numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    at: Option<String>,
    #[schema(value_type = Vec<super::txn::Entry>)]
    pairs: Vec<Listed>,
    /// The cursor for the next page. null after the last one.
    #[schema(required)]
    next: Option<String>,
    /// With the parameter `count`: the number of keys in the range.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    count: Option<u64>,
}

/// Reads those of the keys that exist.
async fn read_keys(
    source: &Source<'_>,
    at: Timestamp,
    keys: &[Bytes],
) -> Result<Vec<Listed>, Problem> {
    let mut pairs = Vec::new();
    let mut bytes = 0;
    for step in keys.chunks(KEYS_STEP) {
        for entry in source.batch_get(at, step.to_vec()).await? {
            bytes += entry.value.len();
            if bytes > PAGE_BYTES {
                return Err(Problem::too_large("the response", PAGE_BYTES));
            }
            pairs.push(entry.into());
        }
    }
    Ok(pairs)
}

/// Reads a page, and returns it with the remaining range.
async fn read(
    source: &Source<'_>,
    mut rest: Rest,
    limit: usize,
    keys_only: bool,
) -> Result<(Vec<Listed>, Option<Rest>), Problem> {
    let mut pairs = Vec::new();
    let mut bytes = 0;
    let mut entries = source.scan(&rest, keys_only).limit(limit).into_stream();
    while pairs.len() < limit && bytes < PAGE_BYTES {
        let Some(entry) = entries.try_next().await? else { return Ok((pairs, None)) };
        bytes += entry.key.len() + entry.value.len();
        pairs.push(Listed { entry, is_key_only: keys_only });
    }
    let last = &pairs[pairs.len() - 1].entry.key;
    match rest.direction {
        Direction::Forward => rest.start = after(last),
        Direction::Reverse => rest.end = last.clone(),
    }
    let has_more = is_before_end(&rest.start, &rest.end);
    Ok((pairs, has_more.then_some(rest)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_contains_the_rest_of_the_range() {
        let key = Bytes::from_static;
        for (start, end) in [(&b"a\0"[..], &b"b"[..]), (b"", b""), (b"\xff", b"")] {
            let rest = Rest {
                at: Timestamp::new(7),
                start: key(start),
                end: key(end),
                direction: Direction::Reverse,
            };
            assert_eq!(Rest::from_cursor(rest.to_cursor().as_bytes()), Ok(rest));
        }
        for cursor in ["", "a", "AAAAAAAAAAAAAAAJYQ==", "?"] {
            assert!(Rest::from_cursor(cursor.as_bytes()).is_err(), "{cursor}");
        }
    }

    #[test]
    fn the_smaller_end_counts_and_an_empty_one_is_infinite() {
        let end = |one, other| first_end(Bytes::from_static(one), Bytes::from_static(other));
        assert_eq!([end(b"a", b"b"), end(b"", b"b"), end(b"a", b"")], ["a", "b", "a"]);
        assert_eq!(end(b"", b""), "");
    }
}
