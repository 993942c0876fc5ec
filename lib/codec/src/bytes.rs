//! Byte strings whose encodings sort like the strings, even if more bytes follow.
//!
//! A key cannot contain a plain string before its next part: `a` followed by `z`, and `az` followed
//! by nothing, would be the same bytes. A length before the string does not help, because `b` would
//! then sort before `aa`. A terminator does not help either, because strings may contain any byte.
//!
//! Therefore the encoding consists of groups of eight bytes, each followed by a *marker*. A group
//! that is not the last one has the marker `ff`. The last group is padded with zeros, and its
//! marker is `ff` minus the number of zeros, from one to eight. A string of eight bytes has a
//! second group that contains only padding.
//!
//! ```text
//! ""           00 00 00 00 00 00 00 00 f7
//! "abc"        61 62 63 00 00 00 00 00 fa
//! "abc\0"      61 62 63 00 00 00 00 00 fb      the marker distinguishes it from "abc"
//! "12345678"   31 32 33 34 35 36 37 38 ff  00 00 00 00 00 00 00 00 f7
//! ```
//!
//! Two strings either differ within a group, which then decides the order, or one of them ends
//! earlier, and then its marker is smaller. No encoding is a prefix of another, so a comparison
//! reaches the bytes after a string only if the strings are equal.

use crate::error::{Error, Result};

/// The number of bytes of the string in each group.
pub(crate) const GROUP: usize = 8;
/// The number of bytes of an encoded group, including the marker.
pub(crate) const ENCODED_GROUP: usize = GROUP + 1;
/// The marker of all groups except the last one. The markers of last groups are smaller.
pub(crate) const MARKER: u8 = 0xff;

/// Returns the size of the encoding of a string with `len` bytes.
pub const fn encoded_len(len: usize) -> usize {
    (len / GROUP + 1) * ENCODED_GROUP
}

/// Appends `value`. The encodings sort like the strings.
pub fn encode(out: &mut Vec<u8>, value: &[u8]) {
    // The function reserves all space first. The loop copies groups of a fixed length, so the
    // compiler can use one instruction for each and need not check the capacity.
    let start = out.len();
    out.resize(start + encoded_len(value.len()), 0);
    let (groups, tail) = value.as_chunks::<GROUP>();
    let (slots, _) = out[start..].as_chunks_mut::<ENCODED_GROUP>();
    let (last, slots) = slots.split_last_mut().expect("an encoding has at least one group");

    for (group, [bytes @ .., marker]) in groups.iter().zip(slots) {
        *bytes = *group;
        *marker = MARKER;
    }
    last[..tail.len()].copy_from_slice(tail);
    last[GROUP] = MARKER - padding(tail.len());
}

/// Decodes a string that [`encode`] has written, and advances `input`.
pub fn decode(input: &mut &[u8]) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    decode_into(input, &mut out)?;
    Ok(out)
}

/// Like [`decode`], but appends the string to `out`, so that a loop can reuse the buffer.
pub fn decode_into(input: &mut &[u8], out: &mut Vec<u8>) -> Result<()> {
    let (encoded, padding) = take_groups(input)?;
    let (slots, _) = encoded.as_chunks::<ENCODED_GROUP>();
    let start = out.len();
    out.resize(start + slots.len() * GROUP, 0);
    let (groups, _) = out[start..].as_chunks_mut::<GROUP>();
    for (group, [bytes @ .., _marker]) in groups.iter_mut().zip(slots) {
        *group = *bytes;
    }
    out.truncate(out.len() - usize::from(padding));
    Ok(())
}

/// Returns a string that [`encode`] has written in its encoded form, and advances `input`. The
/// function checks the whole encoding.
pub fn take<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let (encoded, _) = take_groups(input)?;
    Ok(encoded)
}

/// Returns the encoded string at the start of `input` and the length of its padding, and advances
/// `input`.
fn take_groups<'a>(input: &mut &'a [u8]) -> Result<(&'a [u8], u8)> {
    let (slots, _) = input.as_chunks::<ENCODED_GROUP>();
    for (index, slot) in slots.iter().enumerate() {
        let marker = slot[GROUP];
        if marker == MARKER {
            continue;
        }
        let padding = MARKER - marker;
        let Some(used) = GROUP.checked_sub(usize::from(padding)) else {
            return Err(Error::Marker(marker));
        };
        if slot[used..GROUP].iter().any(|byte| *byte != 0) {
            return Err(Error::Padding);
        }
        let (encoded, rest) = input.split_at((index + 1) * ENCODED_GROUP);
        *input = rest;
        return Ok((encoded, padding));
    }
    Err(Error::Truncated)
}

/// Returns the number of zeros in a last group that has `used` bytes of the string.
fn padding(used: usize) -> u8 {
    u8::try_from(GROUP - used).expect("a group has eight bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_groups_do_not_advance_input() {
        let cases: [(&[u8], Error); 7] = [
            (b"", Error::Truncated),
            (b"abc\0\0\0\0\0", Error::Truncated),
            (b"12345678\xff", Error::Truncated),
            (b"12345678\xff1234567", Error::Truncated),
            (b"abc\0\0\0\0\0\xf6", Error::Marker(0xf6)),
            (b"abc\x01\0\0\0\0\xfa", Error::Padding),
            (b"12345678\xffabc\0\0\0\0\x01\xfa", Error::Padding),
        ];
        for (bytes, error) in cases {
            let mut input = bytes;
            assert_eq!(decode(&mut input), Err(error), "{bytes:?}");
            assert_eq!(take(&mut input), Err(error), "{bytes:?}");
            assert_eq!(input, bytes);
        }
    }

    #[test]
    fn decode_into_appends_and_leaves_suffix() {
        let mut key = b"t".to_vec();
        encode(&mut key, b"abcdefgh");
        encode(&mut key, b"ij");
        key.push(9);

        let mut input = &key[1..];
        assert_eq!(take(&mut &*input), Ok(&key[1..19]));
        let mut out = b"> ".to_vec();
        assert_eq!(decode_into(&mut input, &mut out), Ok(()));
        assert_eq!(out, b"> abcdefgh");
        assert_eq!(decode(&mut input), Ok(b"ij".to_vec()));
        assert_eq!(input, [9]);
    }
}
