//! The references of project 7. They show that the judge can be satisfied, and that it prescribes no protocol.
//!
//! All that a group knows about a shard is in one value, with the sessions, the locks and the outcomes of transactions. That
//! value moves as a whole, and requests are addressed to a shard. So a protocol for transactions need not know that shards move.

mod client;
mod controller;
mod locking;
mod message;
mod percolator;
mod service;

pub use crate::locking::Locking;
pub use crate::percolator::Percolator;
pub use crate::service::Sharded;

/// The service that the stages run.
pub type Replica = Sharded<Locking>;
