//! Reads, writes and deletes a single key.
//!
//! The key is the rest of the path, or the parameter `key`. A transactional write is an atomic operation with the
//! condition of the request. A raw write with a condition is a compare-and-swap.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_TYPE, ETAG, HeaderMap, HeaderName};
use axum::http::{StatusCode, Uri};
use axum::response::{AppendHeaders, IntoResponse, Response};
use etcd_layer::Access;
use tinykv_client::{Atomic, Entry, Raw, Swap, Timestamp};

use super::Api;
use super::condition::{Condition, condition_failed, is_cached, raw_tag, version_tag};
use super::list::{self, Source};
use super::text::{Parameters, percent_decode};
use crate::problem::Problem;

/// The largest value that stores accept.
pub(crate) const VALUE_BYTES_MAX: usize = 6 << 20;

/// Maximum number of compare-and-swap attempts while the value keeps changing but still meets the condition.
const SWAPS_MAX: usize = 16;

/// The media type of values.
pub(crate) const OCTETS: &str = "application/octet-stream";

/// The header with the seconds until a raw key expires.
const TTL: HeaderName = HeaderName::from_static("tinykv-ttl");

/// The kinds of keys.
#[derive(Clone, Copy)]
enum Keys {
    Transactional,
    Raw,
}

/// The target of a request.
struct Target {
    kind: Keys,
    key: Option<Bytes>,
    parameters: Parameters,
}

impl Target {
    fn read(api: &Api, uri: &Uri) -> Result<Self, Problem> {
        let (kind, rest) = match uri.path().strip_prefix("/v1/raw") {
            Some(rest) => (Keys::Raw, rest),
            None => (Keys::Transactional, &uri.path()["/v1/keys".len()..]),
        };
        let mut parameters = Parameters::read(uri.query())?;
        let key = key(api, rest, &mut parameters)?;
        Ok(Target { kind, key, parameters })
    }
}

/// Returns the key of a request, if the caller may read it: the rest of the path, or the parameter.
pub(crate) fn key(
    api: &Api,
    rest: &str,
    parameters: &mut Parameters,
) -> Result<Option<Bytes>, Problem> {
    let key = match rest.strip_prefix('/') {
        Some(rest) => Some(percent_decode(rest)?.into()),
        None => parameters.take_key("key")?,
    };
    key.map(|key| api.caller.key(Access::Read, key)).transpose()
}

/// Returns the key of a write, which has no further parameters.
pub(crate) fn written(
    api: &Api,
    key: Option<Bytes>,
    parameters: Parameters,
) -> Result<Bytes, Problem> {
    parameters.finish()?;
    let key = key.ok_or_else(|| {
        Problem::invalid("name the key in the path, or in the parameter key or key_base64")
    })?;
    api.caller.key(Access::Write, key)
}

/// Returns the error for a key that does not exist.
pub(crate) fn missing() -> Problem {
    let detail = "the key does not exist; PUT a value to create it";
    Problem::new(StatusCode::NOT_FOUND, "not-found", detail)
}

/// Returns the value of a key. Without a key, returns a list.
pub(crate) async fn get(api: Api, uri: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let Target { kind, key, mut parameters } = Target::read(&api, &uri)?;
    let request = api.start()?;
    let Some(key) = key else {
        let source = match kind {
            Keys::Raw => Source::Raw(api.client.raw()),
            Keys::Transactional => Source::Snapshot(&api.client),
        };
        return list::get(&api, request, source, parameters).await;
    };
    let (value, tag, header) = match kind {
        Keys::Raw => {
            parameters.finish()?;
            let (value, ttl) = api.client.raw().get_with_ttl(key).await?.ok_or_else(missing)?;
            let tag = raw_tag(&value);
            (value, tag, ttl.map(|ttl| (TTL, ttl.as_secs().to_string())))
        }
        Keys::Transactional => {
            let at = parameters.take_number("at")?;
            parameters.finish()?;
            let Entry { value, version, .. } = read(&api, key, at).await?.ok_or_else(missing)?;
            (value, version_tag(version), None)
        }
    };
    let value = request.respond_with(value);
    let tags = AppendHeaders(header.into_iter().chain([(ETAG, tag.clone())]));
    if is_cached(&headers, &tag) {
        return Ok((StatusCode::NOT_MODIFIED, tags).into_response());
    }
    Ok((tags, [(CONTENT_TYPE, OCTETS)], value).into_response())
}

/// Reads a transactional key at a timestamp, or its newest value.
async fn read(api: &Api, key: Bytes, at: Option<u64>) -> Result<Option<Entry>, Problem> {
    if at.is_none() {
        return Ok(api.client.get(key).await?);
    }
    Ok(api.client.snapshot(api.timestamp(at).await?).get_versioned(key).await?)
}

/// Writes a value.
pub(crate) async fn put(
    api: Api,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let Target { kind, key, mut parameters } = Target::read(&api, &uri)?;
    let ttl = if matches!(kind, Keys::Raw) { parameters.take_number("ttl")? } else { None };
    let raw = api.client.raw().with_ttl(Duration::from_secs(ttl.unwrap_or(0)));
    let key = written(&api, key, parameters)?;
    let (_request, value) = api.receive(body, VALUE_BYTES_MAX).await?;
    let condition = Condition::of_write(&headers)?;
    let tag = match kind {
        Keys::Raw if condition == Condition::None => {
            raw.put(key, &value).await?;
            raw_tag(&value)
        }
        Keys::Raw => {
            swap(&raw, &key, &value, &condition).await?;
            raw_tag(&value)
        }
        Keys::Transactional => {
            let atomic = condition.atomic(&api.client, &key).await?;
            version_tag(write(&api, atomic.put(key, value)).await?)
        }
    };
    Ok((StatusCode::NO_CONTENT, [(ETAG, tag)]).into_response())
}

/// Deletes a key, which need not exist.
pub(crate) async fn delete(api: Api, uri: Uri, headers: HeaderMap) -> Result<StatusCode, Problem> {
    let Target { kind, key, parameters } = Target::read(&api, &uri)?;
    let key = written(&api, key, parameters)?;
    let _request = api.start()?;
    match kind {
        Keys::Raw => api.client.raw().delete(key).await?,
        Keys::Transactional => {
            let atomic = Condition::of_write(&headers)?.atomic(&api.client, &key).await?;
            write(&api, atomic.delete(key)).await?;
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the commit timestamp of a write, if its condition holds.
async fn write(api: &Api, atomic: Atomic) -> Result<Timestamp, Problem> {
    let executed = api.client.atomic(atomic).await?;
    if executed.failed.is_some() { Err(condition_failed()) } else { Ok(executed.version) }
}

/// Writes a raw key, if the condition holds.
async fn swap(raw: &Raw, key: &Bytes, value: &Bytes, condition: &Condition) -> Result<(), Problem> {
    let mut found = if *condition == Condition::Absent { None } else { raw.get(key).await? };
    for _ in 0..SWAPS_MAX {
        if !condition.holds(found.as_deref().map(raw_tag)) {
            return Err(condition_failed());
        }
        match raw.compare_and_swap(key, found, value).await? {
            Swap::Done => return Ok(()),
            Swap::Found(other) => found = other,
        }
    }
    let detail = "other clients keep changing the key; send the request again";
    Err(Problem::new(StatusCode::CONFLICT, "conflict", detail))
}
