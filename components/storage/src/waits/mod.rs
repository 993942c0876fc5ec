//! Requests for pessimistic locks wait at the store until their keys are free.
//!
//! ```text
//!   holder        prewrite: latch, wake ---- write ---- unlatch
//!   first waiter                   `--> waits for the latch --> locks, answers with the new value
//! ```
//!
//! A waiter holds no latch and no snapshot. When it is woken, it executes its command again. So a
//! wrong wake-up only costs time, and the isolation of transactions does not depend on this module.
//! `docs/lock-waits.md` has the rules, the limits, and what is left out.

mod deadlock;
mod queues;

use std::time::Duration;

use bytes::Bytes;
use proto::tinykvext::WaitFor;

pub(crate) use queues::LockWaits;
use queues::Ticket;

use crate::txn::{AcquireLocks, Acquired, Command, Outcome, View};
use crate::{Error, KeyError, Kv, Limits, RequestContext, Result};

/// The time between two calls of [`Kv::tick_waits`].
pub const WAIT_TICK: Duration = Duration::from_millis(100);

/// The longest wait. Only a client can find out that the holder of a lock has died.
const WAIT_MAX: Duration = Duration::from_secs(3);

impl Kv {
    /// Takes pessimistic locks, and waits up to `timeout` for the locks of other transactions. After
    /// that time, the error contains such a lock.
    pub async fn lock<'a>(
        &self,
        context: impl Into<RequestContext<'a>>,
        command: AcquireLocks,
        timeout: Duration,
    ) -> Result<Vec<Acquired>> {
        let context = context.into();
        let ticket = self.waits.ticket(command.start_ts, timeout.min(WAIT_MAX));
        let mut attempt = Attempt { command, ticket, may_wait: !timeout.is_zero() };
        attempt.check(self.limits())?;
        loop {
            match self.perform(context, &attempt).await {
                Ok(Some(acquired)) => return Ok(acquired),
                Err(error) if attempt.waits_for(&error).is_none() => return Err(error),
                Ok(None) | Err(_) => util::mark!("a request waits for a lock"),
            }
            attempt.may_wait = attempt.ticket.woken().await?;
        }
    }

    /// Lets [`WAIT_TICK`] pass for the waiters. Returns the waits that may be part of a deadlock.
    pub fn tick_waits(&self) -> Vec<WaitFor> {
        self.waits.tick()
    }

    /// Fails each waiter that is the youngest of a cycle. `others` are the waits at other stores.
    pub fn break_deadlocks(&self, others: &[WaitFor]) {
        self.waits.break_deadlocks(others);
    }

    /// Returns the number of requests that wait for locks.
    pub fn lock_waiters(&self) -> usize {
        self.waits.waiters()
    }
}

/// Takes the locks or enters a queue. Both happen under the latches, so a waiter misses no release.
struct Attempt<'a> {
    command: AcquireLocks,
    ticket: Ticket<'a>,
    may_wait: bool,
}

impl Attempt<'_> {
    /// Returns the key and the holder of the lock for which the request waits after this error.
    fn waits_for<'e>(&self, error: &'e Error) -> Option<(&'e Bytes, u64)> {
        match error.as_key_error().filter(|_| self.may_wait) {
            Some(KeyError::Locked(locked)) => Some((&locked.key, locked.lock.ts)),
            Some(KeyError::PessimisticallyLocked(held)) => Some((&held.key, held.lock.start_ts)),
            Some(_) | None => None,
        }
    }
}

impl Command for Attempt<'_> {
    /// `None` if it is the turn of an older waiter.
    type Output = Option<Vec<Acquired>>;

    fn check(&self, limits: &Limits) -> Result<()> {
        self.command.check(limits)
    }

    fn keys(&self) -> Vec<Bytes> {
        self.command.keys()
    }

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<Self::Output>> {
        for key in &self.command.keys {
            // A key with a lock is left to the command, because the lock may be its own.
            if self.may_wait
                && self.ticket.is_behind(key)
                && view.locks.get(view.reader, key).is_none()
            {
                self.ticket.enter(key, None)?;
                return Ok(Outcome::unchanged(None));
            }
        }
        let result = self.command.execute(view).await;
        if let Err(error) = &result
            && let Some((key, holder)) = self.waits_for(error)
        {
            self.ticket.enter(key, Some(holder))?;
        }
        result.map(|Outcome { writes, response }| Outcome { writes, response: Some(response) })
    }
}
