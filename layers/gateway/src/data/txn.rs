//! `POST /v1/txn`: checks conditions, and writes several keys atomically if all of them hold.
//!
//! ```text
//!   {
//!     "if":     [{"key": "apple", "value": "red"}, {"key": "pear", "exists": false}],
//!     "put":    [{"key": "pear", "value": "green"}],
//!     "add":    [{"key": "pears", "by": 1}],
//!     "delete": [{"key": "apple"}]
//!   }
//! ```
//!
//! It is one atomic operation of the client, so the conditions hold at the moment of the commit.

use std::fmt;
use std::marker::PhantomData;

use axum::body::{Body, Bytes};
use axum::response::Response;
use etcd_layer::Access;
use proto::atomic::ENTRIES_MAX;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use tinykv_client::{Atomic, Executed, Timestamp};
use utoipa::ToSchema;

use super::caller::Caller;
use super::text::{Listed, Pair, decode};
use super::{Api, json, written_json};
use crate::problem::Problem;

/// Maximum size of a request. The largest value fits as base64.
const BODY_BYTES_MAX: usize = 16 << 20;

/// A JSON object. A derived `Deserialize` alone would also read the members from a list, in their order.
struct Object<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor(PhantomData))
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = Object<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'de>>(self, members: M) -> Result<Object<T>, M::Error> {
        T::deserialize(MapAccessDeserializer::new(members)).map(Object)
    }
}

/// Reads a member that may be missing, but not `null`.
fn given<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// Conditions and writes.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Text {
    /// Conditions: a key with its value, its version, or `exists`.
    #[serde(default)]
    #[schema(value_type = Vec<Entry>)]
    r#if: Entries,
    /// Keys and their new values.
    #[serde(default)]
    #[schema(value_type = Vec<Entry>)]
    put: Entries,
    /// Keys to delete.
    #[serde(default)]
    #[schema(value_type = Vec<Entry>)]
    delete: Entries,
    /// Keys with decimal numbers, each with the amount `by`.
    #[serde(default)]
    #[schema(value_type = Vec<Entry>)]
    add: Entries,
}

/// A list whose parsing stops at [`ENTRIES_MAX`]: an empty entry takes 3 bytes in a body, but a hundred bytes of
/// memory.
#[derive(Debug, Default)]
struct Entries(Vec<Entry>);

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Entries::default())
    }
}

impl<'de> Visitor<'de> for Entries {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<S: SeqAccess<'de>>(mut self, mut list: S) -> Result<Self, S::Error> {
        while let Some(Object(entry)) = list.next_element()? {
            if self.0.len() == ENTRIES_MAX {
                return Err(de::Error::custom(too_many()));
            }
            self.0.push(entry);
        }
        Ok(self)
    }
}

fn too_many() -> String {
    format!("a transaction has at most {ENTRIES_MAX} conditions and writes")
}

/// A key, and in most places a value.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Entry {
    #[serde(default, deserialize_with = "given")]
    #[schema(nullable = false)]
    key: Option<String>,
    #[serde(default, deserialize_with = "given")]
    #[schema(nullable = false)]
    key_base64: Option<String>,
    #[serde(default, deserialize_with = "given")]
    #[schema(nullable = false)]
    value: Option<String>,
    #[serde(default, deserialize_with = "given")]
    #[schema(nullable = false)]
    value_base64: Option<String>,
    #[serde(default, deserialize_with = "given")]
    #[schema(nullable = false)]
    exists: Option<bool>,
    /// The commit timestamp of the value.
    #[serde(default, deserialize_with = "given")]
    #[schema(nullable = false)]
    version: Option<String>,
    #[serde(default, deserialize_with = "given")]
    #[schema(nullable = false)]
    by: Option<i64>,
}

/// Returns the bytes of a field that is given as text or as base64, or `None` if it is missing.
fn bytes(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, Problem> {
    match (text, base64) {
        (Some(_), Some(_)) => {
            Err(Problem::invalid(format!("an entry has either {name} or {name}_base64, not both")))
        }
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(base64)) => decode(&format!("{name}_base64"), base64).map(Some),
        (None, None) => Ok(None),
    }
}

/// The members of an entry beside its key.
#[derive(Default, PartialEq)]
struct Members {
    value: Option<Bytes>,
    exists: Option<bool>,
    version: Option<Timestamp>,
    by: Option<i64>,
}

impl Entry {
    fn read(self) -> Result<(Bytes, Members), Problem> {
        let key = bytes("key", self.key, self.key_base64)?;
        let key = key.ok_or_else(|| Problem::invalid("each entry needs a key or key_base64"))?;
        let value = bytes("value", self.value, self.value_base64)?;
        let version = self.version.map(|text| text.parse().map(Timestamp::new)).transpose();
        let version = version.map_err(|_| Problem::invalid("a version is a number in a string"))?;
        Ok((key, Members { value, exists: self.exists, version, by: self.by }))
    }
}

fn condition(atomic: Atomic, (key, members): (Bytes, Members)) -> Result<Atomic, Problem> {
    let Members { value, exists, version, by } = members;
    match (value, exists, version, by) {
        (Some(value), None, None, None) => Ok(atomic.if_value(key, value)),
        (None, Some(true), None, None) => Ok(atomic.if_exists(key)),
        (None, Some(false), None, None) => Ok(atomic.if_missing(key)),
        (None, None, Some(version), None) => Ok(atomic.if_version(key, version)),
        // An entry of a list has both.
        (Some(value), None, Some(version), None) => {
            Ok(atomic.if_version(&key, version).if_value(key, value))
        }
        _ => Err(Problem::invalid("a condition has a key, and a value, a version, or exists")),
    }
}

fn put(atomic: Atomic, (key, mut members): (Bytes, Members)) -> Result<Atomic, Problem> {
    let value = members.value.take().filter(|_| members == Members::default());
    Ok(atomic.put(key, value.ok_or_else(|| Problem::invalid("a put has a key and a value"))?))
}

fn delete(atomic: Atomic, (key, members): (Bytes, Members)) -> Result<Atomic, Problem> {
    if members != Members::default() {
        return Err(Problem::invalid("a delete has only a key"));
    }
    Ok(atomic.delete(key))
}

fn add(atomic: Atomic, (key, mut members): (Bytes, Members)) -> Result<Atomic, Problem> {
    let by = members.by.take().filter(|_| members == Members::default());
    Ok(atomic.add(key, by.ok_or_else(|| Problem::invalid("an add has a key and by"))?))
}

/// Reads a body. The client checks the rest.
fn read(caller: &Caller, body: &[u8]) -> Result<Atomic, Problem> {
    let Object(text) = serde_json::from_slice::<Object<Text>>(body)
        .map_err(|error| Problem::invalid(format!("the body is not a transaction: {error}")))?;
    let extend = |atomic, entries: Entries, access, add: fn(_, _) -> _| {
        entries.0.into_iter().try_fold(atomic, |atomic, entry| -> Result<Atomic, Problem> {
            let (key, members) = entry.read()?;
            add(atomic, (caller.key(access, key)?, members))
        })
    };
    let atomic = extend(Atomic::new(), text.r#if, Access::Read, condition)?;
    let atomic = extend(atomic, text.put, Access::Write, put)?;
    let atomic = extend(atomic, text.delete, Access::Write, delete)?;
    extend(atomic, text.add, Access::Write, add)
}

/// The result of a transaction.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct Done {
    /// Whether all conditions held. The transaction writes only if they did.
    held: bool,
    /// The actual state of the key of the first failed condition, in the form of a condition.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Entry>, nullable = false)]
    found: Option<Found>,
    /// The commit timestamp, which is the new version of the written keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    version: Option<String>,
    /// The new value of each add.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    sums: Vec<String>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Found {
    Present(Listed),
    Missing(Pair),
}

/// Runs a transaction.
pub(crate) async fn post(api: Api, body: Body) -> Result<Response, Problem> {
    let (request, body) = api.receive(body, BODY_BYTES_MAX).await?;
    let Executed { failed, version, sums, .. } =
        api.client.atomic(read(&api.caller, &body)?).await?;
    if let Some((key, entry)) = failed {
        let missing = Found::Missing(Pair { key, value: None });
        let found = entry.map_or(missing, |entry| Found::Present(entry.into()));
        return json(request, &Done { found: Some(found), ..Done::default() });
    }
    let version = (!version.is_zero()).then(|| version.to_string());
    let sums = sums.iter().map(i64::to_string).collect();
    Ok(written_json(&Done { held: true, found: None, version, sums }))
}

#[cfg(test)]
mod tests {
    use server_common::limiter::Limiter;

    use super::*;

    fn read(body: &[u8]) -> Result<Atomic, Problem> {
        super::read(&Caller::new(Limiter::new(1, 1), None), body)
    }

    #[test]
    fn a_transaction_is_read_in_both_forms() {
        let atomic = read(
            br#"{"if": [{"key": "a", "value": "1"}, {"key_base64": "_w", "exists": false}],
                 "put": [{"key": "b", "value_base64": "_g=="}], "delete": [{"key": "a"}]}"#,
        );
        let conditions = Atomic::new().if_value("a", "1").if_missing(Bytes::from_static(b"\xff"));
        assert_eq!(atomic, Ok(conditions.put("b", Bytes::from_static(b"\xfe")).delete("a")));
    }

    #[test]
    fn ambiguous_transactions_are_rejected() {
        let cases = [
            ("7", "not a transaction"),
            ("[]", "expected an object"),
            (r#"{"delete": [["a"]]}"#, "expected an object"),
            (r#"{"put": null}"#, "expected a list"),
            (r#"{"if": [{"key": "a", "value": "1", "exists": null}]}"#, "expected a boolean"),
            (r#"{"puts": []}"#, "unknown field `puts`"),
            (r#"{"put": [{"value": "1"}]}"#, "needs a key"),
            (r#"{"put": [{"key": "a"}]}"#, "a put has a key and a value"),
            (r#"{"put": [{"key": "a", "key_base64": "YQ", "value": "1"}]}"#, "not both"),
            (r#"{"delete": [{"key": "a", "value": "1"}]}"#, "a delete has only a key"),
            (r#"{"if": [{"key": "a"}]}"#, "a version, or exists"),
            (r#"{"if": [{"key": "a", "value": "1", "exists": true}]}"#, "a version, or exists"),
            (r#"{"if": [{"key": "a", "version": "x"}]}"#, "a number in a string"),
            (r#"{"add": [{"key": "a", "by": 1, "value": "1"}]}"#, "an add has a key and by"),
        ];
        for (body, reason) in cases {
            let problem = read(body.as_bytes()).unwrap_err();
            assert!(problem.detail.contains(reason), "{body}: {}", problem.detail);
        }
        let many = format!(r#"{{"delete": [{}]}}"#, vec![r#"{"key": "a"}"#; 1001].join(","));
        assert!(read(many.as_bytes()).unwrap_err().detail.contains("at most 1000"));
    }
}
