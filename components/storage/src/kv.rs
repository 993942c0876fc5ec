//! Executes requests: takes latches and a snapshot, runs the command, and writes the result.
//!
//! ```text
//!   Query:    check -> await commits -> snapshot -> execute ... ------> answer
//!   Command:  check -> latch its keys -> snapshot -> execute -> write -> answer
//!   Paged:    check -> [ snapshot -> find -> (a Command) ] ... -> answer
//! ```
//!
//! All waiting happens here, for latches, snapshots and writes, and it never blocks a thread. Long
//! work pauses regularly, so that other requests can run. If a client disconnects, the future of
//! its call is dropped. Then the client loses the response, but a write that has started continues,
//! and its latches are held until its outcome is known.

use std::sync::Arc;

use proto::kvrpcpb::Context;

use crate::budget::{Budget, RequestContext, Unlimited};
use crate::error::{Abort, Error, KeyError, Result};
use crate::limits::Limits;
use crate::storage::{Changes, Reader, Storage};
use crate::txn::gc::{GC_PAGE_RECORDS, Pass};
use crate::txn::one_phase::{FullPrewrite, PrewriteOptions, Prewritten, Timestamps};
use crate::txn::{
    Command, DeleteRange, Keys, Latches, LockTable, LocksFound, Mutation, Paged, Prewrite, Query,
    ResolveLock, Rollback, ScanLocks, View,
};
use crate::waits::LockWaits;
use crate::yield_now::YieldNow;

/// Executes raw and transactional requests on a storage.
pub struct Kv {
    storage: Arc<dyn Storage>,
    timestamps: Option<Arc<dyn Timestamps>>,
    pub(crate) waits: LockWaits,
    latches: Arc<Latches>,
    /// A raw key has nothing to do with the transactional key of the same bytes.
    pub(crate) raw_latches: Arc<Latches>,
    pub(crate) locks: LockTable,
    limits: Limits,
}

impl Kv {
    /// Creates a `Kv`. A storage has only one, because another one would not know its latches.
    pub fn new(storage: Arc<dyn Storage>, limits: Limits) -> Self {
        Kv {
            storage,
            timestamps: None,
            waits: LockWaits::new(limits.lock_waiters),
            latches: Latches::new(limits.waiting_commands),
            raw_latches: Latches::new(limits.waiting_commands),
            locks: LockTable::default(),
            limits,
        }
    }

    /// Sets the source of timestamps, without which no transaction commits in one phase.
    #[must_use]
    pub fn with_timestamps(mut self, timestamps: Arc<dyn Timestamps>) -> Self {
        self.timestamps = Some(timestamps);
        self
    }

    /// Returns the storage.
    pub fn storage(&self) -> &Arc<dyn Storage> {
        &self.storage
    }

    /// Returns the maximum sizes of requests and responses.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Returns a snapshot for reads at `version`, for callers such as the coprocessor.
    pub async fn reader(&self, context: &Context, version: u64) -> Result<Arc<dyn Reader>> {
        self.await_commits(context, (Keys::Range(b"", b""), version)).await?;
        self.snapshot_at(context, version).await
    }

    /// Waits for the one-phase commits that a read may have to see. The read takes its snapshot afterwards.
    async fn await_commits(
        &self,
        context: &Context,
        (keys, version): (Keys<'_>, u64),
    ) -> Result<()> {
        if let Some(commits) = self.latches.commits(context.region_id, keys, version) {
            util::mark!("a read waits for a one-phase commit");
            // A former leader that is cut off does not learn the fate of its writes. It sends the client away.
            self.storage.snapshot(context).await?;
            commits.await;
        }
        Ok(())
    }

    async fn snapshot_at(&self, context: &Context, version: u64) -> Result<Arc<dyn Reader>> {
        let reader = self.storage.snapshot(context).await?;
        // The safe point is read after the snapshot was taken. If it is raised later, GC deletes
        // versions only after that, so the snapshot still contains everything that `version` sees.
        let safe_point = self.storage.safe_point();
        if version < safe_point {
            let rejected = Abort::BelowSafePoint { ts: version, safe_point };
            return Err(KeyError::Abort(rejected).into());
        }
        Ok(reader)
    }

    /// Executes a request that reads.
    pub async fn read<'a, Q: Query>(
        &self,
        context: impl Into<RequestContext<'a>>,
        query: Q,
    ) -> Result<Q::Output> {
        let context = context.into();
        query.check(&self.limits)?;
        self.await_commits(context.region, query.reads()).await?;
        let reader = self.snapshot_at(context.region, query.version()).await?;
        query.execute(&self.view(&*reader, context.budget)).await
    }

    /// Executes a request that writes.
    pub async fn run<'a, C: Command>(
        &self,
        context: impl Into<RequestContext<'a>>,
        command: C,
    ) -> Result<C::Output> {
        command.check(&self.limits)?;
        self.perform(context.into(), &command).await
    }

    /// Executes TiKV's prewrite, which may also commit.
    pub async fn prewrite<'a>(
        &self,
        context: impl Into<RequestContext<'a>>,
        mut prewrite: Prewrite,
        options: PrewriteOptions,
    ) -> Result<Prewritten> {
        let context = context.into();
        // A repetition must reach a key with its commit record before the list of conflicts is full.
        prewrite.mutations.sort_by_key(Mutation::only_checks);
        let region = context.region.region_id;
        let timestamps = self.timestamps.as_ref();
        let command =
            FullPrewrite { prewrite, options, region, latches: &self.latches, timestamps };
        self.run(context, command).await
    }

    /// Executes a request in pages, and returns its final state.
    pub async fn run_pages<P: Paged>(&self, context: &Context, mut request: P) -> Result<P> {
        request.check(&self.limits)?;
        loop {
            let reader = self.storage.snapshot(context).await?;
            let page = request.find(&self.view(&*reader, &Unlimited))?;
            drop(reader);
            request.done(self.perform(context.into(), &page).await?);
            if request.is_finished() {
                return Ok(request);
            }
            YieldNow::default().await;
        }
    }

    /// Executes a command that has been checked.
    pub(crate) async fn perform<C: Command>(
        &self,
        context: RequestContext<'_>,
        command: &C,
    ) -> Result<C::Output> {
        let latches = self.latches.acquire(command.keys())?.await;
        let reader = self.storage.snapshot(context.region).await?;
        let outcome = command.execute(&self.view(&*reader, context.budget)).await?;
        if let Some(start_ts) = command.unlocks(&outcome.response) {
            // The latches keep the keys from here on. If the write fails, the locks are lost, which is safe.
            self.locks.release(start_ts, u64::MAX, || command.keys());
        }
        self.waits.wake(|| command.keys());
        if outcome.writes.is_empty() {
            return Ok(outcome.response);
        }
        let stamp = reader.stamp();
        drop(reader);
        let changes = Changes { stamp, batch: outcome.writes, latches: Some(latches) };
        self.storage.write(context.region, changes).await?;
        Ok(outcome.response)
    }

    fn view<'a>(&'a self, reader: &'a dyn Reader, budget: &'a dyn Budget) -> View<'a> {
        let safe_point = self.storage.safe_point();
        View { reader, locks: &self.locks, safe_point, limits: self.limits, budget }
    }
}

/// Requests that consist of several commands.
impl Kv {
    /// Rolls back any number of keys.
    pub async fn rollback(&self, context: &Context, rollback: Rollback) -> Result<()> {
        rollback.check(&self.limits)?;
        for page in rollback.pages() {
            self.perform(context.into(), &page).await?;
            YieldNow::default().await;
        }
        Ok(())
    }

    /// Resolves all locks of a transaction in the region.
    pub async fn resolve_lock(&self, context: &Context, resolve: ResolveLock) -> Result<()> {
        self.run_pages(context, resolve).await.map(drop)
    }

    /// Deletes the part of a range that is in the region.
    pub async fn delete_range(&self, context: &Context, mut range: DeleteRange) -> Result<()> {
        range.check(&self.limits)?;
        loop {
            let latches = Some(self.latches.acquire_range(&range.start, &range.end).await);
            let reader = self.storage.snapshot(context).await?;
            let outcome = range.execute(&*reader).await?;
            let stamp = reader.stamp();
            drop(reader);
            if !outcome.writes.is_empty() {
                self.storage
                    .write(context, Changes { stamp, batch: outcome.writes, latches })
                    .await?;
            }
            let Some(next) = outcome.response else { return Ok(()) };
            range.start = next;
        }
    }

    /// Returns old locks, a limited number at a time.
    pub async fn scan_locks<'a>(
        &self,
        context: impl Into<RequestContext<'a>>,
        scan: ScanLocks,
    ) -> Result<LocksFound> {
        let context = context.into();
        scan.check(&self.limits)?;
        let reader = self.storage.snapshot(context.region).await?;
        scan.execute(&self.view(&*reader, context.budget)).await
    }

    /// Raises the safe point, which never decreases, and returns the new one.
    pub async fn raise_safe_point(&self, safe_point: u64) -> Result<u64> {
        self.storage.raise_safe_point(safe_point).await
    }

    /// Deletes the versions that only snapshots before `safe_point` see, and returns the number of
    /// deleted records. The safe point must already be raised to this value. This is a whole pass at
    /// once, for tests; a store has a [`GcWorker`](crate::GcWorker).
    pub async fn collect_garbage(&self, context: &Context, safe_point: u64) -> Result<u64> {
        if safe_point > self.storage.safe_point() {
            return Err(Error::invalid("the safe point must be raised before it is collected to"));
        }
        let mut pass = Pass::new(safe_point);
        while !pass.is_finished {
            let reader = self.storage.snapshot(context).await?;
            pass.collect_page(&*self.storage, context, &*reader, GC_PAGE_RECORDS).await?;
        }
        Ok(pass.counts.removed)
    }
}
