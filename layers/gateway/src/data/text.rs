//! Keys and values as text.
//!
//! They have the form of [`codec::text`], in the parameters of a query and in the members of JSON objects:
//!
//! ```text
//!   ?prefix=fruit/           {"key": "apple", "value": "red"}
//!   ?prefix_base64=_w==      {"key_base64": "_w==", "value": "red"}
//! ```

use axum::body::Bytes;
use codec::text::{Text, decode_base64, encode, encode_base64};
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};
use tinykv_client::Entry;

use super::to_json;
use crate::problem::Problem;

/// Reads URL-safe base64. `name` is the field or parameter, for the error.
pub(crate) fn decode(name: &str, text: impl AsRef<[u8]>) -> Result<Bytes, Problem> {
    decode_base64(name, text).map(Bytes::from).map_err(|error| Problem::invalid(error.to_string()))
}

/// Replaces each `%` and two hexadecimal digits by the byte that they stand for.
pub(crate) fn percent_decode(text: &str) -> Result<Vec<u8>, Problem> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        rest = tail;
        if first != b'%' {
            bytes.push(first);
            continue;
        }
        let digit = |place: usize| char::from(*rest.get(place)?).to_digit(16);
        let (Some(high), Some(low)) = (digit(0), digit(1)) else {
            let detail = "a % in a URL needs two hexadecimal digits after it; write %25 for a %";
            return Err(Problem::invalid(detail));
        };
        bytes.push(u8::try_from(high << 4 | low).expect("two digits are a byte"));
        rest = &rest[2..];
    }
    Ok(bytes)
}

/// The parameters of a query. Handlers remove those that they know; any left over is an error.
#[derive(Debug)]
pub(crate) struct Parameters(Vec<(String, Vec<u8>)>);

impl Parameters {
    /// Reads a query, in which `+` stands for a space.
    pub(crate) fn read(query: Option<&str>) -> Result<Self, Problem> {
        let parameter = |(name, value): (&str, &str)| {
            Ok((name.to_owned(), percent_decode(&value.replace('+', " "))?))
        };
        Self::split(query).map(parameter).collect::<Result<_, _>>().map(Parameters)
    }

    /// Returns the names and the encoded values of a query.
    pub(crate) fn split(query: Option<&str>) -> impl Iterator<Item = (&str, &str)> {
        let parts = query.unwrap_or_default().split('&').filter(|part| !part.is_empty());
        parts.map(|part| part.split_once('=').unwrap_or((part, "")))
    }

    /// Takes a parameter that has no base64 form.
    pub(crate) fn take_text(&mut self, name: &str) -> Option<Vec<u8>> {
        let place = self.0.iter().position(|(other, _)| other == name)?;
        Some(self.0.swap_remove(place).1)
    }

    /// Takes a key, as text or as base64.
    pub(crate) fn take_key(&mut self, name: &str) -> Result<Option<Bytes>, Problem> {
        if let Some(text) = self.take_text(name) {
            return Ok(Some(text.into()));
        }
        let name = format!("{name}_base64");
        self.take_text(&name).map(|text| decode(&name, text)).transpose()
    }

    /// Takes a number.
    pub(crate) fn take_number(&mut self, name: &str) -> Result<Option<u64>, Problem> {
        let number = |text: Vec<u8>| {
            let number = str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
            number.ok_or_else(|| Problem::invalid(format!("{name} must be a number")))
        };
        self.take_text(name).map(number).transpose()
    }

    /// Takes a parameter that is `true` or `false`. The default is false.
    pub(crate) fn take_flag(&mut self, name: &str) -> Result<bool, Problem> {
        match self.take_text(name).as_deref() {
            None | Some(b"false") => Ok(false),
            Some(b"true") => Ok(true),
            Some(_) => Err(Problem::invalid(format!("{name} must be true or false"))),
        }
    }

    /// Checks that no parameter remains.
    pub(crate) fn finish(self) -> Result<(), Problem> {
        match self.0.first() {
            None => Ok(()),
            Some((name, _)) => Err(Problem::invalid(format!(
                "the parameter {name:?} is unknown here, repeated, or excluded by another one; see \
                 /v1/openapi.json"
            ))),
        }
    }
}

/// Writes a member of a JSON object, as text or as base64.
fn write_member<M: serde::ser::SerializeMap>(
    map: &mut M,
    [text, base64]: [&'static str; 2],
    bytes: &[u8],
) -> Result<(), M::Error> {
    match encode(bytes) {
        Text::Plain(value) => map.serialize_entry(text, value),
        Text::Base64(value) => map.serialize_entry(base64, &value),
    }
}

/// A key and its value as a JSON object. A key without a value is `{"key": "apple", "exists": false}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    pub(crate) key: Bytes,
    pub(crate) value: Option<Bytes>,
}

impl Pair {
    /// Returns the JSON object in pieces, each with at most `max` bytes of the value.
    pub(crate) fn into_pieces(self, max: usize) -> impl Iterator<Item = Vec<u8>> {
        let Pair { key, mut value } = self;
        let long_value = value.take_if(|value| value.len() > max);
        let mut rest = long_value.unwrap_or_default();
        let is_text = str::from_utf8(&rest).is_ok();
        let head = if rest.is_empty() {
            to_json(&Pair { key, value })
        } else {
            let key = match encode(&key) {
                Text::Plain(key) => format!(r#""key":{}"#, serde_json::Value::from(key)),
                Text::Base64(key) => format!(r#""key_base64":"{key}""#),
            };
            format!(r#"{{{key},"value{}":""#, if is_text { "" } else { "_base64" }).into_bytes()
        };
        let next_piece = move || {
            // Base64 needs groups of three bytes, and text whole characters.
            let is_boundary =
                |&end: &usize| !is_text || rest.get(end).is_none_or(|byte| byte >> 6 != 0b10);
            let end = (1..=rest.len().min(max / 3 * 3)).rfind(is_boundary)?;
            let bytes = rest.split_to(end);
            let mut piece = if is_text {
                let quoted = to_json(&str::from_utf8(&bytes).expect("it has whole characters"));
                quoted[1..quoted.len() - 1].to_vec()
            } else {
                encode_base64(&bytes).into_bytes()
            };
            if rest.is_empty() {
                piece.extend(br#""}"#);
            }
            Some(piece)
        };
        std::iter::once(head).chain(std::iter::from_fn(next_piece))
    }
}

impl Serialize for Pair {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(2))?;
        write_member(&mut map, ["key", "key_base64"], &self.key)?;
        match &self.value {
            Some(value) => write_member(&mut map, ["value", "value_base64"], value)?,
            None => map.serialize_entry("exists", &false)?,
        }
        map.end()
    }
}

/// A key that exists as a JSON object, with its version if it has one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) entry: Entry,
    pub(crate) is_key_only: bool,
}

impl From<Entry> for Listed {
    fn from(entry: Entry) -> Self {
        Listed { entry, is_key_only: false }
    }
}

impl Serialize for Listed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Entry { key, value, version } = &self.entry;
        let mut map = serializer.serialize_map(None)?;
        write_member(&mut map, ["key", "key_base64"], key)?;
        if !self.is_key_only {
            write_member(&mut map, ["value", "value_base64"], value)?;
        }
        if !version.is_zero() {
            map.serialize_entry("version", &version.to_string())?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encoding_carries_all_bytes() {
        assert_eq!(percent_decode("a+b%2F%ff%00/").unwrap(), b"a+b/\xff\0/");
        for text in ["%", "%4", "%4g", "%+1"] {
            assert!(percent_decode(text).unwrap_err().detail.contains("%25"), "{text}");
        }
    }

    #[test]
    fn parameters_have_two_forms_and_no_unknown_names() {
        let query = Some("start=a+b%2B&end_base64=_w&limit=7");
        let mut parameters = Parameters::read(query).unwrap();
        assert_eq!(parameters.take_key("start").unwrap().unwrap(), "a b+");
        assert_eq!(parameters.take_key("end").unwrap().unwrap(), &b"\xff"[..]);
        assert_eq!(parameters.take_key("prefix"), Ok(None));
        assert!(parameters.take_key("limit").unwrap().is_some());
        assert_eq!(parameters.finish(), Ok(()));
        let unknown = Parameters::read(Some("pre=a")).unwrap().finish().unwrap_err();
        assert!(unknown.detail.contains("\"pre\""), "{}", unknown.detail);
        let mut parameters = Parameters::read(Some("key_base64=*&limit=x")).unwrap();
        assert!(parameters.take_key("key").unwrap_err().detail.starts_with("key_base64 is not"));
        assert!(parameters.take_number("limit").is_err());
    }

    #[test]
    fn the_pieces_of_a_pair_are_its_json() {
        let text = Bytes::from("a\"\n\u{e4}\u{20ac}\u{1f34e}".repeat(9));
        let all = [Bytes::new(), [&text[..], b"\xff"].concat().into(), text];
        for key in &all {
            for value in all.iter().cloned().map(Some).chain([None]) {
                let pair = Pair { key: key.clone(), value };
                for max in 6..120 {
                    assert_eq!(
                        pair.clone().into_pieces(max).flatten().collect::<Vec<_>>(),
                        to_json(&pair)
                    );
                }
            }
        }
    }

    #[test]
    fn pairs_are_text_where_possible() {
        let json = |key: &'static [u8], value: Option<&'static [u8]>| {
            let value = value.map(Bytes::from_static);
            serde_json::to_string(&Pair { key: Bytes::from_static(key), value }).unwrap()
        };
        assert_eq!(json(b"a\"", Some(b"")), r#"{"key":"a\"","value":""}"#);
        assert_eq!(json(b"\xff", Some(b"\xfe")), r#"{"key_base64":"_w==","value_base64":"_g=="}"#);
        assert_eq!(json(b"a", None), r#"{"key":"a","exists":false}"#);
    }
}
