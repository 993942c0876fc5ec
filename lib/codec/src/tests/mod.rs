//! Tests of all encodings: the encodings of other programs, and the properties in the head of the
//! crate.

mod golden;
mod properties;

/// Returns the output of an encoder.
fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out);
    out
}
