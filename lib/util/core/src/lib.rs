//! The part of `util` that needs no operating system: seeded random numbers and coverage marks.
//!
//! `raft` uses only this part, so it builds without threads, settings and metrics. All other crates use it through `util`.

pub mod mark;
pub mod rng;

pub use rng::Rng;
