//! Tests of the messages and services: they match the listing in `wire.txt`, their encodings and
//! the paths of the RPCs never change, and decoders reject invalid bytes.

mod golden;
mod malformed;
#[cfg(feature = "grpc")]
mod paths;
mod wire;
