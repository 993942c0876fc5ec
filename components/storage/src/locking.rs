//! The requests for pessimistic locks, which may [wait](crate::waits) for other transactions.

use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::Context;
use proto::tinykvext::WaitFor;

use crate::budget::RequestContext;
use crate::error::{Error, KeyError, PessimisticallyLocked, Result};
use crate::kv::Kv;
use crate::read_phase::OfCommand;
use crate::txn::{
    AcquireLocks, Acquired, Command, KEYS_PER_YIELD, ReleaseLocks, ScanLocks, StagedLocks,
};
use crate::waits::Ticket;
use crate::yield_now::YieldNow;

/// The maximum wait. Only a client can detect that the holder of a lock has died.
const WAIT_MAX: Duration = Duration::from_secs(3);

impl Kv {
    /// Takes pessimistic locks, and waits up to `timeout` for the locks of other transactions. After
    /// that time, the error contains such a lock.
    pub async fn lock<'a>(
        &self,
        context: impl Into<RequestContext<'a>>,
        mut command: AcquireLocks,
        timeout: Duration,
    ) -> Result<Vec<Acquired>> {
        let context = context.into();
        let ticket = self.waits.ticket(command.start_ts, timeout.min(WAIT_MAX));
        command.check(self.limits())?;
        self.oracle.check_issued(command.start_ts.max(command.for_update_ts)).await?;
        command.ttl = self.oracle.limit_ttl(self.limits(), command.start_ts, command.ttl);
        let mut may_wait = !timeout.is_zero();
        loop {
            if let Some(acquired) =
                self.lock_or_enqueue(context, &command, may_wait.then_some(&ticket)).await?
            {
                return Ok(acquired);
            }
            util::mark!("a request waits for a lock");
            may_wait = ticket.woken().await?;
        }
    }

    /// Takes the locks, or enters a queue with the ticket and returns `None`. Both happen under the latches, so a
    /// waiter misses no release.
    async fn lock_or_enqueue(
        &self,
        context: RequestContext<'_>,
        command: &AcquireLocks,
        ticket: Option<&Ticket<'_>>,
    ) -> Result<Option<Vec<Acquired>>> {
        let _latches = self.latches.acquire(command.keys())?.await;
        let reader = self.storage().snapshot(context.region).await?;
        // A locked key is left to the command, because the lock may belong to the same transaction.
        let is_free = |key| StagedLocks::new(&self.locks).get(&*reader, key).is_none();
        if let Some(ticket) = ticket
            && let Some(key) = command.keys.iter().find(|key| ticket.is_behind(key) && is_free(key))
        {
            ticket.enter(key, None)?;
            self.waits.wake(|| command.keys());
            return Ok(None);
        }
        match self.read_phase(OfCommand(command.clone()), &reader, context.budget).await {
            Ok((_, outcome)) => {
                self.waits.wake(|| command.keys());
                Ok(Some(outcome.response))
            }
            Err(error) => {
                let Some((ticket, (key, holder))) = ticket.zip(blocking_lock(&error)) else {
                    return Err(error);
                };
                ticket.enter(key, Some(holder))?;
                Ok(None)
            }
        }
    }

    /// Returns the old pessimistic locks of a region.
    pub async fn scan_pessimistic_locks(
        &self,
        context: &Context,
        scan: &ScanLocks,
    ) -> Result<Vec<PessimisticallyLocked>> {
        let reader = self.storage().snapshot(context).await?;
        Ok(self.locks.scan(&*reader, scan))
    }

    /// Releases the pessimistic locks of all transactions in a range. A lock may be lost at any time, so this needs no latches.
    pub fn release_range(&self, start: &[u8], end: &[u8]) -> Result<()> {
        self.limits().check_start(start)?;
        self.limits().check_start(end)?;
        self.locks.remove_range(start, end);
        Ok(())
    }

    /// Releases any number of pessimistic locks; without keys, all that the transaction has in the region.
    pub async fn release_locks(&self, context: &Context, mut release: ReleaseLocks) -> Result<()> {
        release.check(self.limits())?;
        self.waits.cancel(release.start_ts);
        if release.keys.is_empty() {
            let reader = self.storage().snapshot(context).await?;
            release.keys =
                StagedLocks::new(&self.locks).keys_of(&*reader, |ts| ts == release.start_ts);
        }
        for keys in release.keys.chunks(KEYS_PER_YIELD) {
            self.perform(context.into(), ReleaseLocks { keys: keys.to_vec(), ..release }).await?;
            YieldNow::default().await;
        }
        Ok(())
    }

    /// Advances the time of the waiters by [`WAIT_TICK`](crate::WAIT_TICK). Returns the wait-for edges that may be
    /// part of a deadlock.
    pub fn tick_waits(&self) -> Vec<WaitFor> {
        self.watched.tick(&**self.storage());
        self.waits.tick()
    }

    /// Fails each waiter that is the youngest of a cycle. `others` are the edges of other stores.
    pub fn break_deadlocks(&self, others: &[WaitFor]) {
        self.waits.break_deadlocks(others);
    }

    /// Returns the number of requests that wait for locks.
    pub fn lock_waiters(&self) -> usize {
        self.waits.waiters()
    }
}

/// Returns the key and the holder of the lock that has caused an error.
fn blocking_lock(error: &Error) -> Option<(&Bytes, u64)> {
    match error.as_key_error() {
        Some(KeyError::Locked(locked)) => Some((&locked.key, locked.lock.ts)),
        Some(KeyError::PessimisticallyLocked(locked)) => Some((&locked.key, locked.lock.start_ts)),
        Some(_) | None => None,
    }
}
