//! How much memory a request may use.

use storage::{Budget, Reservation};

use crate::error::{Error, Result};

/// Counts the bytes of the response, groups, samples and sort keys of one request.
///
/// They are limited twice: for this request by the limit of its options, and for all requests of the
/// process by the budget.
#[derive(Debug)]
pub(crate) struct PlanMemory<'a> {
    used: usize,
    limit: usize,
    /// The size of the decoded plan, which only the budget counts.
    plan: usize,
    reservation: Reservation<'a>,
}

impl<'a> PlanMemory<'a> {
    /// Creates a counter at zero.
    pub(crate) fn new(limit: usize, budget: &'a dyn Budget) -> Self {
        PlanMemory { used: 0, limit, plan: 0, reservation: Reservation::new(budget) }
    }

    /// Takes memory for the decoded plan.
    pub(crate) fn take_plan(&mut self, bytes: usize) -> Result<()> {
        self.plan += bytes;
        self.reserve(0)
    }

    /// Accounts for bytes that the request retains. Fails if a limit is exceeded.
    pub(crate) fn take(&mut self, bytes: usize) -> Result<()> {
        self.used = self.used.saturating_add(bytes);
        self.reserve(0)
    }

    /// Checks that `bytes` more would fit, without accounting for them. For temporary buffers.
    pub(crate) fn reserve(&mut self, bytes: usize) -> Result<()> {
        let bytes = self.used.saturating_add(bytes);
        if bytes > self.limit {
            return Err(Error::TooLarge { limit: self.limit });
        }
        Ok(self.reservation.grow_to(self.plan + bytes)?)
    }

    /// Stops counting bytes that the request does not keep any more.
    pub(crate) fn release(&mut self, bytes: usize) {
        self.used = self.used.saturating_sub(bytes);
    }
}
