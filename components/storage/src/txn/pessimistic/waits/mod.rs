//! Requests for pessimistic locks wait at the store until their keys are free.
//!
//! ```text
//!   holder        prewrite: latch, wake ---- write ---- unlatch
//!   first waiter                   `--> waits for the latch --> locks, responds with the new value
//! ```
//!
//! A waiter holds no latch and no snapshot. When it is woken, it executes its command again. So a
//! wrong wake-up only costs time, and the isolation of transactions does not depend on this module.
//! `docs/internals/lock-waits.md` has the rules, the limits, and what is left out.

mod deadlock;
mod queues;

use std::time::Duration;

pub(crate) use queues::{LockWaits, Ticket};

/// The time between two calls of [`Kv::tick`](crate::Kv::tick).
pub const WAIT_TICK: Duration = Duration::from_millis(100);
