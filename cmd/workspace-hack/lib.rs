//! Has no code. Its manifest enables the library features that otherwise only the tests or S3 would enable.
//!
//! Cargo compiles a library again for each set of features, and then all crates that use it. With this crate, the
//! binaries, their tests and S3 share one set. `tests/tidy/crates.rs` names a feature that is missing here.
