//! Memory for responses, with one limit for the whole process.
//!
//! A scan collects its response before the server sends it, and so does a query plan of the
//! coprocessor. A thousand of them at the same time could take more memory than the machine has.
//! Therefore each response takes its memory from a [`Budget`] *while it grows*:
//!
//! ```text
//!   rows ---> response ---> Reservation ---> Budget ---> counter of the process
//!             (a few KiB)   4 KiB, 8 KiB, ... 256 KiB at a time
//! ```
//!
//! If the process has no memory left for responses, the request fails with [`RegionError::Busy`]. A
//! scan never returns fewer rows instead, because a short response means to the client that there
//! are no more rows.
//!
//! A server passes a budget with each request whose response can grow ([`RequestContext`]).
//!
//! - **The server returns the memory** when it has sent the response, or when the client has gone.
//!   Nothing in this crate returns any.
//! - The budget counts the rows, not the message that the server encodes from them.
//! - `coprocessor::respond` takes the same budget. A plan runs on a thread of its own, and continues
//!   for a moment after its client has gone. So this thread must keep the permit alive.
//! - Without a budget, as in `kv.read(&region, scan)`, only the limit of one response applies
//!   ([`Limits::response_bytes`](crate::Limits::response_bytes)).

use std::sync::Arc;

use proto::kvrpcpb::Context;

use crate::error::{RegionError, Result};

/// The minimum that a response reserves from its budget at a time, in bytes.
const STEP_MIN: usize = 4 << 10;

/// The maximum that a response reserves in advance. Each step is as large as all earlier steps together, up to
/// this size.
const STEP_MAX: usize = 256 << 10;

/// Memory for one response, which counts against a limit of the whole process.
pub trait Budget: Send + Sync {
    /// Takes `bytes` for the response. Returns false if the process has no memory left for responses;
    /// then the request fails.
    fn acquire(&self, bytes: usize) -> bool;

    /// Releases what was acquired so far, and returns the budget for a retry on another thread. With `None`, the
    /// retry stays on this thread.
    fn for_retry(&self) -> Option<Arc<dyn Budget>> {
        None
    }
}

impl<F: Fn(usize) -> bool + Send + Sync> Budget for F {
    fn acquire(&self, bytes: usize) -> bool {
        self(bytes)
    }
}

/// A budget without a limit.
#[derive(Clone, Copy, Debug)]
pub struct Unlimited;

impl Budget for Unlimited {
    fn acquire(&self, _bytes: usize) -> bool {
        true
    }

    fn for_retry(&self) -> Option<Arc<dyn Budget>> {
        Some(Arc::new(Unlimited))
    }
}

/// The context of a request, in addition to its parameters.
#[derive(Clone, Copy)]
pub struct RequestContext<'a> {
    /// The region that the request is for, and what the client knows about it.
    pub region: &'a Context,
    /// Where the response takes its memory from.
    pub budget: &'a dyn Budget,
}

impl<'a> RequestContext<'a> {
    /// Creates the context of a request whose response takes its memory from `budget`.
    pub fn new(region: &'a Context, budget: &'a dyn Budget) -> Self {
        RequestContext { region, budget }
    }
}

impl<'a> From<&'a Context> for RequestContext<'a> {
    fn from(region: &'a Context) -> Self {
        RequestContext { region, budget: &Unlimited }
    }
}

/// The memory that one response has taken from its budget.
///
/// It takes more than the response needs now, so that most rows cost only a comparison.
#[derive(Clone)]
pub struct Reservation<'a> {
    budget: &'a dyn Budget,
    bytes: usize,
}

impl<'a> Reservation<'a> {
    /// Creates an empty reservation.
    pub fn new(budget: &'a dyn Budget) -> Self {
        Reservation { budget, bytes: 0 }
    }

    /// Makes room for a response of `bytes` in total.
    #[inline]
    pub fn grow_to(&mut self, bytes: usize) -> Result<()> {
        if bytes <= self.bytes { Ok(()) } else { self.take_step(bytes - self.bytes) }
    }

    fn take_step(&mut self, missing: usize) -> Result<()> {
        let step = missing.max(self.bytes.clamp(STEP_MIN, STEP_MAX));
        if !self.budget.acquire(step) {
            util::mark!("no memory is left for a response");
            return Err(RegionError::Busy("responses take too much memory").into());
        }
        self.bytes += step;
        Ok(())
    }
}

impl std::fmt::Debug for Reservation<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Reservation({} bytes)", self.bytes)
    }
}

#[cfg(test)]
mod tests {

    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn reservation_grows_in_steps() {
        let steps = Mutex::new(Vec::new());
        let budget = |bytes| {
            steps.lock().push(bytes);
            true
        };
        let mut reservation = Reservation::new(&budget);
        for bytes in (0..=4 << 20).step_by(100) {
            reservation.grow_to(bytes).unwrap();
            assert!(reservation.bytes >= bytes);
        }
        let taken = std::mem::take(&mut *steps.lock());
        assert_eq!(taken[..4], [4 << 10, 4 << 10, 8 << 10, 16 << 10]);
        assert_eq!(taken.last(), Some(&STEP_MAX));
        assert!(taken.len() < 30, "{} steps for 40,000 rows", taken.len());
        let total = reservation.bytes;
        reservation.grow_to(total + 10 * STEP_MAX).unwrap();
        assert_eq!(*steps.lock(), [10 * STEP_MAX], "a large value is one step");
    }
}
