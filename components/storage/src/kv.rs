//! Executes requests: takes latches and a snapshot, runs the command, and writes the result.
//!
//! ```text
//!   Query:    check -> await commits -> snapshot -> read phase ----------> respond
//!   Command:  check -> latch its keys -> snapshot -> read phase -> write -> respond
//!   Paged:    check -> [ snapshot -> find -> (a Command) ] ... -> respond
//! ```
//!
//! All waiting happens here, for latches, snapshots and writes, and it never blocks a thread. Long
//! work yields regularly, so that other requests can run. If a client disconnects, the future of
//! its request is dropped. Then the client loses the response, but a write that has started continues,
//! and its latches are held until its outcome is known.

use std::sync::Arc;

use bytes::Bytes;
use engine::WriteBatch;
use proto::RegionId;
use proto::kvrpcpb::Context;

use crate::budget::{Budget, RequestContext, Unlimited};
use crate::error::{Abort, KeyError, Result};
use crate::latches::{Keys, LatchGuard, Latches};
use crate::limits::Limits;
use crate::pushes::RejectedCommits;
use crate::read_phase::{OfCommand, OfQuery, ReadExecutor, ReadPhase, ReadPool, Short, Source};
use crate::recovery::Recovery;
use crate::storage::{Changes, Reader, Storage};
use crate::timestamps::{Oracle, Timestamps};
use crate::txn::one_phase::Writer;
use crate::txn::{
    Command, DeleteRange, Heartbeat, LockTable, LocksFound, Mutation, Paged, Prewrite, Prewritten,
    Query, ResolveLock, Rollback, ScanLocks, View,
};
use crate::waits::LockWaits;
use crate::watch::Watched;
use crate::yield_now::YieldNow;

/// Executes raw and transactional requests on a storage.
pub struct Kv {
    storage: Arc<dyn Storage>,
    pub(crate) oracle: Oracle,
    pub(crate) recovery: Option<Arc<dyn Recovery>>,
    pub(crate) waits: LockWaits,
    pub(crate) watched: Watched,
    pub(crate) latches: Arc<Latches>,
    /// Raw keys have their own latches, because they are independent of transactional keys with the same bytes.
    pub(crate) raw_latches: Arc<Latches>,
    pub(crate) locks: Arc<LockTable>,
    pub(crate) rejected_commits: RejectedCommits,
    reads: ReadExecutor,
    limits: Limits,
}

impl Kv {
    /// Creates a `Kv`. A storage has only one, because another one would not know its latches.
    pub fn new(storage: Arc<dyn Storage>, limits: Limits) -> Self {
        let locks = Arc::<LockTable>::default();
        Kv {
            storage,
            oracle: Oracle::default(),
            recovery: None,
            waits: LockWaits::new(limits.lock_waiters),
            watched: Watched::new(limits.change_waiters),
            latches: Latches::new(limits.waiting_commands),
            raw_latches: Latches::new(limits.waiting_commands),
            rejected_commits: RejectedCommits::default(),
            reads: ReadExecutor::new(Arc::clone(&locks), limits),
            locks,
            limits,
        }
    }

    /// Sets the source of timestamps, without which all transactions commit in two phases.
    #[must_use]
    pub fn with_timestamps(mut self, timestamps: Arc<dyn Timestamps>) -> Self {
        self.oracle = Oracle::new(timestamps);
        self
    }

    /// Sets the access to other regions, without which the locks of an async commit never expire.
    #[must_use]
    pub fn with_recovery(mut self, recovery: Arc<dyn Recovery>) -> Self {
        self.recovery = Some(recovery);
        self
    }

    /// Sets the threads for reads that miss the block cache.
    #[must_use]
    pub fn with_read_pool(mut self, pool: Arc<dyn ReadPool>) -> Self {
        self.reads.pool = Some(pool);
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

    /// Waits for the published commits that a read may have to see. The read takes its snapshot afterwards.
    pub(crate) async fn await_commits(
        &self,
        context: &Context,
        (keys, version): (Keys<'_>, u64),
    ) -> Result<()> {
        if let Some(commits) = self.latches.commits(RegionId::new(context.region_id), keys, version)
        {
            util::mark!("a read waits for a one-phase commit");
            self.await_as_leader(context, commits).await?;
        }
        Ok(())
    }

    /// A partitioned former leader never learns the outcome of its writes, so it returns its region error instead.
    pub(crate) async fn await_as_leader(
        &self,
        context: &Context,
        writes: impl Future<Output = ()>,
    ) -> Result<()> {
        self.storage.snapshot(context).await?;
        writes.await;
        Ok(())
    }

    pub(crate) async fn snapshot_at(
        &self,
        context: &Context,
        version: u64,
    ) -> Result<Arc<dyn Reader>> {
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
        Ok(self.read_phase(OfQuery(query), &reader, context.budget).await?.1)
    }

    /// Executes a request that writes.
    pub async fn run<'a, C: Command>(
        &self,
        context: impl Into<RequestContext<'a>>,
        command: C,
    ) -> Result<C::Output> {
        command.check(&self.limits)?;
        self.oracle.check_issued(command.newest_ts()).await?;
        self.perform(context.into(), command).await
    }

    /// Executes a prewrite. Unlike a [`Command`], it may wait for a timestamp between its read phase and its write.
    pub async fn prewrite<'a>(
        &self,
        context: impl Into<RequestContext<'a>>,
        mut prewrite: Prewrite,
    ) -> Result<Prewritten> {
        prewrite.check(&self.limits)?;
        self.oracle.check_issued(prewrite.newest_ts()).await?;
        prewrite.ttl = self.oracle.limit_ttl(&self.limits, prewrite.start_ts, prewrite.ttl);
        self.perform_prewrite(context.into(), prewrite).await
    }

    /// Executes a prewrite that has been checked.
    pub(crate) async fn perform_prewrite(
        &self,
        context: RequestContext<'_>,
        mut prewrite: Prewrite,
    ) -> Result<Prewritten> {
        // A retry must reach a key with its commit record before the list of conflicts is full.
        prewrite.mutations.sort_by_key(Mutation::only_checks);
        let latches = self.latches.acquire(prewrite.keys())?.await;
        let reader = self.storage.snapshot(context.region).await?;
        let (prewrite, checked) = self.read_phase(prewrite, &reader, context.budget).await?;
        let writer = Writer {
            region: RegionId::new(context.region.region_id),
            reader: &*reader,
            latches: &latches,
            oracle: &self.oracle,
            limits: &self.limits,
            budget: context.budget,
        };
        let outcome = prewrite.decide(checked, &writer).await?;
        let is_rejected = matches!(outcome.response, Prewritten::Rejected(_));
        self.notify((!is_rejected).then_some(prewrite.start_ts), || prewrite.keys());
        self.write(context.region, reader, outcome.writes, latches).await?;
        Ok(outcome.response)
    }

    /// Extends the time to live of a primary lock, and returns the new one.
    pub async fn heartbeat(&self, context: &Context, mut heartbeat: Heartbeat) -> Result<u64> {
        heartbeat.ttl = self.oracle.limit_ttl(&self.limits, heartbeat.start_ts, heartbeat.ttl);
        self.run(context, heartbeat).await
    }

    /// Executes a checked request in pages, and returns its final state.
    async fn run_pages<P: Paged>(&self, context: &Context, mut request: P) -> Result<P> {
        loop {
            let reader = self.storage.snapshot(context).await?;
            let find = Short(move |view: &View<'_>| {
                let mut advanced = request.clone();
                Ok((advanced.find(view)?, advanced))
            });
            let (_, (page, advanced)) = self.read_phase(find, &reader, &Unlimited).await?;
            drop(reader);
            request = advanced;
            request.done(self.perform(context.into(), page).await?);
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
        command: C,
    ) -> Result<C::Output> {
        let latches = self.latches.acquire(command.keys())?.await;
        let reader = self.storage.snapshot(context.region).await?;
        let (OfCommand(command), outcome) =
            self.read_phase(OfCommand(command), &reader, context.budget).await?;
        self.notify(command.unlocks(&outcome.response), || command.keys());
        self.write(context.region, reader, outcome.writes, latches).await?;
        Ok(outcome.response)
    }

    pub(crate) fn read_phase<R: ReadPhase>(
        &self,
        request: R,
        reader: &Arc<dyn Reader>,
        budget: &dyn Budget,
    ) -> impl Future<Output = Result<(R, R::Output)>> {
        self.reads.run(request, Source { reader, safe_point: self.storage.safe_point() }, budget)
    }

    /// Releases the pessimistic locks of the transaction `unlocked` on latched keys, and wakes the waiters for the keys.
    fn notify(&self, unlocked: Option<u64>, keys: impl Fn() -> Vec<Bytes>) {
        if let Some(start_ts) = unlocked {
            // From here on the latches protect the keys. If the write fails, the locks are lost, which is safe.
            self.locks.release(start_ts, u64::MAX, &keys);
        }
        self.waits.wake(keys);
    }

    /// Writes the changes that were computed from `reader`.
    pub(crate) async fn write(
        &self,
        context: &Context,
        reader: Arc<dyn Reader>,
        batch: WriteBatch,
        latches: LatchGuard,
    ) -> Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let stamp = reader.stamp();
        drop(reader);
        let _wakes = self.watched.before_write(RegionId::new(context.region_id), &batch);
        self.storage.write(context, Changes::new(stamp, batch, Some(latches))).await
    }
}

/// Returns the earlier of two ends, each of which may be empty for "no end". A range latch must end with its region,
/// or it would block the writers of other regions.
pub(crate) fn earlier_end(end: Bytes, other: Bytes) -> Bytes {
    if proto::region::ends_within(&end, &other) { end } else { other }
}

/// Requests that consist of several commands.
impl Kv {
    /// Rolls back any number of keys.
    pub async fn rollback(&self, context: &Context, rollback: Rollback) -> Result<()> {
        rollback.check(&self.limits)?;
        self.oracle.check_issued(rollback.start_ts).await?;
        for page in rollback.pages() {
            self.rollback_page(context, page).await?;
            YieldNow::default().await;
        }
        Ok(())
    }

    /// Resolves all locks of a transaction in the region.
    pub async fn resolve_lock(&self, context: &Context, resolve: ResolveLock) -> Result<()> {
        resolve.check(&self.limits)?;
        self.oracle.check_issued(resolve.newest_ts()).await?;
        self.run_pages(context, resolve).await.map(drop)
    }

    /// Deletes the part of a range that is in the region. Returns whether a lock or a newer commit remains there.
    pub async fn delete_range(&self, context: &Context, mut range: DeleteRange) -> Result<bool> {
        range.check(&self.limits)?;
        self.oracle.check_issued(range.version).await?;
        let region_end = self.storage.snapshot(context).await?.end();
        range.end = earlier_end(range.end, codec::boundary::first_key(&region_end).into());
        let region = RegionId::new(context.region_id);
        let mut has_remainder = false;
        loop {
            let latches = self.latches.acquire_range(&range.start, &range.end).await;
            let reader = self.storage.snapshot(context).await?;
            let (_, outcome) = self.read_phase(range.clone(), &reader, &Unlimited).await?;
            let stamp = reader.stamp();
            drop(reader);
            if !outcome.writes.is_empty() {
                // As for a one-phase commit, a reader with a later timestamp waits. So no watch passes the delete.
                latches.publish(region, 0);
                let now = self.oracle.next_or(range.version).await?;
                let _wakes = self.watched.before_range_delete(region, &range, now);
                let changes = Changes::new(stamp, outcome.writes, Some(latches));
                self.storage
                    .write(context, Changes { range_deleted_at: Some(now), ..changes })
                    .await?;
            }
            has_remainder |= outcome.response.has_remainder;
            let Some(next) = outcome.response.next else { return Ok(has_remainder) };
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
        // An async commit may already have its commit timestamp, although a lock is not written yet.
        self.await_commits(context.region, (Keys::Range(&scan.start, &scan.end), scan.max_ts))
            .await?;
        let reader = self.storage.snapshot(context.region).await?;
        Ok(self.read_phase(scan, &reader, context.budget).await?.1)
    }

    /// Raises the safe point, which never decreases, and returns the new one.
    pub async fn raise_safe_point(&self, safe_point: u64) -> Result<u64> {
        self.storage.raise_safe_point(safe_point).await
    }

    /// Deletes the versions that only snapshots before `safe_point` see, and returns the number of
    /// deleted records. The safe point must already be raised to this value. This runs a whole pass, for
    /// tests; a store has a [`GcWorker`](crate::GcWorker).
    #[cfg(any(test, feature = "testing"))]
    pub async fn collect_garbage(&self, context: &Context, safe_point: u64) -> Result<u64> {
        use crate::error::Error;
        use crate::txn::gc::{GC_PAGE_RECORDS, Pass};

        if safe_point > self.storage.safe_point() {
            return Err(Error::invalid("the safe point must be raised before garbage collection"));
        }
        let mut pass = Pass::new(safe_point);
        while !pass.is_finished {
            let reader = self.storage.snapshot(context).await?;
            pass.collect_page(&*self.storage, context, &*reader, GC_PAGE_RECORDS).await?;
        }
        Ok(pass.counts.removed)
    }
}
