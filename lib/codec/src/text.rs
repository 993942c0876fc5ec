//! Keys and values as text, for JSON and URLs.
//!
//! Bytes that are valid UTF-8 are written as they are. All others are URL-safe base64, in a field whose name ends with
//! `_base64`:
//!
//! ```text
//!   {"key": "apple", "value": "red"}
//!   {"key_base64": "_w==", "value": "red"}
//! ```

use base64::Engine as _;
use base64::alphabet::URL_SAFE;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

/// Writes padding, because some decoders require it, and accepts both forms.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The two forms of bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Text<'a> {
    /// Valid UTF-8.
    Plain(&'a str),
    /// URL-safe base64 of other bytes.
    Base64(String),
}

/// Returns bytes in the form that they need.
pub fn encode(bytes: &[u8]) -> Text<'_> {
    str::from_utf8(bytes).map_or_else(|_| Text::Base64(encode_base64(bytes)), Text::Plain)
}

/// Returns URL-safe base64.
pub fn encode_base64(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// A field or parameter is not URL-safe base64.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} is not URL-safe base64: {reason}; use the letters A-Z a-z 0-9 - _")]
pub struct Base64Error {
    name: String,
    reason: base64::DecodeError,
}

/// Reads URL-safe base64. `name` is the field or parameter, for the error, which is a sentence for the user.
pub fn decode_base64(name: &str, text: impl AsRef<[u8]>) -> Result<Vec<u8>, Base64Error> {
    BASE64.decode(text).map_err(|reason| Base64Error { name: name.to_owned(), reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_readable_where_possible() {
        assert_eq!(encode(b"a\n"), Text::Plain("a\n"));
        assert_eq!(encode(b"\xff"), Text::Base64("_w==".to_owned()));
        for text in ["_w==", "_w"] {
            assert_eq!(decode_base64("key_base64", text), Ok(vec![0xff]));
        }
        let error = decode_base64("key_base64", "+").unwrap_err().to_string();
        assert!(error.starts_with("key_base64 is not URL-safe base64: "), "{error}");
    }
}
