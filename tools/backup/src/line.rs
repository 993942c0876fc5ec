//! A key and its value as a line of JSON.
//!
//! Keys and values have the form of [`codec::text`], as in the HTTP interface:
//!
//! ```text
//!   {"key":"apple","value":"red"}
//!   {"key_base64":"_w==","value":"red"}
//!   {"key":"visits","value":"7","raw":true}
//!   {"key":"session","value":"ada","raw":true,"expires_ms":1798329600000}
//! ```

use std::borrow::Cow;
use std::ops::Not;

use bytes::Bytes;
use codec::expiry;
use codec::text::{self, Text};
use serde::{Deserialize, Serialize};

use crate::data_file::Pair;

/// The fields of a line. The key and the value are each either text or base64.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Fields<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Not::not")]
    raw: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

/// Returns bytes as text or as base64. The other one is `None`.
fn forms(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<String>) {
    match text::encode(bytes) {
        Text::Plain(text) => (Some(text.into()), None),
        Text::Base64(base64) => (None, Some(base64)),
    }
}

/// Adds a line with a key and its value. A raw value is in its stored form.
pub(crate) fn write(out: &mut Vec<u8>, (key, value): &Pair, is_raw: bool) {
    let (key, key_base64) = forms(key);
    let (value, expires_ms) = if is_raw { expiry::decode(value) } else { (&value[..], None) };
    let (value, value_base64) = forms(value);
    let fields = Fields { key, key_base64, value, value_base64, raw: is_raw, expires_ms };
    serde_json::to_writer(&mut *out, &fields).expect("serializing strings into a Vec cannot fail");
    out.push(b'\n');
}

/// Why a line cannot be imported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LineError {
    #[error("it cannot be read: {0}")]
    Io(#[from] std::io::Error),
    #[error("it is longer than {mib} MiB")]
    TooLong { mib: u64 },
    // The parser sees only this line, so it always reports line 1.
    #[error("{}", .0.to_string().replace(" at line 1 column ", " at column "))]
    Json(#[from] serde_json::Error),
    #[error("it has both {0} and {0}_base64")]
    BothForms(&'static str),
    #[error("it has neither {0} nor {0}_base64")]
    Missing(&'static str),
    /// A key or a value is not base64, or the client rejects its size.
    #[error("{0}")]
    Invalid(Box<dyn std::error::Error>),
}

/// Reads a line, which is raw if it says so, or with `is_raw`. Returns the pair, and whether it is raw.
pub(crate) fn read(line: &[u8], is_raw: bool) -> Result<(Pair, bool), LineError> {
    let fields: Fields<'_> = serde_json::from_slice(line)?;
    let key = bytes("key", fields.key, fields.key_base64)?;
    let mut value = bytes("value", fields.value, fields.value_base64)?;
    let is_raw = is_raw || fields.raw;
    if is_raw {
        value = expiry::encode(&value, fields.expires_ms).map_or(value, Bytes::from);
    } else if fields.expires_ms.is_some() {
        return Err(LineError::Invalid("only raw keys expire".into()));
    }
    tinykv_client::check_pair(&key, &value).map_err(|cause| LineError::Invalid(cause.into()))?;
    Ok(((key, value), is_raw))
}

/// Returns the bytes of a field that is given as text or as base64.
fn bytes(
    name: &'static str,
    plain: Option<Cow<'_, str>>,
    base64: Option<String>,
) -> Result<Bytes, LineError> {
    match (plain, base64) {
        (Some(plain), None) => Ok(plain.into_owned().into()),
        (None, Some(base64)) => text::decode_base64(&format!("{name}_base64"), base64)
            .map(Bytes::from)
            .map_err(|error| LineError::Invalid(error.into())),
        (Some(_), Some(_)) => Err(LineError::BothForms(name)),
        (None, None) => Err(LineError::Missing(name)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(key: &[u8], value: &[u8]) -> String {
        let mut line = Vec::new();
        write(&mut line, &(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)), false);
        String::from_utf8(line).unwrap()
    }

    #[test]
    fn text_is_readable_and_other_bytes_are_base64() {
        assert_eq!(written(b"apple", b"red"), "{\"key\":\"apple\",\"value\":\"red\"}\n");
        assert_eq!(written(b"a\n\"", b""), "{\"key\":\"a\\n\\\"\",\"value\":\"\"}\n");
        assert_eq!(
            written(b"\xff", b"\xfe"),
            "{\"key_base64\":\"_w==\",\"value_base64\":\"_g==\"}\n"
        );
    }

    #[test]
    fn malformed_lines_are_explained() {
        let cases = [
            ("apple", "expected value at column 1"),
            ("{\"key\":\"a\"", "EOF while parsing"),
            ("{\"key\":\"a\",\"value\":7}", "expected a string at column 20"),
            ("{\"key\":\"a\",\"values\":\"\"}", "unknown field `values`"),
            ("{\"key\":\"a\"}", "neither value nor value_base64"),
            ("{\"key\":\"a\",\"value\":\"\",\"expires_ms\":1}", "only raw keys expire"),
            ("{\"value\":\"a\"}", "neither key nor key_base64"),
            ("{\"key\":\"\",\"value\":\"a\"}", "the key is empty"),
            ("{\"key\":\"a\",\"key_base64\":\"YQ\",\"value\":\"\"}", "both key and key_base64"),
            ("{\"key\":\"a\",\"value_base64\":\"+\"}", "value_base64 is not URL-safe"),
        ];
        for (line, reason) in cases {
            let error = read(line.as_bytes(), false).unwrap_err().to_string();
            assert!(error.contains(reason), "{line}: {error}");
        }
        let error = read(written(&[b'k'; 9000], b"").as_bytes(), false).unwrap_err().to_string();
        assert!(error.contains("the key has 9000 bytes"), "{error}");
    }

    proptest! {
        #[test]
        fn every_pair_is_read_as_it_was_written(
            key in prop::collection::vec(any::<u8>(), 1..8),
            value in prop::collection::vec(any::<u8>(), 0..8),
        ) {
            let line = written(&key, &value);
            prop_assert_eq!(line.matches('\n').count(), 1);
            prop_assert_eq!(read(line.as_bytes(), false).unwrap(), ((key.into(), value.into()), false));
        }
    }
}
