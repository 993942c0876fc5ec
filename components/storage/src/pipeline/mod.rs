//! Executes requests. All that read take the same steps. A [raw](crate::raw) put or delete only latches and writes.
//!
//! ```text
//!   Query:    check -> await commits -> snapshot -> read phase -------------------------> respond
//!   Command:  check -> latch its keys -> snapshot -> read phase -> [timestamp] -> write -> respond
//! ```
//!
//! All waiting happens here, for latches, snapshots, timestamps and writes, and it never blocks a thread. Long
//! work yields regularly, so that other requests can run. If a client disconnects, the future of
//! its request is dropped. Then the client loses the response, but a write that has started continues,
//! and its latches are held until its outcome is known.

pub mod latches;
mod miss_rate;
mod observer;
mod read_phase;
mod request;
pub(crate) mod timestamps;
mod writer;
mod yield_now;

use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, WriteBatch};
use proto::RegionId;
use proto::Timestamp;
use proto::kvrpcpb::Context;

pub use self::latches::{Keys, LatchGuard, Latches};
pub(crate) use self::observer::{Decided, Observer, WriteGuard};
pub use self::read_phase::{DiskRead, ReadPool};
use self::read_phase::{ReadExecutor, Source};
use self::request::ReadKey;
pub use self::request::{
    Command, Decision, Latched, Outcome, Query, ReadKind, ReadPhase, Response, View,
};
use self::timestamps::Oracle;
pub use self::writer::Writer;
pub(crate) use self::yield_now::YieldNow;
use crate::backend::{Changes, Reader, Storage};
use crate::budget::{Budget, RequestContext, Unlimited};
use crate::error::{Abort, KeyError, Result};
use crate::limits::Limits;
use crate::lock_table::LockTable;
use crate::phases::RequestPhase;

/// The state that all requests to one storage share.
pub(crate) struct Pipeline {
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) limits: Limits,
    pub(crate) oracle: Oracle,
    pub(crate) latches: Arc<Latches>,
    /// Raw keys have their own latches, because they are independent of transactional keys with the same bytes.
    pub(crate) raw_latches: Arc<Latches>,
    observers: Vec<Arc<dyn Observer>>,
    reads: ReadExecutor,
}

impl Pipeline {
    pub(crate) fn new(
        storage: Arc<dyn Storage>,
        limits: Limits,
        locks: Arc<LockTable>,
        observers: Vec<Arc<dyn Observer>>,
    ) -> Self {
        Pipeline {
            storage,
            limits,
            oracle: Oracle::default(),
            latches: Latches::new(limits.waiting_commands),
            raw_latches: Latches::new(limits.waiting_commands),
            observers,
            reads: ReadExecutor::new(locks, limits),
        }
    }

    pub(crate) fn set_read_pool(&mut self, pool: Arc<dyn ReadPool>) {
        self.reads.pool = Some(pool);
    }

    /// Executes a request that reads.
    pub(crate) async fn read<Q: Query>(
        &self,
        context: RequestContext<'_>,
        query: Q,
    ) -> Result<Q::Output> {
        query.check(&self.limits)?;
        let (keys, version) = query.reads();
        self.await_commits(context.region, keys, version).await?;
        let reader = self.snapshot_at(context.region, query.version()).await?;
        Ok(self.read_phase(query, &reader, context.budget).await?.1)
    }

    /// Executes a request that writes.
    pub(crate) async fn run<C: Command>(
        &self,
        context: RequestContext<'_>,
        mut command: C,
    ) -> Result<Response<C>> {
        self.admit(&mut command).await?;
        self.perform(context, command).await
    }

    /// Checks a command, and limits the time for which its locks may block others.
    pub(crate) async fn admit(&self, command: &mut impl Command) -> Result<()> {
        command.check(&self.limits)?;
        self.oracle.check_issued(command.newest_ts()).await?;
        if let Some((start_ts, ttl)) = command.lock_ttl() {
            *ttl = self.oracle.limit_ttl(&self.limits, start_ts, *ttl);
        }
        Ok(())
    }

    /// Executes a command that has been admitted.
    pub(crate) async fn perform<C: Command>(
        &self,
        context: RequestContext<'_>,
        command: C,
    ) -> Result<Response<C>> {
        let latches = self.latch(command.latches()).await?;
        self.perform_latched(context, command, latches).await
    }

    /// Executes a command that has its latches.
    pub(crate) async fn perform_latched<C: Command>(
        &self,
        context: RequestContext<'_>,
        command: C,
        latches: LatchGuard,
    ) -> Result<Response<C>> {
        // The snapshot is taken under the latches, so it has the writes of all earlier commands on
        // these keys.
        let reader = self.storage.snapshot(context.region).await?;
        let (command, decision) = self.read_phase(command, &reader, context.budget).await?;
        let unlocks = command.unlocks(&decision);
        let region = RegionId::new(context.region.region_id);
        let mut writer = Writer {
            reader: &*reader,
            limits: &self.limits,
            budget: context.budget,
            // Latches do not stop other stores. So the write carries the term and the epoch of the
            // snapshot, and is rejected if the leader or the region has changed since.
            changes: Changes::new(reader.term_epoch(), WriteBatch::new(), None),
            storage: &*self.storage,
            region,
            latches: &latches,
            oracle: &self.oracle,
        };
        let Outcome { writes, response } = decision.finish(&command, &mut writer).await?;
        let mut changes = writer.changes;
        changes.batch = writes;
        // The write owns the latches from here on. If the client disconnects and this future is
        // dropped, the next command must still wait for the outcome of the write.
        changes.latches = Some(latches);
        drop(reader);
        let _guards = self.notify(&Decided {
            region,
            changes: &changes,
            latched: &|| command.latches(),
            may_release_locks: C::MAY_RELEASE_LOCKS,
            unlocks,
        });
        if !changes.batch.is_empty() {
            self.storage.write(context.region, changes).await?;
        }
        Ok(response)
    }

    pub(crate) async fn latch(&self, latched: Latched) -> Result<LatchGuard> {
        Ok(match latched {
            Latched::Keys(keys) => self.latches.acquire(keys)?.await,
            Latched::Range(start, end) => self.latches.acquire_range(&start, &end).await,
            Latched::RawKeys(keys) => {
                // Puts in flight hold no latch. The latch stops later puts, and the command then
                // waits for the earlier ones, so that no put is applied between its read and its
                // write.
                let guard = self.raw_latches.acquire(keys.clone())?.await;
                for key in &keys {
                    guard.await_blind_writes(key).await;
                }
                guard
            }
        })
    }

    /// Runs a read phase, and returns the request with its output.
    pub(crate) fn read_phase<R: ReadPhase>(
        &self,
        request: R,
        reader: &Arc<dyn Reader>,
        budget: &dyn Budget,
    ) -> impl Future<Output = Result<(R, R::Output)>> {
        RequestPhase::Read.begin();
        self.reads.run(request, Source { reader, safe_point: self.storage.safe_point() }, budget)
    }

    /// Reads the value of one key, as the engine has it.
    pub(crate) async fn read_key(
        &self,
        reader: &Arc<dyn Reader>,
        cf: Cf,
        key: Bytes,
    ) -> Result<Option<Bytes>> {
        Ok(self.read_phase(ReadKey { cf, key }, reader, &Unlimited).await?.1)
    }

    /// Runs a function as a read phase. Its result must be small.
    pub(crate) async fn look_up<T: Send + 'static>(
        &self,
        reader: &Arc<dyn Reader>,
        read: impl Fn(&View<'_>) -> Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        Ok(self.read_phase(read, reader, &Unlimited).await?.1)
    }

    /// Like [`look_up`](Self::look_up), for a function that may take long.
    pub(crate) async fn look_up_in_pool<T: Send + 'static>(
        &self,
        reader: &Arc<dyn Reader>,
        read: impl Fn(&View<'_>) -> Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        let source = Source { reader, safe_point: self.storage.safe_point() };
        let (_, attempt) = self.reads.run_in_pool(read, source, &Unlimited).await?;
        Ok(attempt?.0)
    }

    fn notify(&self, command: &Decided<'_>) -> Vec<WriteGuard<'_>> {
        self.observers.iter().filter_map(|observer| observer.before_write(command)).collect()
    }

    /// Waits for the published commits that a read may have to see. The read takes its snapshot afterwards.
    pub(crate) async fn await_commits(
        &self,
        context: &Context,
        keys: Keys<'_>,
        version: Timestamp,
    ) -> Result<()> {
        let region = RegionId::new(context.region_id);
        if let Some(commits) = self.latches.commits(region, keys, version) {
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
        RequestPhase::Locks.begin();
        writes.await;
        Ok(())
    }

    pub(crate) async fn snapshot_at(
        &self,
        context: &Context,
        version: Timestamp,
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
}
