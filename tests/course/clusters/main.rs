//! The course's tests of clusters: lessons 2B, 2C, 3B and 5. `docs/course/go-course.md` says which test is which.
//!
//! Every test is written once and runs on two backends, see [`runner`]: in simulated time, where a
//! minute of faults takes a moment and can be replayed from its seed, and on real threads and disks.
//! A test and its clients are futures in one thread.
//!
//! Stricter than Go TinyKV: scans use log reads, read index and lease reads. Contradictory heartbeats
//! to the scheduler fail a test. In simulated time, a crash also loses unsynced writes.
//!
//! Looser: after an epoch mismatch, a client looks up the region again instead of retrying for five
//! seconds. A client pauses before it tries the next store, and waits for the heartbeat of a new region as
//! long as for a response. A membership change that begins on an unreliable network gets five more
//! seconds after the network has healed. The keys of several clients are deleted concurrently.

mod backend;
mod client;
mod cluster;
mod experiments;
mod generic;
mod observer;
mod project2b;
mod project2c;
mod project3b;
#[cfg(feature = "transactions")]
mod project5;
#[cfg(feature = "rocksdb")]
mod real;
mod runner;
mod simulated;
mod unlabelled;
