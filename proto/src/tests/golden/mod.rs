//! Encodings that are written by hand, with one line for each field, for messages of every package.
//! Go writes these bytes, so this crate must write the same bytes and must decode them to the same
//! message.
//!
//! Each field begins with `number * 8 + type`. Type 0 is a varint. Type 2 is a length, followed by
//! that many bytes. For example, `12 01 61` is field 2 with one byte, `a`.

mod etcd;
mod rules;
mod tinykv;
mod tipb;

use std::fmt::Debug;

use bytes::Bytes;
use prost::Message;

use crate::ids::{PeerId, StoreId};
use crate::metapb::Peer;

/// The varint of -1. A negative number always has 64 bits, whatever its type, so it needs ten
/// bytes.
const MINUS_ONE: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";

/// Checks that the message is encoded as these fields, and that they decode to the message.
#[track_caller]
fn is_written_as<M: Message + Default + PartialEq + Debug>(message: M, fields: &[&[u8]]) {
    let bytes = fields.concat();
    assert_eq!(hex(&message.encode_to_vec()), hex(&bytes), "{message:?} is encoded differently");
    is_read_from(message, fields);
}

/// Checks that these fields decode to the message. The encoder may write them differently.
#[track_caller]
fn is_read_from<M: Message + Default + PartialEq + Debug>(message: M, fields: &[&[u8]]) {
    let bytes = Bytes::from(fields.concat());
    assert_eq!(M::decode(bytes.clone()), Ok(message), "{} is decoded differently", hex(&bytes));
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
}

/// The peer in most examples: `08 03 10 01`.
fn peer() -> Peer {
    Peer::new(PeerId::new(3), StoreId::new(1))
}
