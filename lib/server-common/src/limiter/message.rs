//! The messages of gRPC, as they are on the wire: a flag, the length, and the content.
//!
//! A message can take far more memory than its length. An empty part of a list has two bytes on the wire, and hundreds
//! in memory, so a request of 10 MiB could take gigabytes. Therefore its parts are counted before it is decoded. Keys
//! and values are bytes like messages on the wire, so [`Lists`] says which fields contain messages.

use prost::encoding::{WireType, decode_key, decode_varint};

/// What a part of a message takes in memory, in addition to its length. A part is a text, a key, or a message.
pub const PART_BYTES: usize = 256;

/// With so few parts, a message is not counted as larger than it is.
const PARTS_FREE: usize = 16;

/// A request with more parts is refused. Our clients and those of TinySQL need a thousandth of it, and counting millions
/// of parts would delay all other calls.
pub(super) const PARTS_MAX: usize = 1 << 18;

/// Length of what precedes the content of a message.
const HEAD: usize = 5;

/// No service accepts a longer message.
const LENGTH_MAX: usize = 16 << 20;

/// Messages may be nested so deeply; the decoder has the same limit.
const NESTING_MAX: usize = 100;

/// The fields of a message whose messages contain lists, each with the same description of its messages. The parts of
/// the message itself always count.
#[derive(Debug)]
pub struct Lists(pub &'static [(u32, &'static Lists)]);

/// Splits the first message off, as far as it has arrived. Returns its announced length and its content.
fn split(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (&[_, a, b, c, d], content) = bytes.split_first_chunk::<HEAD>()?;
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    Some((length, content.get(..length).unwrap_or(content)))
}

/// Returns whether a message begins that is too long for all services.
pub(super) fn is_endless(bytes: &[u8]) -> bool {
    split(bytes).is_some_and(|(length, _)| length > LENGTH_MAX)
}

/// Returns the length of all messages that are complete. The start of a message that is too long counts as complete,
/// because the decoder refuses it.
pub(super) fn complete(bytes: &[u8]) -> usize {
    let mut end = 0;
    while let Some((length, content)) = split(&bytes[end..]) {
        if length > LENGTH_MAX {
            return bytes.len();
        }
        if content.len() < length {
            break;
        }
        end += HEAD + length;
    }
    end
}

/// Returns what messages take in memory when they are decoded, in addition to their length. Messages with too many parts
/// take more than any limit.
pub(super) fn decoded_bytes(mut bytes: &[u8], lists: &Lists) -> usize {
    let mut parts = 0;
    while parts <= PARTS_MAX
        && let Some((_, content)) = split(bytes)
    {
        parts += count(content, lists, NESTING_MAX);
        bytes = &bytes[HEAD + content.len()..];
    }
    if parts > PARTS_MAX { usize::MAX } else { parts.saturating_sub(PARTS_FREE) * PART_BYTES }
}

/// Returns the number of parts, at most as many levels deep. Counts as far as a decoder would come.
fn count(mut message: &[u8], lists: &Lists, levels: usize) -> usize {
    let mut parts = 0;
    while parts <= PARTS_MAX
        && let Ok((field, wire_type)) = decode_key(&mut message)
    {
        let length = match wire_type {
            WireType::Varint => decode_varint(&mut message).map(|_| 0),
            WireType::SixtyFourBit => Ok(8),
            WireType::ThirtyTwoBit => Ok(4),
            WireType::LengthDelimited => {
                parts += 1;
                decode_varint(&mut message)
            }
            WireType::StartGroup | WireType::EndGroup => return parts,
        };
        let length = length.ok().and_then(|length| usize::try_from(length).ok());
        let Some((part, rest)) = length.and_then(|length| message.split_at_checked(length)) else {
            return parts;
        };
        if wire_type == WireType::LengthDelimited
            && levels > 0
            && let Some((_, lists)) = lists.0.iter().find(|(inner, _)| *inner == field)
        {
            parts += count(part, lists, levels - 1);
        }
        message = rest;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(content: &[u8]) -> Vec<u8> {
        let length = u32::try_from(content.len()).expect("it is short");
        [&[0][..], &length.to_be_bytes(), content].concat()
    }

    #[test]
    fn every_part_counts_before_it_is_decoded() {
        static FLAT: Lists = Lists(&[]);
        static NESTED: Lists = Lists(&[(1, &NESTED)]);
        let parts = message(&[0x0a, 0].repeat(1000));
        assert_eq!(decoded_bytes(&parts, &FLAT), (1000 - PARTS_FREE) * PART_BYTES);
        assert_eq!(decoded_bytes(&parts.repeat(2), &FLAT), (2000 - PARTS_FREE) * PART_BYTES);
        let nested = message(&[0x0a, 4, 0x0a, 0, 0x0a, 0].repeat(1000));
        assert_eq!(decoded_bytes(&nested, &FLAT), (1000 - PARTS_FREE) * PART_BYTES);
        assert_eq!(decoded_bytes(&nested, &NESTED), (3000 - PARTS_FREE) * PART_BYTES);
        let endless = message(&[0x0a, 0].repeat(PARTS_MAX + 1));
        assert_eq!(decoded_bytes(&endless, &FLAT), usize::MAX);
        let value = [&[0x12, 100][..], &[0x0a, 0].repeat(50)].concat();
        assert_eq!(decoded_bytes(&message(&value), &NESTED), 0, "a value is no message");
        let numbers =
            message(&[0x08, 1, 0x11, 0, 0, 0, 0, 0, 0, 0, 0, 0x1d, 0, 0, 0, 0, 0x0a, 1, 7]);
        assert_eq!(count(&numbers[HEAD..], &NESTED, 1), 1);
        assert_eq!(decoded_bytes(&numbers, &NESTED), 0, "small messages are free");
        for malformed in [&[0x0a, 9, 1][..], &[0x0b], &[0xff; 20], &[0x0a]] {
            assert!(count(malformed, &NESTED, 9) <= 1);
        }
        let deep = (0..200).fold(Vec::new(), |inner: Vec<u8>, _| {
            let mut outer = vec![0x0a];
            prost::encoding::encode_varint(inner.len() as u64, &mut outer);
            [outer, inner].concat()
        });
        assert_eq!(count(&deep, &NESTED, NESTING_MAX), NESTING_MAX + 1);
    }

    #[test]
    fn messages_are_complete_or_refused() {
        let two = [message(b"abc"), message(b"")].concat();
        assert_eq!(complete(&two), 13);
        assert_eq!(complete(&two[..12]), 8);
        assert_eq!(complete(&two[..7]), 0);
        let endless = [0, 0xff, 0, 0, 0, 1, 2];
        assert!(is_endless(&endless) && !is_endless(&two));
        assert_eq!(complete(&endless), endless.len());
    }
}
