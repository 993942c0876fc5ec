//! The encoding of keys for regions, and the limits on keys and values.

use bytes::Bytes;
use proto::region::is_before_end;

use crate::error::Cause;

/// Returns a transactional key in region key encoding (memcomparable).
pub fn encode(key: &[u8]) -> Bytes {
    codec::boundary::at(key).into()
}

/// Encodes the end of a range. An empty one stands for the end of the key space, and stays empty.
pub fn encode_end(end: &[u8]) -> Bytes {
    if end.is_empty() { Bytes::new() } else { encode(end) }
}

/// Returns the first user key at or after the boundary of a region. The end of a region that contains an encoded key
/// gives an empty key only if it is the end of the key space.
pub fn first_key(boundary: &[u8]) -> Bytes {
    codec::boundary::first_key(boundary).into()
}

/// The size limits that stores enforce.
const KEY_BYTES_MAX: usize = 8 << 10;
const VALUE_BYTES_MAX: usize = 6 << 20;

/// Checks that stores accept a key.
pub fn check_key(key: &[u8]) -> Result<(), Cause> {
    match key.len() {
        0 => Err(Cause::Invalid("the key is empty".to_owned())),
        len if len > KEY_BYTES_MAX => {
            let text = format!("the key has {len} bytes, the limit is {KEY_BYTES_MAX}");
            Err(Cause::Invalid(text))
        }
        _ => Ok(()),
    }
}

/// Checks that stores accept a value.
pub fn check_value(value: &[u8]) -> Result<(), Cause> {
    let len = value.len();
    if len > VALUE_BYTES_MAX {
        let text = format!("the value has {len} bytes, the limit is {VALUE_BYTES_MAX}");
        return Err(Cause::Invalid(text));
    }
    Ok(())
}

/// Checks that stores accept a key and its value. Every write checks this, too.
pub fn check_pair(key: &[u8], value: &[u8]) -> Result<(), Cause> {
    check_key(key)?;
    check_value(value)
}

/// Returns the smallest key after this one.
pub fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Checks that a range is not empty.
pub fn check_order(start: &[u8], end: &[u8]) -> Result<(), Cause> {
    if is_before_end(start, end) {
        return Ok(());
    }
    Err(Cause::Invalid("the end of the range must be after its start".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_have_the_limits_of_stores() {
        assert!(check_key(b"k").is_ok() && check_key(&[0; 8 << 10]).is_ok());
        assert!(check_key(b"").is_err() && check_key(&[0; (8 << 10) + 1]).is_err());
        assert!(check_value(b"").is_ok() && check_value(&vec![0; 6 << 20]).is_ok());
        assert!(check_value(&vec![0; (6 << 20) + 1]).is_err());
        assert_eq!(after(b"a"), b"a\0"[..]);
    }
}
