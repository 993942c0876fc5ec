//! Encodings whose bytes sort in the same order as the values (memcomparable).
//!
//! # Purpose
//!
//! An engine compares keys byte by byte, and a shorter key sorts first. Everything above the engine
//! needs other orders: a table sorts its rows by a signed number, an index sorts strings followed
//! by numbers, and versions of a key start with the newest one. If the *bytes* of the encodings
//! sort like the *values*, each of these is a plain range of keys. A scan is then a seek and a
//! loop, a region is described by two keys, and no engine, client or tool needs a function for
//! comparing keys.
//!
//! A key of several parts needs a second property: no encoding may be a prefix of another encoding
//! of the same type. Otherwise a comparison could mix the next part of one key with the rest of
//! this part of another key. The order-preserving encodings below have both properties.
//!
//! | values | encoding | size | sorts | example |
//! |---|---|---|---|---|
//! | byte strings | [`bytes::encode`] | (n/8 + 1) · 9 | as bytes | `"abc"` → `6162630000000000fa` |
//! | unsigned integers | [`number::encode_u64`] | 8 | as numbers | `1` → `0000000000000001` |
//! | unsigned integers | [`number::encode_u64_desc`] | 8 | backwards | `1` → `fffffffffffffffe` |
//! | signed integers | [`number::encode_i64`] | 8 | as numbers | `-1` → `7fffffffffffffff` |
//! | floating point | [`number::encode_f64`] | 8 | as numbers | `1.5` → `bff8000000000000` |
//! | unsigned integers | [`varint::encode_uvarint`] | 1 to 10 | no | `300` → `ac02` |
//! | signed integers | [`varint::encode_varint`] | 1 to 10 | no | `-65` → `8101` |
//! | byte strings | [`varint::encode_compact`] | n + 1 to 10 | no | `"abc"` → `06616263` |
//!
//! # Usage
//!
//! An encoder appends to a `Vec<u8>`, so a caller builds a key with one call for each part. A
//! decoder reads from the start of a `&mut &[u8]` and advances it, so a caller reads a key with
//! one call for each part:
//!
//! ```
//! use codec::{bytes, number};
//!
//! // A user key and the timestamp of its version, newest first.
//! let mut key = Vec::new();
//! bytes::encode(&mut key, b"apple");
//! number::encode_u64_desc(&mut key, 42);
//!
//! let mut rest = key.as_slice();
//! assert_eq!(bytes::decode(&mut rest)?, b"apple");
//! assert_eq!(number::decode_u64_desc(&mut rest)?, 42);
//! assert!(rest.is_empty());
//! # Ok::<(), codec::Error>(())
//! ```
//!
//! A decoder never reads past the end of its input and never panics. It allocates only its result.
//! If it returns an error, it has not advanced the input. Every proper prefix of an encoding
//! returns [`Error::Truncated`]. The caller must check whether more bytes may *follow* a value.
//!
//! The encodings are those of Go TinyKV and TinySQL, because each of them reads what the other has
//! written.
//!
//! The flags that distinguish a string from a number inside a row or an index entry are not in this
//! crate. They belong to SQL, and are in the crate `coprocessor`.
//!
//! [`text`] is for people and does not sort: it writes keys and values as text or base64.

mod error;

pub mod boundary;
pub mod bytes;
pub mod expiry;
pub mod number;
pub mod text;
pub mod varint;

pub use error::{Error, Result};

#[cfg(test)]
mod tests;
