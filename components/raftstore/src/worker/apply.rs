//! Applying committed entries, in one batch for all regions.
//!
//! The worker does not sync the data of each batch, because the log protects the data. The applied index is in the
//! same batch as the changes that it covers, so after a crash the store applies exactly the entries after it again.
//! A batch that changes the state of a region is synced before the worker reports it.
//!
//! After a failure, the worker keeps the replies to its clients until the raft thread has ended. A client that learns
//! that the outcome of its write is unknown releases its latches. The next command would then read the data without
//! this write, although its entry is committed, and the raft thread would still accept what the command decides.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use engine::{Cf, Durability, Engine, WriteBatch};
use prost::Message as _;
use proto::RegionId;
use proto::eraftpb::Entry;
use proto::metapb::Region;
use slog::{Logger, error, info};
use util::fatal::Fatal;
use util::progress::ProgressTracker;
use util::reply::Reply;
use util::worker::{Runner, Tasks};

use crate::apply::{Applier, ApplyContext, Executed, changes_region, ingest_bulk};
use crate::error::{Error, Result};
use crate::keys;
use crate::message::{
    AdminResponse, Applied, CommandResponse, CommandResult, Completion, Effect, Proposal,
    RegionSnapshot, respond_to_all,
};
use crate::metrics::ApplyMetrics;
use crate::router::Router;
use crate::safe_point;
use crate::state::{self, ApplyingState};
use crate::storage::cleared_by;
use crate::task::ApplyTask;

/// Size in bytes at which a batch is written. The last entry may make the batch larger.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The owner of the state machines of all regions of a store.
pub struct ApplyWorker {
    kv: Arc<dyn Engine>,
    router: Router,
    completions: Tasks<Completion>,
    metrics: ApplyMetrics,
    tracker: ProgressTracker,
    log: Logger,
    ingest_bytes_min: usize,
    appliers: BTreeMap<RegionId, Applier>,
    context: ApplyContext,
    /// Regions with changes in the batch.
    touched: Vec<RegionId>,
    /// The clients that get their responses after the next write.
    waiting: Vec<(Vec<Reply<CommandResult>>, PendingResponse)>,
    /// Some of these clients have read through the log.
    has_reads: bool,
    /// The disk has failed, or the worker has panicked. It does nothing more.
    has_failed: bool,
    /// The panic, which is resumed after the raft thread has ended.
    panic: Option<Box<dyn Any + Send>>,
    /// The tasks that the failed worker has not finished, with the replies to their clients.
    unfinished: Vec<ApplyTask>,
}

/// The response that clients get after the next write.
enum PendingResponse {
    Result(CommandResult),
    /// A snapshot of the region, taken after the write.
    Snapshot {
        region: Region,
        term: u64,
    },
}

impl ApplyWorker {
    /// Creates a worker without regions.
    pub(crate) fn new(
        kv: Arc<dyn Engine>,
        router: Router,
        completions: Tasks<Completion>,
        metrics: ApplyMetrics,
        tracker: ProgressTracker,
        log: Logger,
    ) -> Self {
        ApplyWorker {
            kv,
            router,
            completions,
            metrics,
            tracker,
            log,
            ingest_bytes_min: usize::MAX,
            appliers: BTreeMap::new(),
            context: ApplyContext::default(),
            touched: Vec::new(),
            waiting: Vec::new(),
            has_reads: false,
            has_failed: false,
            panic: None,
            unfinished: Vec::new(),
        }
    }

    /// Ingests sorted writes of at least `bytes` as files. See [`crate::Config::ingest_size_min`].
    pub(crate) fn with_ingestion_from(mut self, bytes: usize) -> Self {
        self.ingest_bytes_min = bytes;
        self
    }

    /// Sends all further results to `completions`. Returns the previous receiver, so that a test can stand between
    /// the worker and the raft thread.
    pub fn report_to(&mut self, completions: Tasks<Completion>) -> Tasks<Completion> {
        std::mem::replace(&mut self.completions, completions)
    }

    /// Executes a task, and takes the replies that get their responses after the next write.
    fn do_task(&mut self, task: &mut ApplyTask) -> Result<()> {
        match task {
            ApplyTask::Register { peer, region, state, term } => {
                let applier = Applier::new(*peer, region.clone(), std::mem::take(state), *term);
                self.appliers.insert(applier.region_id(), applier);
            }
            ApplyTask::Entries { region, entries, proposals } => {
                self.apply(*region, entries, proposals)?;
            }
            ApplyTask::Stop { region, has_data, applying } => {
                self.stop(*region, *has_data, std::mem::take(applying))?;
            }
            ApplyTask::Destroy { region, peer, tombstone } => {
                self.destroy(*region, tombstone)?;
                self.report(Completion::Destroyed { region: *region, peer: *peer });
            }
            ApplyTask::Probe => {
                let mut batch = WriteBatch::new();
                batch.delete(Cf::Local, keys::PROBE);
                self.kv.write(&batch, Durability::Synced)?;
                self.report(Completion::Probed);
            }
        }
        Ok(())
    }

    fn apply(
        &mut self,
        region: RegionId,
        entries: &[Entry],
        proposals: &mut [Proposal],
    ) -> Result<()> {
        let mut proposals = proposals.iter_mut().peekable();
        for entry in entries {
            self.finish_reads_before(region, entry)?;
            let is_large = entry.data.len() >= self.ingest_bytes_min;
            if is_large {
                // The entry may be ingested as files, and then the batch must contain nothing else.
                self.write()?;
            }
            // The raft thread hands over entries until it learns that an earlier one has removed the peer.
            let Some(applier) = self.appliers.get_mut(&region) else { return Ok(()) };
            if applier.is_destroyed() {
                return Ok(());
            }
            let executed = applier.apply(entry, Some(&*self.kv), &mut self.context)?;
            if is_large {
                ingest_bulk(&*self.kv, &mut self.context.batch, self.ingest_bytes_min)?;
            }
            let absorbed = applier.absorbed_by(&executed);
            let is_hashed = matches!(executed, Executed::Admin(AdminResponse::ComputeHash { .. }));
            if self.touched.last() != Some(&region) && !self.touched.contains(&region) {
                self.touched.push(region);
            }
            let is_for = |proposal: &&mut Proposal| {
                proposal.index == entry.index && proposal.term == entry.term
            };
            if let Some(proposal) = proposals.next_if(is_for) {
                self.has_reads |= matches!(executed, Executed::Read);
                let replies = std::mem::take(&mut proposal.replies);
                self.waiting.push((replies, respond(executed, applier.region(), entry.term)));
            }
            if let Some(source) = absorbed {
                // No later entry of the source may overwrite its tombstone.
                let source = self.appliers.remove(&source).expect("the store has the source");
                self.appliers.entry(region).and_modify(|target| target.absorb(&source));
            }
            if self.context.batch.size_bytes() > BATCH_BYTES_MAX || is_hashed {
                self.write()?;
            }
            if is_hashed && let Some(applier) = self.appliers.get(&region) {
                // The batch was just written, so every replica hashes the data as of exactly this entry.
                let region = Arc::new(applier.region().clone());
                let data =
                    RegionSnapshot { region, term: entry.term, snapshot: self.kv.snapshot()? };
                self.report(Completion::HashWanted { index: entry.index, data });
            }
        }
        assert!(
            proposals.next().is_none(),
            "`Proposals::take_through` returns only proposals whose index and term an entry has"
        );
        Ok(())
    }

    /// Writes the batch and responds to its reads, if they must not see the effects of `entry`. A read through the log
    /// gets its snapshot only after the batch is written, so it also sees the later entries of that batch.
    fn finish_reads_before(&mut self, region: RegionId, entry: &Entry) -> Result<()> {
        if !self.has_reads {
            return Ok(());
        }
        if changes_region(entry) {
            // The entry may delete the data that an earlier entry is to read.
            util::mark!("written before an entry that changes the region");
            self.write()?;
        } else if self.begins_term(region, entry) {
            // A read of an earlier term must not return what a later leader has written. That leader may
            // serve reads under its lease as soon as it has applied this entry, and may not have applied
            // its own writes yet. Then the next client would read an older value.
            util::mark!("written before the first entry of a later term");
            self.write()?;
        }
        Ok(())
    }

    /// Whether an entry is the first of its term.
    fn begins_term(&self, region: RegionId, entry: &Entry) -> bool {
        let Some(applier) = self.appliers.get(&region) else { return false };
        let (_, applied_term) = applier.applied();
        applied_term < entry.term
    }

    /// Applies no more entries of a region, and writes the applying state of the snapshot that will replace its data.
    fn stop(
        &mut self,
        region: RegionId,
        has_data: bool,
        mut applying: Box<ApplyingState>,
    ) -> Result<()> {
        self.write()?;
        let applier = self.appliers.remove(&region);
        if has_data && applier.is_none() {
            // The last entry before the snapshot has removed the peer and written its tombstone.
            util::mark!("a snapshot for a peer that has just been removed");
            return Ok(());
        }
        let Some(new_region) = &applying.region else {
            return Err(Error::corrupt("applying state", region, "it has no region"));
        };
        assert_eq!(new_region.region_id(), region, "a snapshot is of its own region");
        // The range to clear is known only now, because the entries before the snapshot may have changed the
        // region.
        let cleared = cleared_by(applier.as_ref().map(Applier::region), new_region);
        // The source of a merge ends in the batch after which its target can no longer apply Commit.
        let source_id = applier.and_then(|target| target.source_replaced_by(new_region));
        let source = match source_id {
            Some(id) => self.appliers.remove(&id).map(Applier::into_tombstone),
            None => None,
        };
        applying.clear_start = cleared.start;
        applying.clear_end = cleared.end;
        let mut batch = match &source {
            Some((_, tombstone)) => state::removal(&*self.kv, tombstone.region_id(), tombstone)?,
            None => WriteBatch::new(),
        };
        // The sender may have collected old versions up to its safe point, so this store must reject older reads
        // before it has the data of the snapshot.
        let raised = applying.snapshot.as_ref().map_or_default(safe_point::of_snapshot);
        self.router.raise_safe_point(raised);
        safe_point::raise(&*self.kv, &mut batch, raised)?;
        batch.put(Cf::Local, keys::applying_state(region), applying.encode_to_vec());
        self.kv.write(&batch, Durability::Synced)?;
        if let Some((peer, tombstone)) = source {
            util::mark!("a snapshot replaces the source of a merge");
            self.report(Completion::Destroyed { region: tombstone.region_id(), peer });
        }
        self.report(Completion::ApplierStopped { region, applying });
        Ok(())
    }

    /// Writes the tombstone of a peer, and deletes its data.
    fn destroy(&mut self, region: RegionId, tombstone: &Region) -> Result<()> {
        // The batch may have changes of this region. If it were written later, it would bring deleted data back.
        self.write()?;
        self.appliers.remove(&region);
        self.kv.write(&state::removal(&*self.kv, region, tombstone)?, durability(true))?;
        info!(self.log, "peer removed"; "region" => region.get());
        Ok(())
    }

    /// Writes the batch, reports it to the raft thread, and responds to the clients.
    fn write(&mut self) -> Result<()> {
        if self.touched.is_empty() {
            assert!(self.context.batch.is_empty(), "changes have an applied index");
            assert!(self.waiting.is_empty(), "clients wait only for a batch");
            return Ok(());
        }
        let batch = &mut self.context.batch;
        // Readers learn of the safe point before the deletes are written.
        let raised = std::mem::take(&mut self.context.safe_point);
        self.router.raise_safe_point(raised);
        safe_point::raise(&*self.kv, batch, raised)?;
        let mut reports = Vec::with_capacity(self.touched.len());
        for region in self.touched.drain(..) {
            let Some(applier) = self.appliers.get_mut(&region) else { continue };
            applier.save(batch);
            let (index, term) = applier.applied();
            let (effects, bytes_written) = applier.take_effects();
            let bytes_deleted = std::mem::take(&mut applier.bytes_deleted);
            for effect in &effects {
                let is_log_only = matches!(effect, Effect::LogTruncated { .. });
                assert!(is_log_only || self.context.must_sync, "{effect:?} needs a sync");
            }
            if applier.is_destroyed() {
                self.appliers.remove(&region);
            }
            reports.push(Applied { region, index, term, bytes_written, bytes_deleted, effects });
        }
        self.kv.write(batch, durability(self.context.must_sync))?;
        // A long backlog is not a stall, as long as batches are written.
        self.tracker.next_step();
        batch.clear();
        self.context.must_sync = false;
        for Applied { region, .. } in &reports {
            if let Some(applier) = self.appliers.get_mut(region) {
                self.router.count_records(*region, std::mem::take(&mut applier.records_written));
            }
        }
        let written = self.metrics.written();
        // The report comes before the responses: when a client has its response, the peer must know the result.
        self.report(Completion::Applied(reports));
        self.respond_to_all()?;
        self.metrics.responded(written);
        Ok(())
    }

    fn respond_to_all(&mut self) -> Result<()> {
        assert!(self.context.batch.is_empty(), "the write comes before the responses");
        let snapshot = if self.has_reads { Some(self.kv.snapshot()?) } else { None };
        self.has_reads = false;
        for (replies, response) in self.waiting.drain(..) {
            let result = match response {
                PendingResponse::Result(result) => result,
                PendingResponse::Snapshot { region, term } => {
                    let snapshot = snapshot.clone().expect("a batch with a read has a snapshot");
                    let region = Arc::new(region);
                    CommandResult(Ok(CommandResponse::Read(RegionSnapshot {
                        region,
                        term,
                        snapshot,
                    })))
                }
            };
            respond_to_all(replies, result);
        }
        Ok(())
    }

    fn report(&self, completion: Completion) {
        // An error means that the store has stopped. Then no thread needs the report.
        drop(self.completions.send(completion));
    }

    /// Runs some work. If it fails, the worker stops permanently.
    fn attempt(&mut self, work: impl FnOnce(&mut Self) -> Result<()>) {
        assert!(!self.has_failed, "a failed worker does nothing");
        self.tracker.advance();
        let done = catch_unwind(AssertUnwindSafe(|| work(self)));
        self.tracker.advance();
        let error = match done {
            Ok(Ok(())) => return,
            Ok(Err(error)) => Fatal::from(&error),
            Err(panic) => {
                self.panic = Some(panic);
                "the apply worker has panicked".into()
            }
        };
        error!(self.log, "applying failed, the store stops"; "error" => %error);
        self.has_failed = true;
        self.report(Completion::Failed(error));
    }
}

impl Runner for ApplyWorker {
    type Task = Vec<ApplyTask>;

    fn run(&mut self, mut tasks: Vec<ApplyTask>) {
        self.metrics.begin();
        if !self.has_failed {
            self.attempt(|worker| tasks.iter_mut().try_for_each(|task| worker.do_task(task)));
        }
        if self.has_failed {
            self.unfinished.extend(tasks);
        }
    }

    fn flush(&mut self) {
        if !self.has_failed {
            self.attempt(Self::write);
        }
    }

    fn stop(&mut self) {
        if let Some(panic) = self.panic.take() {
            resume_unwind(panic);
        }
    }
}

/// A batch that changes the state of a region must be on disk before anything depends on it.
fn durability(must_sync: bool) -> Durability {
    if must_sync { Durability::Synced } else { Durability::Unsynced }
}

fn respond(executed: Executed, region: &Region, term: u64) -> PendingResponse {
    let result = match executed {
        Executed::Written => Ok(CommandResponse::Written),
        Executed::Admin(response) => Ok(CommandResponse::Admin(response)),
        Executed::Rejected(error) => Err(error),
        Executed::Read => return PendingResponse::Snapshot { region: region.clone(), term },
    };
    PendingResponse::Result(CommandResult(result))
}
