//! The entry to this crate. Most requests are one [`Query`] or one [`Command`]. The others are loops around these,
//! raw writes, which need no snapshot, and waits for locks or changes.

use std::sync::Arc;

use bytes::Bytes;
use proto::RegionId;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::tinykvext::{ListUnlockedResponse, WaitFor};
use raftstore::Router;
use util::metrics::{Registry, Unit};

use crate::backend::{Reader, Storage, earlier_end};
use crate::budget::RequestContext;
use crate::error::{KeyError, RegionError, Result};
use crate::gc::unlocked;
use crate::limits::Limits;
use crate::pipeline::timestamps::{Oracle, Timestamps};
use crate::pipeline::{Command, Keys, Pipeline, Query, ReadPool, Response, View, YieldNow};
use crate::raw::RawKv;
use crate::txn::atomic::{Arrivals, Atomics, Bounds, Groups};
use crate::txn::pessimistic::Locks;
use crate::txn::pushes::RejectedCommits;
use crate::txn::recovery::{Recovery, Undecided, key_error, undecided};
use crate::txn::{
    Atomic, CheckStatus, Commit, DeleteRange, Evaluated, Locker, ResolveLock, Rollback, TxnStatus,
    boundary,
};
use crate::watch::{Watched, Watches};

/// Executes requests on a storage.
pub struct Kv {
    pub(crate) pipeline: Pipeline,
    pub(crate) locks: Arc<Locks>,
    groups: Groups,
    bounds: Arc<Bounds>,
    watched: Arc<Watched>,
    recovery: Option<Arc<dyn Recovery>>,
    rejected_commits: RejectedCommits,
}

impl Kv {
    /// Creates a `Kv`. A storage has only one, because another one would not know its latches.
    pub fn new(storage: Arc<dyn Storage>, limits: Limits) -> Self {
        let locks = Arc::new(Locks::new(limits.lock_waiters));
        let watched = Arc::<Watched>::default();
        let bounds = Arc::<Bounds>::default();
        let observers =
            vec![Arc::clone(&locks) as _, Arc::clone(&watched) as _, Arc::clone(&bounds) as _];
        let pipeline = Pipeline::new(storage, limits, Arc::clone(&locks.table), observers);
        Kv {
            pipeline,
            locks,
            groups: Groups::default(),
            bounds,
            watched,
            recovery: None,
            rejected_commits: RejectedCommits::default(),
        }
    }

    /// Sets the source of timestamps, without which all transactions commit in two phases.
    #[must_use]
    pub fn with_timestamps(mut self, timestamps: Arc<dyn Timestamps>) -> Self {
        self.pipeline.oracle = Oracle::new(timestamps);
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
        self.pipeline.set_read_pool(pool);
        self
    }

    /// Registers the metrics.
    pub fn register_metrics(&self, registry: &Registry) {
        let help = "Atomic operations that have written without a seek for the newest record";
        self.bounds.skipped.get_or_init(|| registry.counter("blind_writes", Unit::Count, help));
    }

    /// Returns the storage.
    pub fn storage(&self) -> &Arc<dyn Storage> {
        &self.pipeline.storage
    }

    /// Returns the maximum sizes of requests and responses.
    pub fn limits(&self) -> &Limits {
        &self.pipeline.limits
    }

    /// Returns the interface for raw keys.
    pub fn raw(&self) -> RawKv<'_> {
        RawKv::new(&self.pipeline)
    }

    /// Returns the interface for pessimistic locks.
    pub fn locker(&self) -> Locker<'_> {
        Locker { pipeline: &self.pipeline, locks: &self.locks }
    }

    /// Returns the interface for watches.
    pub fn watches(&self) -> Watches<'_> {
        Watches { pipeline: &self.pipeline, watched: &self.watched }
    }

    /// Executes a request that reads.
    pub fn read<'a, Q: Query>(
        &'a self,
        context: impl Into<RequestContext<'a>>,
        query: Q,
    ) -> impl Future<Output = Result<Q::Output>> {
        self.pipeline.read(context.into(), query)
    }

    /// Executes a request that writes.
    pub fn run<'a, C: Command>(
        &'a self,
        context: impl Into<RequestContext<'a>>,
        command: C,
    ) -> impl Future<Output = Result<Response<C>>> {
        self.pipeline.run(context.into(), command)
    }

    /// Executes an [atomic operation](crate::txn::atomic). It may share its write with others of the same `arrivals`.
    pub fn atomic<'a>(
        &'a self,
        context: impl Into<RequestContext<'a>>,
        atomic: Atomic,
        arrivals: Option<&'a Arrivals>,
    ) -> impl Future<Output = Result<Evaluated>> {
        self.atomics().run(context.into(), atomic, arrivals)
    }

    fn atomics(&self) -> Atomics<'_> {
        let Kv { pipeline, locks, groups, bounds, .. } = self;
        Atomics { pipeline, waits: &locks.waits, groups, bounds }
    }

    /// Returns a snapshot for reads at `version`, for callers such as the coprocessor.
    pub async fn reader(&self, context: &Context, version: Timestamp) -> Result<Arc<dyn Reader>> {
        self.pipeline.await_commits(context, Keys::Range(b"", b""), version).await?;
        self.pipeline.snapshot_at(context, version).await
    }

    /// Executes the commit of a transaction that readers can [push](crate::txn::pushes).
    pub async fn commit(&self, context: &Context, commit: Commit) -> Result<()> {
        let result = self.run(context, commit).await;
        if let Some(KeyError::CommitTsExpired { start_ts, .. }) = key_error(&result) {
            self.rejected_commits.insert(*start_ts);
        }
        result
    }

    /// Rolls back any number of keys.
    pub async fn rollback(&self, context: &Context, rollback: Rollback) -> Result<()> {
        rollback.check(self.limits())?;
        self.pipeline.oracle.check_issued(rollback.start_ts).await?;
        for page in rollback.pages() {
            self.rollback_page(context, page).await?;
            YieldNow::default().await;
        }
        Ok(())
    }

    /// Returns the status of a transaction, and recovers it if necessary.
    pub async fn check_status(
        &self,
        context: &Context,
        mut check: CheckStatus,
    ) -> Result<TxnStatus> {
        check.options.is_committing = self.rejected_commits.contains(check.lock_ts);
        let first = self.run(context, check.clone()).await;
        let Some((lock, recovery)) = undecided(&check, &first).zip(self.recovery.as_ref()) else {
            return first;
        };
        recovery.recover(lock, check.current_ts).await?;
        let second = self.run(context, check.clone()).await;
        if let Some(Undecided::AsyncPrimary(..)) = undecided(&check, &second) {
            // A client that sees an expired lock would decide by itself, and TiKV's Rust client does that wrongly.
            return Err(RegionError::Busy("the transaction is being recovered").into());
        }
        second
    }

    /// Like [`check_status`](Self::check_status). A check that follows a lost response may share its write with other checks,
    /// and with atomic operations.
    pub async fn check_status_in_group(
        &self,
        context: RequestContext<'_>,
        mut check: CheckStatus,
        arrivals: Option<&Arrivals>,
    ) -> Result<TxnStatus> {
        if check.ends_transaction()
            && let Some(status) = self.atomics().check(context, &mut check, arrivals).await?
        {
            return Ok(status);
        }
        self.check_status(context.region, check).await
    }

    /// Rolls back keys in one write.
    async fn rollback_page(&self, context: &Context, page: Rollback) -> Result<()> {
        let first = self.pipeline.perform(context.into(), page.clone()).await;
        let (Some(KeyError::Locked(locked)), Some(recovery)) = (key_error(&first), &self.recovery)
        else {
            return first;
        };
        recovery.recover(Undecided::Aborted(locked.clone()), Timestamp::MAX).await?;
        let second = self.pipeline.perform(context.into(), page).await;
        if let Some(KeyError::Locked(_)) = key_error(&second) {
            // A late prewrite has written another lock.
            return Err(RegionError::Busy("the transaction is being rolled back").into());
        }
        second
    }

    /// Resolves all locks of a transaction in the region. The keys of each page are found in one snapshot, and then
    /// resolved under latches with a new one.
    pub async fn resolve_lock(&self, context: &Context, mut resolve: ResolveLock) -> Result<()> {
        resolve.check(self.limits())?;
        self.pipeline.oracle.check_issued(resolve.newest_ts()).await?;
        loop {
            let reader = self.storage().snapshot(context).await?;
            let find = move |view: &View<'_>| {
                let mut rest = resolve.clone();
                Ok((rest.find(view)?, rest))
            };
            let (page, rest) = self.pipeline.look_up(&reader, find).await?;
            drop(reader);
            self.pipeline.perform(context.into(), page).await?;
            if rest.is_finished() {
                return Ok(());
            }
            resolve = rest;
            YieldNow::default().await;
        }
    }

    /// Deletes the part of a range that is in the region. Returns whether a lock or a newer commit remains there.
    pub async fn delete_range(&self, context: &Context, mut range: DeleteRange) -> Result<bool> {
        self.pipeline.admit(&mut range).await?;
        let region_end = self.storage().snapshot(context).await?.end();
        range.end = earlier_end(range.end, codec::boundary::first_key(&region_end).into());
        let mut has_remainder = false;
        loop {
            let deleted = self.pipeline.perform(context.into(), range.clone()).await?;
            has_remainder |= deleted.has_remainder;
            let Some(next) = deleted.next else { return Ok(has_remainder) };
            range.start = next;
        }
    }

    /// Returns the boundary at which to split a region, as near to `wanted` as possible.
    pub async fn choose_boundary(&self, context: &Context, wanted: &[u8]) -> Result<Bytes> {
        boundary::choose(&self.pipeline, context, wanted).await
    }

    /// Advances the time of all waiting requests by [`WAIT_TICK`](crate::WAIT_TICK). Returns the wait-for edges that may
    /// be part of a deadlock.
    pub fn tick(&self) -> Vec<WaitFor> {
        self.watched.tick(&**self.storage());
        self.locks.waits.tick()
    }

    /// Returns a page of the replicas that have applied their whole log, have no lock, and are not about to write one
    /// for an async commit. A replica that cannot be read is left out; the GC round then asks its leader.
    pub fn list_unlocked(&self, router: &Router, start_id: RegionId) -> ListUnlockedResponse {
        unlocked::list(&self.pipeline.latches, router, start_id)
    }

    /// Raises the safe point, which never decreases, and returns the new one.
    pub async fn raise_safe_point(&self, safe_point: Timestamp) -> Result<Timestamp> {
        self.pipeline.storage.raise_safe_point(safe_point).await
    }

    /// Deletes the versions that only snapshots before `safe_point` see, and returns the number of
    /// deleted records. The safe point must already be raised to this value. This runs a whole pass, for
    /// tests; a store has a [`GcWorker`](crate::GcWorker).
    #[cfg(any(test, feature = "testing"))]
    pub async fn collect_garbage(&self, context: &Context, safe_point: Timestamp) -> Result<u64> {
        use crate::error::Error;
        use crate::gc::{GC_PAGE_RECORDS, Pass};

        if safe_point > self.pipeline.storage.safe_point() {
            return Err(Error::invalid("the safe point must be raised before garbage collection"));
        }
        let mut pass = Pass::new(safe_point);
        while !pass.is_finished {
            let reader = self.pipeline.storage.snapshot(context).await?;
            pass.collect_page(&*self.pipeline.storage, context, &*reader, GC_PAGE_RECORDS).await?;
        }
        Ok(pass.counts.removed)
    }
}
