//! The locks of transactions, as anybody but their owner meets them.
//!
//! A reader or a writer [resolves](resolve) the locks that block it. A store [recovers](Recoverer) the transactions that a
//! status check cannot decide.

pub(crate) mod outcomes;
pub mod phase;
mod recover;
pub mod resolve;

pub use self::recover::Recoverer;
