//! `POST /v1/txn`: checks conditions, and writes several keys atomically if all of them hold.
//!
//! ```text
//!   {
//!     "if":     [{"key": "apple", "value": "red"}, {"key": "pear", "exists": false}],
//!     "put":    [{"key": "pear", "value": "green"}],
//!     "delete": [{"key": "apple"}]
//!   }
//! ```
//!
//! The transaction also locks the keys of its conditions. So the conditions still hold at the moment of the commit,
//! also for keys that the transaction does not write.

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;

use axum::body::{Body, Bytes};
use axum::response::Response;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use tinykv_client::Transaction;
use utoipa::ToSchema;

use super::text::{Pair, decode};
use super::{Api, json, written_json};
use crate::problem::Problem;

/// Maximum size of a request. The largest value fits as base64.
const BODY_BYTES_MAX: usize = 16 << 20;

/// Maximum number of conditions and writes together.
const ENTRIES_MAX: usize = 1000;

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
    /// Conditions: a key with its value, or with `exists`.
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
}

/// The expected state of a condition's key.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Expected {
    Value(Bytes),
    Exists(bool),
}

impl Expected {
    fn holds(&self, value: Option<&Bytes>) -> bool {
        match self {
            Expected::Value(expected) => value == Some(expected),
            Expected::Exists(expected) => value.is_some() == *expected,
        }
    }
}

/// A validated request.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    conditions: Vec<(Bytes, Expected)>,
    /// `None` deletes the key.
    writes: Vec<(Bytes, Option<Bytes>)>,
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

impl Entry {
    /// Returns the key, the value, and the member `exists`.
    fn read(self) -> Result<(Bytes, Option<Bytes>, Option<bool>), Problem> {
        let key = bytes("key", self.key, self.key_base64)?;
        let key = key.ok_or_else(|| Problem::invalid("each entry needs a key or key_base64"))?;
        Ok((key, bytes("value", self.value, self.value_base64)?, self.exists))
    }
}

impl Plan {
    fn read(body: &[u8]) -> Result<Self, Problem> {
        let Object(text) = serde_json::from_slice::<Object<Text>>(body)
            .map_err(|error| Problem::invalid(format!("the body is not a transaction: {error}")))?;
        let Text { r#if: Entries(conditions), put: Entries(puts), delete: Entries(deletes) } = text;
        if conditions.len() + puts.len() + deletes.len() > ENTRIES_MAX {
            return Err(Problem::invalid(too_many()));
        }
        let condition = |entry: Entry| match entry.read()? {
            (key, Some(value), None) => Ok((key, Expected::Value(value))),
            (key, None, Some(exists)) => Ok((key, Expected::Exists(exists))),
            (_, Some(_), Some(_)) | (_, None, None) => {
                Err(Problem::invalid("a condition has a key, and either a value or exists"))
            }
        };
        let put = |entry: Entry| match entry.read()? {
            (key, Some(value), None) => Ok((key, Some(value))),
            (_, _, _) => Err(Problem::invalid("a put has a key and a value")),
        };
        let delete = |entry: Entry| match entry.read()? {
            (key, None, None) => Ok((key, None)),
            (_, _, _) => Err(Problem::invalid("a delete has only a key")),
        };
        let conditions = conditions.into_iter().map(condition).collect::<Result<_, _>>()?;
        let writes = puts.into_iter().map(put).chain(deletes.into_iter().map(delete));
        let writes: Vec<_> = writes.collect::<Result<_, _>>()?;
        let keys: BTreeSet<&Bytes> = writes.iter().map(|(key, _)| key).collect();
        if keys.len() < writes.len() {
            return Err(Problem::invalid("a transaction writes each key only once"));
        }
        Ok(Plan { conditions, writes })
    }

    /// Writes everything, or returns the first key whose condition does not hold.
    async fn run(&self, txn: &mut Transaction) -> tinykv_client::Result<Option<Pair>> {
        for (key, expected) in &self.conditions {
            let value = txn.get(key).await?;
            if !expected.holds(value.as_ref()) {
                return Ok(Some(Pair { key: key.clone(), value }));
            }
        }
        if self.writes.is_empty() {
            // All reads are of the same snapshot, so there is nothing to lock.
            return Ok(None);
        }
        for (key, _) in &self.conditions {
            txn.lock(key)?;
        }
        for (key, value) in &self.writes {
            match value {
                Some(value) => txn.put(key, value)?,
                None => txn.delete(key)?,
            }
        }
        Ok(None)
    }
}

/// The result of the conditions.
#[derive(Serialize, ToSchema)]
pub(super) struct Done {
    /// Whether all conditions held. The transaction writes only if they did.
    held: bool,
    /// The actual state of the key of the first failed condition, in the form of a condition.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Entry>, nullable = false)]
    found: Option<Pair>,
}

/// Runs a transaction.
pub(crate) async fn post(api: Api, body: Body) -> Result<Response, Problem> {
    let (request, body) = api.receive(body, BODY_BYTES_MAX).await?;
    let plan = Plan::read(&body)?;
    let found = api.client.transact(async |txn: &mut Transaction| plan.run(txn).await).await?;
    match found {
        None => Ok(written_json(&Done { held: true, found: None })),
        Some(_) => json(request, &Done { held: false, found }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_read_in_both_forms() {
        let plan = Plan::read(
            br#"{"if": [{"key": "a", "value": "1"}, {"key_base64": "_w", "exists": false}],
                 "put": [{"key": "b", "value_base64": "_g=="}], "delete": [{"key": "a"}]}"#,
        );
        let expected = Plan {
            conditions: vec![
                ("a".into(), Expected::Value("1".into())),
                (Bytes::from_static(b"\xff"), Expected::Exists(false)),
            ],
            writes: vec![("b".into(), Some(Bytes::from_static(b"\xfe"))), ("a".into(), None)],
        };
        assert_eq!(plan, Ok(expected));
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
            (r#"{"if": [{"key": "a"}]}"#, "either a value or exists"),
            (r#"{"if": [{"key": "a", "value": "1", "exists": true}]}"#, "either a value or exists"),
            (r#"{"put": [{"key": "a", "value": ""}], "delete": [{"key": "a"}]}"#, "only once"),
        ];
        for (body, reason) in cases {
            let problem = Plan::read(body.as_bytes()).unwrap_err();
            assert!(problem.detail.contains(reason), "{body}: {}", problem.detail);
        }
        let many = format!(r#"{{"delete": [{}]}}"#, vec![r#"{"key": "a"}"#; 1001].join(","));
        assert!(Plan::read(many.as_bytes()).unwrap_err().detail.contains("at most 1000"));
    }
}
