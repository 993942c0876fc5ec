//! The crate over real connections: certificates from its own CA, gRPC from `tonic`.

mod ca;
mod fixture;
mod rejections;
mod rotation;
mod switching;
mod tokens;
