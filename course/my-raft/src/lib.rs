//! The reference of the second track: an adapter around the crate `raft`. It shows that the judge can be satisfied.

// The adapter is also compiled inside that crate, where the lessons of the first track use it.
extern crate raft;

#[path = "../../../components/raft/src/tests/judged/driver.rs"]
mod driver;

pub use driver::Driver as Raft;
