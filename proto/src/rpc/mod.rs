//! The code that all clients and servers share.
//!
//! An RPC carries bytes. Only the method of the client and the method of the server know the type of the
//! message:
//!
//! ```text
//!   kv_get(GetRequest) ─► Outgoing ─► Client ═══ HTTP/2 ═══► server ─► Bytes ─► kv_get(GetRequest)
//! ```
//!
//! So everything between the two is compiled once, in this crate. With the code of tonic's own generator, it
//! would be compiled for each type of message, again for each binary and each test. The compiler would spend
//! a third of its time there.

pub mod client;
mod codec;
pub mod server;

pub use codec::Outgoing;
