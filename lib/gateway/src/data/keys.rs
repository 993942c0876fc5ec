//! Reads, writes and deletes a single key.
//!
//! The key is the rest of the path, or the parameter `key`. A transactional write is a transaction that also checks the
//! condition of the request, so no other write comes between the check and the write. A raw write with a
//! condition is a compare-and-swap.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_TYPE, ETAG, HeaderMap, HeaderName};
use axum::http::{StatusCode, Uri};
use axum::response::{AppendHeaders, IntoResponse, Response};
use tinykv_client::{Raw, Swap};

use super::Api;
use super::condition::{Condition, condition_failed, etag, is_cached};
use super::list::{self, Source};
use super::text::{Parameters, percent_decode};
use crate::problem::Problem;

/// The largest value that stores accept.
pub(crate) const VALUE_BYTES_MAX: usize = 6 << 20;

/// Maximum number of compare-and-swap attempts while the value keeps changing but still meets the condition.
const SWAPS_MAX: usize = 16;

/// The media type of values.
pub(crate) const OCTETS: &str = "application/octet-stream";

/// The header with the timestamp at which a key was read.
const AT: HeaderName = HeaderName::from_static("tinykv-at");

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
    fn read(uri: &Uri) -> Result<Self, Problem> {
        let (kind, rest) = match uri.path().strip_prefix("/v1/raw") {
            Some(rest) => (Keys::Raw, rest),
            None => (Keys::Transactional, &uri.path()["/v1/keys".len()..]),
        };
        let mut parameters = Parameters::read(uri.query())?;
        let key = key(rest, &mut parameters)?;
        Ok(Target { kind, key, parameters })
    }
}

/// Returns the key of a request: the rest of its path, or its parameter.
pub(crate) fn key(rest: &str, parameters: &mut Parameters) -> Result<Option<Bytes>, Problem> {
    match rest.strip_prefix('/') {
        Some(rest) => Ok(Some(percent_decode(rest)?.into())),
        None => parameters.take_key("key"),
    }
}

/// Returns the key of a write, which has no further parameters.
pub(crate) fn written(key: Option<Bytes>, parameters: Parameters) -> Result<Bytes, Problem> {
    parameters.finish()?;
    key.ok_or_else(|| {
        Problem::invalid("name the key in the path, or in the parameter key or key_base64")
    })
}

/// Returns the error for a key that does not exist.
pub(crate) fn missing() -> Problem {
    let detail = "the key does not exist; PUT a value to create it";
    Problem::new(StatusCode::NOT_FOUND, "not-found", detail)
}

/// Returns the value of a key. Without a key, returns a list.
pub(crate) async fn get(api: Api, uri: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let Target { kind, key, mut parameters } = Target::read(&uri)?;
    let request = api.start()?;
    let Some(key) = key else {
        let source = match kind {
            Keys::Raw => Source::Raw(api.client.raw()),
            Keys::Transactional => Source::Snapshot(&api.client),
        };
        return list::get(&api, request, source, parameters).await;
    };
    let (value, header) = match kind {
        Keys::Raw => {
            parameters.finish()?;
            let (value, ttl) = api.client.raw().get_with_ttl(key).await?.unzip();
            (value, ttl.flatten().map(|ttl| (TTL, ttl.as_secs().to_string())))
        }
        Keys::Transactional => {
            let at = parameters.take_number("at")?;
            parameters.finish()?;
            let at = api.timestamp(at).await?;
            (api.client.snapshot(at).get(key).await?, Some((AT, at.to_string())))
        }
    };
    let value = request.charge(value.ok_or_else(missing)?)?;
    let tag = etag(&value);
    let tags = AppendHeaders(header.into_iter().chain([(ETAG, tag.clone())]));
    if is_cached(&headers, &tag) {
        return Ok((StatusCode::NOT_MODIFIED, tags).into_response());
    }
    Ok((tags, [(CONTENT_TYPE, OCTETS)], value).into_response())
}

/// Writes a value.
pub(crate) async fn put(
    api: Api,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let Target { kind, key, mut parameters } = Target::read(&uri)?;
    let ttl = if matches!(kind, Keys::Raw) { parameters.take_number("ttl")? } else { None };
    let raw = api.client.raw().with_ttl(Duration::from_secs(ttl.unwrap_or(0)));
    let key = written(key, parameters)?;
    let (_request, value) = api.receive(body, VALUE_BYTES_MAX).await?;
    let condition = Condition::of_write(&headers)?;
    match kind {
        Keys::Raw if condition == Condition::None => raw.put(key, &value).await?,
        Keys::Raw => swap(&raw, &key, &value, &condition).await?,
        Keys::Transactional => write(&api, &key, Some(&value), &condition).await?,
    }
    Ok((StatusCode::NO_CONTENT, [(ETAG, etag(&value))]).into_response())
}

/// Deletes a key, which need not exist.
pub(crate) async fn delete(api: Api, uri: Uri, headers: HeaderMap) -> Result<StatusCode, Problem> {
    let Target { kind, key, parameters } = Target::read(&uri)?;
    let key = written(key, parameters)?;
    let _request = api.start()?;
    match kind {
        Keys::Raw => api.client.raw().delete(key).await?,
        Keys::Transactional => {
            write(&api, &key, None, &Condition::of_write(&headers)?).await?;
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Writes or deletes a transactional key, if the condition holds.
async fn write(
    api: &Api,
    key: &Bytes,
    value: Option<&Bytes>,
    condition: &Condition,
) -> Result<(), Problem> {
    let transaction = async |txn: &mut tinykv_client::Transaction| -> Result<(), Problem> {
        if !condition.check(txn, key).await? {
            return Err(condition_failed());
        }
        match value {
            Some(value) => txn.put(key, value)?,
            None => txn.delete(key)?,
        }
        Ok(())
    };
    api.client.transact(transaction).await
}

/// Writes a raw key, if the condition holds.
async fn swap(raw: &Raw, key: &Bytes, value: &Bytes, condition: &Condition) -> Result<(), Problem> {
    let mut found = if *condition == Condition::Absent { None } else { raw.get(key).await? };
    for _ in 0..SWAPS_MAX {
        if !condition.holds(found.as_deref()) {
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
