//! gRPC messages on the wire: a compression flag, the length, and the content.
//!
//! A decoded message can take far more memory than its length. An empty element of a repeated field has two bytes on
//! the wire, and hundreds in memory, so a request of 10 MiB could take gigabytes. Therefore its *parts* (strings, byte
//! strings and nested messages) are counted before it is decoded. On the wire, bytes look like nested messages, so
//! [`Lists`] says which fields contain messages.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use proto::lists::Lists;

/// The memory overhead of a decoded part: a string, a byte string, or a nested message.
pub const PART_BYTES: usize = 256;

/// Up to this many parts are not charged.
const PARTS_FREE: usize = 16;

/// A request with more parts is rejected. Our clients and those of TinySQL need a thousandth of it, and counting
/// millions of parts would delay all other requests.
pub(super) const PARTS_MAX: usize = 1 << 18;

/// Length of the gRPC message prefix.
pub const PREFIX_BYTES: usize = 5;

/// No service accepts a longer message.
const LENGTH_MAX: usize = 16 << 20;

/// Maximum nesting depth; the decoder has the same limit.
const NESTING_MAX: usize = 100;

/// This many bytes of a packed repeated field count as one part. Each byte can become a `u64`, in a half-full vector.
const NUMBERS_PER_PART: usize = PART_BYTES / 16;

/// Splits the first message off, as far as it has arrived. Returns its announced length and its content.
fn split(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (&[_, a, b, c, d], content) = bytes.split_first_chunk::<PREFIX_BYTES>()?;
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    Some((length, content.get(..length).unwrap_or(content)))
}

/// Returns whether the first message announces a length that no service accepts.
pub(super) fn is_oversized(bytes: &[u8]) -> bool {
    split(bytes).is_some_and(|(length, _)| length > LENGTH_MAX)
}

/// Returns the length of all messages that are complete. The start of a message that is too long counts as complete,
/// because the decoder rejects it.
pub(super) fn complete(bytes: &[u8]) -> usize {
    let mut end = 0;
    while let Some((length, content)) = split(&bytes[end..]) {
        if length > LENGTH_MAX {
            return bytes.len();
        }
        if content.len() < length {
            break;
        }
        end += PREFIX_BYTES + length;
    }
    end
}

/// Returns the memory that decoded messages need in addition to their length. For messages with too many parts, the
/// result exceeds any limit.
pub(super) fn decoded_bytes(mut bytes: &[u8], lists: &Lists) -> usize {
    let mut parts = 0;
    while parts <= PARTS_MAX
        && let Some((_, content)) = split(bytes)
    {
        parts += count(content, lists);
        bytes = &bytes[PREFIX_BYTES + content.len()..];
    }
    if parts > PARTS_MAX { usize::MAX } else { parts.saturating_sub(PARTS_FREE) * PART_BYTES }
}

/// Returns the number of parts, up to where the decoder would stop.
fn count(message: &[u8], lists: &Lists) -> usize {
    let mut counter = Counter { rest: message, parts: 0 };
    // The decoder rejects a malformed message, but only after it has built the parts before the error.
    let _ = counter.walk(0, lists, NESTING_MAX);
    counter.parts
}

/// Reads a message in the same steps as the decoder, because a client can hide parts behind any difference.
struct Counter<'a> {
    /// The rest of the outermost message. The decoder lets a field run over the end of an inner message, and fails only
    /// after that field.
    rest: &'a [u8],
    parts: usize,
}

impl Counter<'_> {
    /// Counts until `behind` bytes are left, at most `levels` deep. Returns `None` if the message is malformed, or has
    /// too many parts.
    fn walk(&mut self, behind: usize, lists: &Lists, levels: usize) -> Option<()> {
        while self.rest.len() > behind && self.parts <= PARTS_MAX {
            let (field, wire_type) = decode_key(&mut self.rest).ok()?;
            let is_part = wire_type == WireType::LengthDelimited;
            self.parts += usize::from(is_part);
            if is_part
                && let Some((_, inner)) = lists.messages.iter().find(|(number, _)| *number == field)
            {
                let length = usize::try_from(decode_varint(&mut self.rest).ok()?).ok()?;
                self.walk(self.rest.len().checked_sub(length)?, inner, levels.checked_sub(1)?)?;
            } else {
                let before = self.rest.len();
                skip_field(wire_type, field, &mut self.rest, DecodeContext::default()).ok()?;
                if lists.numbers.contains(&field) {
                    self.parts += (before - self.rest.len()).div_ceil(NUMBERS_PER_PART);
                }
            }
        }
        (self.rest.len() == behind).then_some(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use prost::Message as _;
    use proto::lists::{FLAT, of_rpc};
    use test_support::fuzz::{cases, corrupt};
    use util::Rng;

    use super::*;

    static NESTED: Lists = Lists { messages: &[(1, &NESTED)], numbers: &[] };

    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let mut bytes = vec![(number << 3) + 2];
        prost::encoding::encode_varint(content.len() as u64, &mut bytes);
        bytes.extend_from_slice(content);
        bytes
    }

    fn message(content: &[u8]) -> Vec<u8> {
        let length = u32::try_from(content.len()).expect("it is short");
        [&[0][..], &length.to_be_bytes(), content].concat()
    }

    #[test]
    fn every_part_counts_before_it_is_decoded() {
        let parts = message(&[0x0a, 0].repeat(1000));
        assert_eq!(decoded_bytes(&parts, &FLAT), (1000 - PARTS_FREE) * PART_BYTES);
        assert_eq!(decoded_bytes(&parts.repeat(2), &FLAT), (2000 - PARTS_FREE) * PART_BYTES);
        let nested = message(&[0x0a, 4, 0x0a, 0, 0x0a, 0].repeat(1000));
        assert_eq!(decoded_bytes(&nested, &FLAT), (1000 - PARTS_FREE) * PART_BYTES);
        assert_eq!(decoded_bytes(&nested, &NESTED), (3000 - PARTS_FREE) * PART_BYTES);
        let endless = message(&[0x0a, 0].repeat(PARTS_MAX + 1));
        assert_eq!(decoded_bytes(&endless, &FLAT), usize::MAX);
        let value = [&[0x12, 100][..], &[0x0a, 0].repeat(50)].concat();
        assert_eq!(
            decoded_bytes(&message(&value), &NESTED),
            0,
            "a value is not parsed as a message"
        );
        let numbers =
            message(&[0x08, 1, 0x11, 0, 0, 0, 0, 0, 0, 0, 0, 0x1d, 0, 0, 0, 0, 0x0a, 1, 7]);
        assert_eq!(count(&numbers[PREFIX_BYTES..], &NESTED), 1);
        assert_eq!(decoded_bytes(&numbers, &NESTED), 0, "small messages are free");
        for malformed in [&[0x0a, 9, 1][..], &[0x0b], &[0xff; 20], &[0x0a]] {
            assert!(count(malformed, &NESTED) <= 1);
        }
        let deep = (0..200).fold(Vec::new(), |inner, _| field(1, &inner));
        assert_eq!(count(&deep, &NESTED), NESTING_MAX + 1);
    }

    #[test]
    fn messages_are_complete_or_rejected() {
        let two = [message(b"abc"), message(b"")].concat();
        assert_eq!(complete(&two), 13);
        assert_eq!(complete(&two[..12]), 8);
        assert_eq!(complete(&two[..7]), 0);
        let endless = [0, 0xff, 0, 0, 0, 1, 2];
        assert!(is_oversized(&endless) && !is_oversized(&two));
        assert_eq!(complete(&endless), endless.len());
    }

    #[test]
    fn every_repeated_field_is_counted() {
        let mutations = field(2, &[]).repeat(1000);
        let after_group = [&[0x7b, 0x7c][..], &mutations].concat();
        let over_the_end = [&[0x0a, 1][..], &field(3, &mutations)].concat();
        for (path, request) in [
            ("/tinykvpb.TinyKv/KvPrewrite", after_group),
            ("/tikvpb.Tikv/BatchCommands", over_the_end),
            ("/schedulerpb.Scheduler/ScatterRegion", field(3, &field(5, &[]).repeat(1000))),
            ("/pdpb.PD/QueryRegion", [3 << 3, 0].repeat(1000)),
            ("/pdpb.PD/QueryRegion", field(3, &vec![0; 1000 * NUMBERS_PER_PART])),
        ] {
            assert!(count(&request, of_rpc(path)) >= 1000, "{path}");
        }
    }

    /// A message that shows how often the decoder has built it, even if the decoder fails.
    #[derive(prost::Message)]
    struct Tree {
        #[prost(message, repeated, tag = "1")]
        children: Vec<Tree>,
    }

    static DROPPED: AtomicUsize = AtomicUsize::new(0);

    impl Drop for Tree {
        fn drop(&mut self) {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns a tree with unknown fields of all wire types.
    fn tree(levels: u64, rng: &mut Rng) -> Vec<u8> {
        let fields = (0..rng.below(2 * levels + 1)).flat_map(|_| match rng.below(10) {
            0 => [&[0x7b][..], &tree(levels - 1, rng), &[0x7c]].concat(),
            1 => vec![0x10, 0x80, 1],
            2 => vec![0x11; 9],
            3 => vec![0x15; 5],
            4 => field(2, b"value"),
            _ => field(1, &tree(levels - 1, rng)),
        });
        fields.collect()
    }

    #[test]
    fn fuzzed_bytes_decode_to_no_more_parts_than_were_counted() {
        let mut rng = Rng::new(1);
        for _ in 0..cases(10_000) {
            let mut bytes = tree(3, &mut rng);
            corrupt(&mut bytes, &mut rng);
            drop(Tree::decode(bytes.as_slice()));
            let children = DROPPED.swap(0, Ordering::Relaxed) - 1;
            assert!(children <= count(&bytes, &NESTED), "{children} in {bytes:02x?}");
        }
    }
}
