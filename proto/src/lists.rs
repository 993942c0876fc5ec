//! Tables of the repeated fields in requests.
//!
//! A server counts the *parts* of a request (strings and nested messages) before it decodes the request. On the wire,
//! a message looks like a key or a value, so the server needs these tables. The build script derives them from the
//! .proto files, so no repeated field is missing.

/// The fields of a message that can contain any number of parts.
pub struct Lists {
    /// The fields whose messages contain lists, at any depth.
    pub messages: &'static [(u32, &'static Lists)],
    /// The fields that are lists of numbers.
    pub numbers: &'static [u32],
}

/// A message without such fields.
pub static FLAT: Lists = Lists { messages: &[], numbers: &[] };

/// Returns the lists in the requests of an RPC. RPCs of other packages, such as health checks, are flat.
pub fn of_rpc(path: &str) -> &'static Lists {
    generated::find(path).unwrap_or(&FLAT)
}

#[allow(dead_code, clippy::all, clippy::pedantic, reason = "generated, also for responses")]
mod generated {
    use super::Lists;

    include!(concat!(env!("OUT_DIR"), "/lists.rs"));
}
