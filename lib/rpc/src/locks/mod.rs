//! The locks of transactions. A [`phase`] sends requests about them to many regions, also for their owner.
//!
//! A reader or a writer [resolves](resolve) the locks that block it, and [`foreign`] has Percolator's rules for each of them. A
//! store [recovers](Recoverer) the transactions that a status check cannot decide. A [`sweep`] finds the locks that nobody meets.

pub mod foreign;
pub(crate) mod outcomes;
mod pessimistic;
pub mod phase;
mod recover;
pub mod resolve;
mod round;
pub mod sweep;

pub use self::recover::Recoverer;
