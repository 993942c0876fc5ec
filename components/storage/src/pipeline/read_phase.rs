//! The read phase of a request, and its retry after a block cache miss.
//!
//! ```text
//!   gRPC thread   latch, snapshot ── read phase, cache only ── miss ─┐              ┌─► write, respond
//!   read pool                                                        └─ read phase ─┘
//! ```
//!
//! The gRPC threads also carry Raft's messages, so they must not wait for the disk. A request whose data is in memory
//! needs no other thread. Otherwise only its [`ReadPhase`] runs again, on the same snapshot and under the same latches.
//!
//! If the data is much larger than the cache, the first attempt is wasted. So short reads skip it while most of them
//! [miss](MissRate).

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use parking_lot::Mutex;
use proto::Timestamp;

use super::miss_rate::MissRate;
use super::{ReadKind, ReadPhase, View};
use crate::backend::{Pending, Reader};
use crate::budget::Budget;
use crate::error::Result;
use crate::limits::Limits;
use crate::lock_table::{LockChange, LockTable, StagedLocks};
use crate::phases::{Stopwatch, count_skipped};

/// A read that may block its thread. It is pending only to yield, so it can be polled again immediately.
pub type DiskRead = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Threads that may wait for the disk.
pub trait ReadPool: Send + Sync {
    /// Runs `read` to its end.
    fn run(&self, read: DiskRead, kind: ReadKind) -> Pending<'_, ()>;
}

/// Runs read phases.
pub(super) struct ReadExecutor {
    locks: Arc<LockTable>,
    limits: Limits,
    /// Without a pool, the calling thread waits for the disk.
    pub(crate) pool: Option<Arc<dyn ReadPool>>,
    short_misses: MissRate,
}

/// A snapshot, and the safe point that was read after it was taken.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) reader: &'a Arc<dyn Reader>,
    pub(super) safe_point: Timestamp,
}

impl ReadExecutor {
    pub(super) fn new(locks: Arc<LockTable>, limits: Limits) -> Self {
        ReadExecutor { locks, limits, pool: None, short_misses: MissRate::default() }
    }

    /// Runs a read phase, and applies its changes of pessimistic locks. Returns the request with its output.
    pub(super) async fn run<R: ReadPhase>(
        &self,
        request: R,
        source: Source<'_>,
        budget: &dyn Budget,
    ) -> Result<(R, R::Output)> {
        // Only short reads keep a miss rate. A long read always tries the cache first.
        let misses = (R::KIND == ReadKind::Short).then_some(&self.short_misses);
        let cached = {
            let mut attempt = pin!(self.attempt(&request, source, budget));
            if self.pool.is_none() {
                // There is no other thread, so this one waits for the disk.
                Some(attempt.await)
            } else if misses.is_some_and(MissRate::should_skip_cache) {
                None
            } else {
                let cached = from_cache(attempt.as_mut()).await;
                if let Some(misses) = misses {
                    misses.record(cached.is_none());
                }
                cached
            }
        };
        let (request, result) = match cached {
            Some(result) => (request, result),
            None => Box::pin(self.run_in_pool(request, source, budget)).await?,
        };
        let (output, changes) = result?;
        // An attempt only stages its changes of locks, so an attempt that has missed the cache or
        // has failed leaves nothing behind.
        self.locks.apply(&**source.reader, changes);
        Ok((request, output))
    }

    async fn attempt<R: ReadPhase>(
        &self,
        request: &R,
        source: Source<'_>,
        budget: &dyn Budget,
    ) -> Attempt<R> {
        let locks = StagedLocks::new(&self.locks);
        let Source { reader, safe_point } = source;
        let view =
            View { reader: &**reader, locks: &locks, safe_point, limits: self.limits, budget };
        let output = request.execute(&view).await?;
        Ok((output, locks.into_changes()))
    }

    pub(super) async fn run_in_pool<R: ReadPhase>(
        &self,
        request: R,
        source: Source<'_>,
        budget: &dyn Budget,
    ) -> Result<(R, Attempt<R>)> {
        let (Some(pool), Some(budget)) = (&self.pool, budget.for_retry()) else {
            let result = self.attempt(&request, source, budget).await;
            return Ok((request, result));
        };
        let executor = ReadExecutor::new(Arc::clone(&self.locks), self.limits);
        let reader = Arc::clone(source.reader);
        let safe_point = source.safe_point;
        let done = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&done);
        let read = async move {
            let source = Source { reader: &reader, safe_point };
            // The stopwatch of the request is on another thread.
            let mut stopwatch = Stopwatch::start();
            let result = {
                let mut attempt = pin!(executor.attempt(&request, source, &*budget));
                poll_fn(|context| stopwatch.run(|| attempt.as_mut().poll(context))).await
            };
            *slot.lock() = Some((request, result, stopwatch.skipped_versions()));
        };
        pool.run(Box::pin(read), R::KIND).await?;
        let (request, result, skipped) =
            done.lock().take().expect("the pool has run the read to its end");
        count_skipped(skipped);
        Ok((request, result))
    }
}

/// The output of a read phase, and the changes that it has staged.
type Attempt<R> = Result<(<R as ReadPhase>::Output, Vec<LockChange>)>;

/// Runs `read` until it misses the block cache.
fn from_cache<F: Future>(mut read: Pin<&mut F>) -> impl Future<Output = Option<F::Output>> {
    poll_fn(move |context| {
        match engine::cache_only(|| read.as_mut().poll(context)) {
            Some(Poll::Ready(output)) => Poll::Ready(Some(output)),
            Some(Poll::Pending) => Poll::Pending,
            // The read needed a file, so whatever it has returned is discarded.
            None => Poll::Ready(None),
        }
    })
}
