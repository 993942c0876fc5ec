//! `If-Match` and `If-None-Match`: a condition on a single key.

use std::hash::{DefaultHasher, Hasher as _};

use axum::body::Bytes;
use axum::http::StatusCode;
use axum::http::header::{HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH};
use tinykv_client::{Atomic, Client, Timestamp, Transaction};

use crate::problem::Problem;

/// Returns the entity tag of a transactional key.
pub(crate) fn version_tag(version: Timestamp) -> String {
    format!("\"{version}\"")
}

/// Returns the version in an entity tag.
fn version_in(tag: &str) -> Option<Timestamp> {
    let version = Timestamp::non_zero(tag.trim_matches('"').parse().ok()?)?;
    (version_tag(version) == tag).then_some(version)
}

/// Returns the entity tag of a raw value, which has no version. It depends only on the value and on the version of the standard library, so
/// gateways of the same version return the same tags, even after a restart.
///
/// The hash need not be collision-resistant: a client that could craft a collision can also write without a
/// condition.
pub(crate) fn raw_tag(value: &[u8]) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(value);
    format!("\"{:x}-{:016x}\"", value.len(), hasher.finish())
}

/// Returns the error of a write whose condition does not hold.
pub(super) fn condition_failed() -> Problem {
    let detail = "the condition of If-Match or If-None-Match does not hold; read the key again";
    Problem::new(StatusCode::PRECONDITION_FAILED, "condition-failed", detail)
}

/// A precondition on the current value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// No condition.
    None,
    /// The key does not exist.
    Absent,
    /// The key exists.
    Exists,
    /// The value has one of these tags.
    HasTag(Vec<String>),
}

impl Condition {
    /// Fails unless the condition holds in a transaction. Its own writes have no tag.
    pub(super) async fn require(&self, txn: &Transaction, key: &Bytes) -> Result<(), Problem> {
        if *self == Condition::None {
            return Ok(());
        }
        let version = txn.version_of(key).await?;
        let tag = |it: Timestamp| if it.is_zero() { String::new() } else { version_tag(it) };
        if self.holds(version.map(tag)) {
            return Ok(());
        }
        Err(condition_failed())
    }

    /// Returns an atomic operation with this condition.
    pub(super) async fn atomic(&self, client: &Client, key: &Bytes) -> Result<Atomic, Problem> {
        let atomic = Atomic::new();
        let versions: Vec<Timestamp> = match self {
            Condition::None => return Ok(atomic),
            Condition::Absent => return Ok(atomic.if_missing(key)),
            Condition::Exists => return Ok(atomic.if_exists(key)),
            Condition::HasTag(tags) => tags.iter().filter_map(|tag| version_in(tag)).collect(),
        };
        let version = match versions[..] {
            [] => None,
            [version] => Some(version),
            // A key never returns to a version, so only the current one can match.
            _ => {
                let current = client.snapshot(client.timestamp().await?).version_of(key).await?;
                current.filter(|it| versions.contains(it))
            }
        };
        Ok(atomic.if_version(key, version.ok_or_else(condition_failed)?))
    }

    /// Reads the condition of a write.
    pub(crate) fn of_write(headers: &HeaderMap) -> Result<Self, Problem> {
        match (tags(headers, &IF_MATCH), tags(headers, &IF_NONE_MATCH)) {
            (None, None) => Ok(Condition::None),
            (None, Some(tags)) if tags == ["*"] => Ok(Condition::Absent),
            (Some(tags), None) if tags == ["*"] => Ok(Condition::Exists),
            (Some(tags), None) if tags.iter().all(|tag| tag.ends_with('"')) => {
                Ok(Condition::HasTag(tags))
            }
            (Some(_), None) => {
                Err(Problem::invalid("a tag in If-Match has double quotes, as in the header ETag"))
            }
            (_, Some(_)) => Err(Problem::invalid(
                "a write has either If-Match, or If-None-Match: *; use POST /v1/txn for other \
                 conditions",
            )),
        }
    }

    /// Returns whether the condition holds for a key with this tag, or for a missing one.
    pub(crate) fn holds(&self, tag: Option<String>) -> bool {
        match (self, tag) {
            (Condition::None, _) | (Condition::Absent, None) | (Condition::Exists, Some(_)) => true,
            (Condition::HasTag(tags), Some(tag)) => tags.contains(&tag),
            (Condition::Absent, Some(_)) | (Condition::Exists | Condition::HasTag(_), None) => {
                false
            }
        }
    }
}

/// Returns whether the client has cached the value with this tag (`If-None-Match`).
pub(crate) fn is_cached(headers: &HeaderMap, tag: &str) -> bool {
    let known = tags(headers, &IF_NONE_MATCH).unwrap_or_default();
    known.iter().any(|known| known == "*" || known.trim_start_matches("W/") == tag)
}

/// Returns the tags of a header. The tags of this gateway contain no commas.
fn tags(headers: &HeaderMap, name: &HeaderName) -> Option<Vec<String>> {
    let mut lines = headers.get_all(name).iter().peekable();
    lines.peek()?;
    let lines = lines.map(|line| String::from_utf8_lossy(line.as_bytes()).into_owned());
    let tags = lines.collect::<Vec<_>>().join(",");
    Some(tags.split(',').map(|tag| tag.trim().to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(HeaderName, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(name, value.parse().unwrap());
        }
        headers
    }

    #[test]
    fn each_header_has_its_condition() {
        let red = raw_tag(b"red");
        let blue = raw_tag(b"blue");
        let either = format!("{red}, {blue}").leak();
        let cases = [
            (vec![], [true, true, true]),
            (vec![(IF_NONE_MATCH, "*")], [true, false, false]),
            (vec![(IF_MATCH, "*")], [false, true, true]),
            (vec![(IF_MATCH, "\"x\""), (IF_MATCH, either)], [false, true, false]),
        ];
        for (lines, expected) in cases {
            let condition = Condition::of_write(&headers(&lines)).unwrap();
            for (value, expected) in [None, Some(&b"red"[..]), Some(b"green")].iter().zip(expected)
            {
                assert_eq!(
                    condition.holds(value.map(raw_tag)),
                    expected,
                    "{condition:?} {value:?}"
                );
            }
        }
        for lines in [vec![(IF_NONE_MATCH, "\"x\"")], vec![(IF_MATCH, "*"), (IF_NONE_MATCH, "*")]] {
            assert!(Condition::of_write(&headers(&lines)).is_err(), "{lines:?}");
        }
        assert!(Condition::of_write(&headers(&[(IF_MATCH, "12")])).is_err());
        assert!(is_cached(&headers(&[(IF_NONE_MATCH, either)]), &red));
        assert!(!is_cached(&headers(&[(IF_MATCH, either)]), &red));
    }
}
