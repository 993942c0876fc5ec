//! The notation of keys and values, in arguments and in tables. JSON has that of [`codec::text`] instead, like `export`.
//!
//! Keys and values are text, as far as they are printable UTF-8. A backslash starts the exceptions:
//!
//! | written | meaning |
//! |---|---|
//! | `\\` | a backslash |
//! | `\n` `\r` `\t` | line feed, carriage return, tab |
//! | `\x0a` | the byte with this hexadecimal number |
//! | anything else | itself |
//!
//! With `--form hex`, keys and values are pairs of hexadecimal digits. Tables show an empty key as `""`, because a
//! reader would overlook an empty cell. Therefore a quotation mark is printed as `\x22`. The user can type everything
//! that is printed.
//!
//! The boundaries of regions are shown as the user's keys. Regions hold transactional keys in an encoded form. A
//! boundary in this form is decoded; any other boundary is a raw key.

use std::fmt::Write as _;

use tinykv_client::KeyRange;

use crate::error::CtlError;
use crate::output::Cell;

/// The notation of bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Form {
    /// Text, with backslash escapes for bytes that are not printable.
    #[default]
    Text,
    /// Pairs of hexadecimal digits.
    Hex,
}

impl Form {
    /// Parses what the user has typed.
    pub fn read(self, written: &str) -> Result<Vec<u8>, CtlError> {
        match self {
            Form::Text => read_text(written),
            Form::Hex => read_hex(written)
                .ok_or_else(|| invalid(written, "is not made of pairs of hexadecimal digits")),
        }
    }

    /// Formats bytes, so that the user can type the result.
    pub fn write(self, bytes: &[u8]) -> String {
        match self {
            Form::Text => write_text(bytes),
            Form::Hex => bytes.iter().fold(String::new(), |mut out, byte| {
                let _ = write!(out, "{byte:02x}");
                out
            }),
        }
    }

    /// Parses a prefix, or else the two ends of a range.
    pub(crate) fn range(
        self,
        prefix: Option<&str>,
        start: &str,
        end: &str,
    ) -> Result<KeyRange, CtlError> {
        Ok(match prefix {
            Some(prefix) => KeyRange::prefix(self.read(prefix)?),
            None => KeyRange::new(self.read(start)?, self.read(end)?),
        })
    }

    /// Returns a key or a value for the output.
    pub(crate) fn cell(self, bytes: &[u8]) -> Cell {
        Cell::Key { shown: self.write(bytes), bytes: bytes.to_vec() }
    }

    /// Returns the boundary of a region for the output.
    pub(crate) fn boundary_cell(self, boundary: &[u8]) -> Cell {
        self.cell(codec::boundary::user_key(boundary).as_deref().unwrap_or(boundary))
    }

    /// Formats the boundary of a region.
    pub fn boundary(self, boundary: &[u8]) -> String {
        self.write(codec::boundary::user_key(boundary).as_deref().unwrap_or(boundary))
    }
}

/// Returns a key in the form in which regions hold it.
pub fn region_key(key: &[u8], is_raw: bool) -> Vec<u8> {
    if is_raw || key.is_empty() {
        return key.to_vec();
    }
    codec::boundary::at(key)
}

fn invalid(written: &str, reason: &str) -> CtlError {
    CtlError::usage(format!("{written:?} {reason}"))
}

fn read_text(written: &str) -> Result<Vec<u8>, CtlError> {
    let mut bytes = Vec::with_capacity(written.len());
    let mut rest = written;
    while let Some((plain, escaped)) = rest.split_once('\\') {
        bytes.extend_from_slice(plain.as_bytes());
        let mut letters = escaped.chars();
        let byte = match letters.next() {
            Some('\\') => b'\\',
            Some('n') => b'\n',
            Some('r') => b'\r',
            Some('t') => b'\t',
            // The log writes these two with a backslash.
            Some('\'') => b'\'',
            Some('"') => b'"',
            Some('x') => {
                let digits: String = letters.by_ref().take(2).collect();
                let Some(&[byte]) = read_hex(&digits).as_deref() else {
                    return Err(invalid(
                        written,
                        "has a \\x without two hexadecimal digits after it",
                    ));
                };
                byte
            }
            Some(other) => {
                let reason = format!("has a \\{other}; a backslash is written \\\\");
                return Err(invalid(written, &reason));
            }
            None => return Err(invalid(written, "ends with a backslash; one is written \\\\")),
        };
        bytes.push(byte);
        rest = letters.as_str();
    }
    bytes.extend_from_slice(rest.as_bytes());
    Ok(bytes)
}

fn read_hex(written: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u8>> = written
        .chars()
        .map(|c| c.to_digit(16).and_then(|digit| u8::try_from(digit).ok()))
        .collect();
    let (pairs, rest) = digits.as_deref()?.as_chunks::<2>();
    rest.is_empty().then(|| pairs.iter().map(|[high, low]| high << 4 | low).collect())
}

fn write_text(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '\\' => out.push_str("\\\\"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                '"' => out.push_str("\\x22"),
                // This includes characters that control the terminal or are invisible.
                _ if letter.is_control() || is_invisible(letter) => {
                    let mut buffer = [0; 4];
                    escape(&mut out, letter.encode_utf8(&mut buffer).as_bytes());
                }
                _ => out.push(letter),
            }
        }
        escape(&mut out, chunk.invalid());
    }
    out
}

/// Returns whether a character is invisible or changes the direction of the text. Two keys that differ only in such
/// characters would look the same.
fn is_invisible(letter: char) -> bool {
    matches!(letter, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

fn escape(out: &mut String, bytes: &[u8]) {
    for byte in bytes {
        let _ = write!(out, "\\x{byte:02x}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_can_be_typed_again() {
        let cases: [(&[u8], &str, &str); 8] = [
            (b"", "", ""),
            (b"apple", "apple", "6170706c65"),
            (b"a b", "a b", "612062"),
            (b"a\\b", "a\\\\b", "615c62"),
            (b"\0\n\t\r\"", "\\x00\\n\\t\\r\\x22", "000a090d22"),
            (b"\xff\xfe", "\\xff\\xfe", "fffe"),
            ("naïve".as_bytes(), "naïve", "6e61c3af7665"),
            ("\u{202e}x".as_bytes(), "\\xe2\\x80\\xaex", "e280ae78"),
        ];
        for (bytes, text, hex) in cases {
            assert_eq!(
                (Form::Text.write(bytes), Form::Hex.write(bytes)),
                (text.into(), hex.into())
            );
            assert_eq!(Form::Text.read(text).unwrap(), bytes);
            assert_eq!(Form::Hex.read(hex).unwrap(), bytes);
        }
        for byte in 0..=u8::MAX {
            let bytes = [b'a', byte, b'b'];
            for form in [Form::Text, Form::Hex] {
                assert_eq!(form.read(&form.write(&bytes)).unwrap(), bytes, "{byte}");
            }
        }
    }

    #[test]
    fn a_key_can_be_copied_from_the_log() {
        let key: Vec<u8> = (0..=u8::MAX).collect();
        assert_eq!(Form::Text.read(&key.escape_ascii().to_string()).unwrap(), key);
    }

    #[test]
    fn invalid_notation_is_rejected() {
        for text in ["\\", "\\q", "\\x", "\\x1", "\\xg0", "\\xé"] {
            assert!(Form::Text.read(text).is_err(), "{text}");
        }
        for text in ["0", "0g", "éé", "0x00"] {
            assert!(Form::Hex.read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_boundary_is_shown_as_the_users_key() {
        let cases: [(&[u8], bool, &str); 4] =
            [(b"", false, ""), (b"m", false, "m"), (b"m", true, "m"), (b"\xff", true, "\\xff")];
        for (key, is_raw, shown) in cases {
            assert_eq!(Form::Text.boundary(&region_key(key, is_raw)), shown);
        }
    }
}
