//! The requests for pessimistic locks, which may [wait](crate::txn::pessimistic::waits) for other transactions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::tinykvext::WaitFor;

use crate::budget::RequestContext;
use crate::error::{Error, KeyError, PessimisticallyLocked, Result};
use crate::pipeline::{Command, Decided, Observer, Pipeline, WriteGuard, YieldNow};
use crate::txn::pessimistic::waits::{LockWaits, Ticket};
use crate::txn::{
    AcquireLocks, Acquired, KEYS_PER_YIELD, LockTable, ReleaseLocks, ScanLocks, StagedLocks,
};

/// The maximum wait. Only a client can detect that the holder of a lock has died.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The pessimistic locks of a store, and the requests that wait for locks of any kind.
pub(crate) struct Locks {
    pub(crate) table: Arc<LockTable>,
    pub(crate) waits: LockWaits,
}

impl Locks {
    pub(crate) fn new(waiters_max: usize) -> Self {
        Locks { table: Arc::default(), waits: LockWaits::new(waiters_max) }
    }
}

impl Observer for Locks {
    /// Releases the pessimistic locks that a command ends, and wakes the waiters for its keys.
    fn before_write(&self, command: &Decided<'_>) -> Option<WriteGuard<'_>> {
        let keys = || (command.latched)().into_lock_keys();
        if let Some(start_ts) = command.unlocks {
            // From here on the latches protect the keys. If the write fails, the locks are lost, which is safe.
            self.table.release(start_ts, Timestamp::MAX, keys);
        }
        if command.may_release_locks {
            self.waits.wake(keys);
        }
        None
    }
}

/// Takes and releases pessimistic locks. [`Kv::locker`](crate::Kv::locker) returns it.
#[derive(Clone, Copy)]
pub struct Locker<'a> {
    pub(crate) pipeline: &'a Pipeline,
    pub(crate) locks: &'a Locks,
}

impl Locker<'_> {
    /// Takes pessimistic locks, and waits up to `timeout` for the locks of other transactions. After
    /// that time, the error contains such a lock.
    pub async fn lock<'a>(
        self,
        context: impl Into<RequestContext<'a>>,
        mut command: AcquireLocks,
        timeout: Duration,
    ) -> Result<Vec<Acquired>> {
        let context = context.into();
        let ticket = self.locks.waits.ticket(command.start_ts, timeout.min(WAIT_MAX));
        self.pipeline.admit(&mut command).await?;
        let mut may_wait = !timeout.is_zero();
        loop {
            // When the time is up, one last attempt runs without the ticket. If the key is still locked, that
            // attempt fails with the lock, so that the client can check whether its holder is alive.
            let queue_with = if may_wait { Some(&ticket) } else { None };
            if let Some(acquired) = self.lock_or_enqueue(context, &command, queue_with).await? {
                return Ok(acquired);
            }
            util::mark!("a request waits for a lock");
            may_wait = ticket.woken().await?;
        }
    }

    /// Takes the locks, or enters a queue with the ticket and returns `None`. Both happen under the latches, so a
    /// waiter misses no release.
    async fn lock_or_enqueue(
        self,
        context: RequestContext<'_>,
        command: &AcquireLocks,
        ticket: Option<&Ticket<'_>>,
    ) -> Result<Option<Vec<Acquired>>> {
        let _latches = self.pipeline.latch(command.latches()).await?;
        let reader = self.pipeline.storage.snapshot(context.region).await?;
        // A locked key is left to the command, because the lock may belong to the same transaction.
        let is_free = |key| StagedLocks::new(&self.locks.table).get(&*reader, key).is_none();
        if let Some(ticket) = ticket
            && let Some(key) = command.keys.iter().find(|key| ticket.is_behind(key) && is_free(key))
        {
            // The key is free, but an older transaction waits for it, and must not be overtaken.
            ticket.enter(key, None)?;
            self.locks.waits.wake(|| command.keys.clone());
            return Ok(None);
        }
        match self.pipeline.read_phase(command.clone(), &reader, context.budget).await {
            Ok((_, outcome)) => {
                // The first waiter of each key retries, and so learns its new holder for the detection of deadlocks.
                self.locks.waits.wake(|| command.keys.clone());
                Ok(Some(outcome.response))
            }
            Err(error) => {
                // Waiting helps only against the lock of another transaction.
                let Some((key, holder)) = blocking_lock(&error) else { return Err(error) };
                let Some(ticket) = ticket else { return Err(error) };
                ticket.enter(key, Some(holder))?;
                Ok(None)
            }
        }
    }

    /// Returns the old pessimistic locks of a region.
    pub async fn scan(
        self,
        context: &Context,
        scan: &ScanLocks,
    ) -> Result<Vec<PessimisticallyLocked>> {
        let reader = self.pipeline.storage.snapshot(context).await?;
        Ok(self.locks.table.scan(&*reader, &scan.start, &scan.end, scan.max_ts, scan.limit))
    }

    /// Releases the pessimistic locks of all transactions in a range. A lock may be lost at any time, so this needs no latches.
    pub fn release_range(self, start: &[u8], end: &[u8]) -> Result<()> {
        self.pipeline.limits.check_start(start)?;
        self.pipeline.limits.check_start(end)?;
        self.locks.table.remove_range(start, end);
        Ok(())
    }

    /// Releases any number of pessimistic locks; without keys, all that the transaction has in the region.
    pub async fn release(self, context: &Context, mut release: ReleaseLocks) -> Result<()> {
        release.check(&self.pipeline.limits)?;
        self.locks.waits.cancel(release.start_ts);
        if release.keys.is_empty() {
            let reader = self.pipeline.storage.snapshot(context).await?;
            release.keys =
                StagedLocks::new(&self.locks.table).keys_of(&*reader, |ts| ts == release.start_ts);
        }
        // The number of keys has no limit, so other requests get the latches and the thread between the chunks.
        for keys in release.keys.chunks(KEYS_PER_YIELD) {
            self.pipeline
                .perform(context.into(), ReleaseLocks { keys: keys.to_vec(), ..release })
                .await?;
            YieldNow::default().await;
        }
        Ok(())
    }

    /// Fails each waiter that is the youngest of a cycle. `others` are the edges of other stores.
    pub fn break_deadlocks(self, others: &[WaitFor]) {
        self.locks.waits.break_deadlocks(others);
    }

    /// Returns the number of requests that wait for locks.
    pub fn waiters(self) -> usize {
        self.locks.waits.waiters()
    }
}

/// Returns the key and the holder of the lock that has caused an error.
pub(crate) fn blocking_lock(error: &Error) -> Option<(&Bytes, Timestamp)> {
    match error.as_key_error() {
        Some(KeyError::Locked(locked)) => Some((&locked.key, locked.lock.ts)),
        Some(KeyError::PessimisticallyLocked(locked)) => Some((&locked.key, locked.lock.start_ts)),
        Some(_) | None => None,
    }
}
