//! Tests of all encodings: golden bytes from other implementations, and the properties in the crate documentation.

mod golden;
mod properties;

/// Returns the output of an encoder.
fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out);
    out
}
