//! Slow work on the data and the logs of regions: snapshots, sizes, hashes and deletions.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::{Cf, Durability, Engines, KeyRange, Snapshot as EngineSnapshot, WriteBatch};
use prost::Message;
use proto::eraftpb::{Entry, Snapshot};
use proto::metapb::Region;
use proto::raft_serverpb::{RaftApplyState, RaftMessage, RaftSnapshotData, RegionLocalState};
use proto::{RegionId, ReplicaHash};
use slog::{Logger, debug, error, warn};
use util::clock::Clock;
use util::fatal::Fault;
use util::progress::ProgressTracker;
use util::worker::{Runner, Tasks};

use crate::config::Config;
use crate::error::{Error, Result};
use crate::message::{Completion, StateHash};
use crate::snapshot::{self, Offer, Side, SnapKey, SnapManager};
use crate::split_check::{self, Limits};
use crate::state::{self, ApplyingState};
use crate::storage::finish_install;
use crate::task::RegionTask;
use crate::{hash, keys};

/// No region is split for a disk that has less room than this, because the store would end up with countless regions.
const SNAPSHOT_ROOM_MIN: u64 = 4 << 20;

/// The workers for the tasks that read a whole region. Such a task reads one snapshot of the engine, so its order among the
/// other tasks does not matter.
#[derive(Clone)]
pub(crate) struct Readers {
    /// Builds snapshots, several at a time, because each build mostly waits for the disk.
    pub(crate) builds: Tasks<RegionTask>,
    /// Computes sizes and hashes. A repair must not wait for these.
    pub(crate) scans: Tasks<RegionTask>,
}

/// Executes one task after the other. All deletions of log entries share one sync.
#[derive(Clone)]
pub struct RegionWorker {
    engines: Engines,
    snapshots: Arc<SnapManager>,
    clock: Arc<dyn Clock>,
    limits: Limits,
    completions: Tasks<Completion>,
    log: Logger,
    /// The first entry that remains in the log of each region, until the earlier ones are deleted.
    log_gc_ends: BTreeMap<RegionId, u64>,
    /// Without them, this worker does all tasks itself.
    readers: Option<Readers>,
    /// Each record that a scan reads is a step.
    pub(crate) scan_progress: ProgressTracker,
}

impl RegionWorker {
    /// Creates a worker without tasks.
    pub fn new(
        engines: Engines,
        snapshots: Arc<SnapManager>,
        clock: Arc<dyn Clock>,
        config: &Config,
        completions: Tasks<Completion>,
        log: Logger,
    ) -> Self {
        let limits =
            Limits { max: config.region_size_max.get(), split: config.region_size_split.get() };
        RegionWorker {
            engines,
            snapshots,
            clock,
            limits,
            completions,
            log,
            log_gc_ends: BTreeMap::new(),
            readers: None,
            scan_progress: ProgressTracker::default(),
        }
    }

    /// Sends all further results to `completions`. Returns the previous receiver, so that a test can stand
    /// between the worker and the raft thread.
    pub fn report_to(&mut self, completions: Tasks<Completion>) -> Tasks<Completion> {
        std::mem::replace(&mut self.completions, completions)
    }

    /// Passes the tasks that read a whole region to other workers.
    pub(crate) fn with_readers(self, readers: Readers) -> Self {
        RegionWorker { readers: Some(readers), ..self }
    }

    /// Returns the other worker that should execute a task.
    fn reader_for(&self, task: &RegionTask) -> Option<&Tasks<RegionTask>> {
        let readers = self.readers.as_ref()?;
        match task {
            RegionTask::BuildSnapshot(_) => Some(&readers.builds),
            RegionTask::CheckSize { .. } | RegionTask::Hash { .. } => Some(&readers.scans),
            RegionTask::CheckSnapshot { .. }
            | RegionTask::Install(_)
            | RegionTask::DeleteLog { .. }
            | RegionTask::CollectSnapshots => None,
        }
    }

    fn do_task(&mut self, task: RegionTask) -> Result<()> {
        match task {
            RegionTask::BuildSnapshot(region) => {
                let snapshot = match self.build(region) {
                    Ok(snapshot) => snapshot,
                    Err(Error::Snapshot(error)) if error.is_busy() => {
                        debug!(self.log, "a snapshot has to wait";
                            "region" => region.get(), "error" => %error);
                        None
                    }
                    Err(Error::Snapshot(error)) => {
                        warn!(self.log, "no snapshot can be built now";
                            "region" => region.get(), "error" => %error);
                        None
                    }
                    Err(error) => return Err(error),
                };
                self.report(Completion::SnapshotBuilt { region, snapshot });
            }
            RegionTask::CheckSnapshot { message, taken } => {
                let is_intact = self.is_intact(&message);
                self.report(Completion::SnapshotChecked { message, is_intact, taken });
            }
            RegionTask::Install(applying) => self.install(&applying)?,
            RegionTask::DeleteLog { region, end } => {
                // The entries are deleted later, so that one sync of the kv engine covers many requests.
                let known = self.log_gc_ends.entry(region).or_default();
                *known = end.max(*known);
            }
            RegionTask::CheckSize { region, written } => {
                self.check_size(&region, written, self.limits);
            }
            RegionTask::Hash { index, data } => {
                let region = data.region.region_id();
                let found = StateHash { index, hash: self.hash(&*data.snapshot, &data.region) };
                self.report(Completion::Hashed { region, found });
            }
            RegionTask::CollectSnapshots => {
                if let Err(error) = self.snapshots.gc(self.clock.now()) {
                    warn!(self.log, "old snapshots cannot be deleted"; "error" => %error);
                }
            }
        }
        Ok(())
    }

    /// A hash is computed to find corrupt data, so an error does not stop the store.
    fn hash(&self, data: &dyn engine::Snapshot, region: &Region) -> ReplicaHash {
        let error = match hash::of(data, region, &self.scan_progress) {
            Ok(hash) => return ReplicaHash::Computed(hash),
            Err(error) => error,
        };
        error!(self.log, "the data of a region cannot be read";
            "region" => region.id, "error" => %error);
        // The scheduler gives a corrupt replica up, so an error of an unknown kind must not count as corruption.
        if error.fault() == Some(Fault::Corrupt) {
            ReplicaHash::Corrupt
        } else {
            ReplicaHash::ReadError
        }
    }

    /// Builds a snapshot of the applied state. Returns `None` if the region has no data, or is removed.
    fn build(&self, id: RegionId) -> Result<Option<(Snapshot, Offer)>> {
        let kv = self.engines.kv.snapshot()?;
        let Some((region, applied)) = load_applied_region(&*kv, id)? else { return Ok(None) };
        let Some(term) = self.term_of(id, &applied)? else { return Ok(None) };
        let key = SnapKey { region: id, term, index: applied.applied_index };
        debug!(self.log, "building a snapshot"; "region" => id.get(), "index" => key.index);
        let built = snapshot::build(&*kv, &*self.engines.kv, &region, key, &self.snapshots);
        if let Err(snapshot::Error::TooLarge { room }) = built {
            self.split_to_fit(&region, room);
        }
        let mut data = built?;
        data.safe_point = state::safe_point(&*self.engines.kv)?.get();
        data.range_deletes = applied.range_deletes;
        data.range_deleted_at = applied.range_deleted_at;
        data.deleted_ranges = applied.deleted_ranges;
        let offer = self.snapshots.offer(key)?;
        let members = region.conf_state();
        Ok(Some((Snapshot::new(term, key.index, members, data.encode_to_vec()), offer)))
    }

    /// Makes the leader split off a part of a region whose snapshot fits into `room` bytes. A split needs no space, so a
    /// region of any size can leave a full disk, one part after the other.
    fn split_to_fit(&self, region: &Region, room: u64) {
        if room < SNAPSHOT_ROOM_MIN {
            return;
        }
        // The files of a snapshot are somewhat larger than its keys and values, unless these compress well.
        let limits = Limits { max: room / 4 * 3, split: room / 3 * 2 };
        self.check_size(region, limits.max, limits);
    }

    /// Returns the term of the last applied entry. Returns `None` if the log was compacted beyond this entry
    /// meanwhile.
    fn term_of(&self, id: RegionId, applied: &RaftApplyState) -> Result<Option<u64>> {
        let truncated = applied.truncated_state.unwrap_or_default();
        // If the log is compacted up to this entry, only the truncated state still has its term.
        if truncated.index == applied.applied_index {
            return Ok(Some(truncated.term));
        }
        let key = keys::raft_log(id, applied.applied_index);
        let entry: Option<Entry> = state::load(&*self.engines.raft, &key, "log entry", id)?;
        Ok(entry.map(|entry| entry.term))
    }

    /// Whether the files of a snapshot match their checksums. Other files are deleted, and the leader sends
    /// the snapshot again.
    fn is_intact(&self, message: &RaftMessage) -> bool {
        let carried = message.message.as_ref().and_then(|inner| inner.snapshot.as_ref());
        let Some(carried) = carried else { return false };
        let key = SnapKey::of(carried, RegionId::new(message.region_id));
        let Ok(data) = RaftSnapshotData::decode(carried.data.clone()) else { return false };
        let checked = snapshot::verify(&self.snapshots, key, &data);
        if let Err(error) = &checked {
            warn!(self.log, "received snapshot discarded";
                "region" => message.region_id, "error" => %error);
            self.retire(key);
        }
        checked.is_ok()
    }

    /// Executes the steps 5 to 7 of an install; see [`crate::storage`].
    fn install(&mut self, applying: &ApplyingState) -> Result<()> {
        let region = applying.region.as_ref().map_or_default(Region::region_id);
        let installed = match self.ingest(applying) {
            Ok(()) => true,
            Err(Error::Snapshot(error)) if error.is_unusable() => {
                error!(self.log, "a snapshot cannot be installed";
                    "region" => region.get(), "error" => %error);
                // Only this replica is lost, so the store keeps running. The record says so on disk, for the next
                // start.
                let corrupt = ApplyingState { is_corrupt: true, ..applying.clone() };
                let mut batch = WriteBatch::new();
                batch.put(Cf::Local, keys::applying_state(region), corrupt.encode_to_vec());
                self.engines.kv.write(&batch, Durability::Synced)?;
                false
            }
            Err(error) => return Err(error),
        };
        self.report(Completion::SnapshotInstalled { region, installed });
        Ok(())
    }

    /// Replaces the data of a region by the files of a snapshot, in the order of the steps 5 to 7. Step 5 needs no sync
    /// of its own, because a start repeats it until step 6 is durable. `applying` names the range to clear.
    fn ingest(&self, applying: &ApplyingState) -> Result<()> {
        let snapshot = applying.snapshot.clone().unwrap_or_default();
        let region = applying.region.clone().unwrap_or_default();
        let key = SnapKey {
            region: RegionId::new(region.id),
            term: snapshot.term(),
            index: snapshot.index(),
        };
        let data = RaftSnapshotData::decode(snapshot.data).map_err(|error| {
            Error::corrupt("applying state", RegionId::new(region.id), error.to_string())
        })?;
        snapshot::verify(&self.snapshots, key, &data)?;
        // Most snapshots are for new replicas. Clearing their empty range would make the engine flush its memtables, put
        // the files above the tombstone, and then compact them all the way down.
        let range = KeyRange::new(&applying.clear_start, &applying.clear_end);
        // A range that cannot be read is cleared too, because the snapshot may be its repair.
        let may_have_data = self.engines.kv.snapshot()?.has_keys(&Cf::DATA, range).unwrap_or(true);
        if may_have_data {
            let mut batch = WriteBatch::new();
            state::clear_data(&mut batch, &applying.clear_start, &applying.clear_end);
            self.engines.kv.write(&batch, Durability::Unsynced)?;
        }
        snapshot::ingest(&*self.engines.kv, &self.snapshots, key, &data)?;

        let mut batch = WriteBatch::new();
        finish_install(applying, &mut batch);
        self.engines.kv.write(&batch, Durability::Synced)?;
        self.retire(key);
        Ok(())
    }

    /// Deletes the files of a snapshot that is no longer needed. If this fails, the next start deletes them.
    fn retire(&self, key: SnapKey) {
        if let Err(error) = self.snapshots.retire(key, Side::Received) {
            warn!(self.log, "the files of a snapshot cannot be deleted"; "error" => %error);
        }
    }

    /// Determines the size of a region. An error does not stop the store: it would stop again at each check after a
    /// restart, and all its other regions with it.
    fn check_size(&self, region: &Region, written: u64, limits: Limits) {
        let id = region.region_id();
        let epoch = region.epoch();
        let checked =
            split_check::check(&*self.engines.kv, region, written, limits, &self.scan_progress);
        self.report(match checked {
            Ok(found) => {
                let size = found.size;
                let split_key = found.split_key;
                Completion::SizeKnown { region: id, epoch, size, split_key }
            }
            Err(error) => {
                error!(self.log, "the size of a region cannot be determined";
                    "region" => id.get(), "error" => %error);
                Completion::SizeUnknown { region: id }
            }
        });
    }

    /// Deletes compacted log entries. The data must be synced first, because after a crash the store would
    /// restore it from these entries.
    fn delete_logs(&mut self) -> Result<()> {
        if self.log_gc_ends.is_empty() {
            return Ok(());
        }
        self.engines.kv.sync()?;
        let mut batch = WriteBatch::new();
        for (region, end) in std::mem::take(&mut self.log_gc_ends) {
            let from = keys::raft_log(region, 0);
            let to = keys::raft_log(region, end);
            batch.delete_range(Cf::Local, from, to);
        }
        self.engines.raft.write(&batch, Durability::Unsynced)?;
        Ok(())
    }

    fn report(&self, completion: Completion) {
        // An error means that the store has stopped. Then no thread needs the result.
        drop(self.completions.send(completion));
    }

    fn fail(&self, error: &Error) {
        error!(self.log, "work on a region failed, the store stops"; "error" => %error);
        self.report(Completion::Failed(error.into()));
    }
}

impl Runner for RegionWorker {
    type Task = RegionTask;

    fn run(&mut self, mut task: RegionTask) {
        if let Some(reader) = self.reader_for(&task) {
            let Err(rejected) = reader.try_send(task) else { return };
            task = rejected.into_task();
            if let RegionTask::CheckSize { region, .. } = &task {
                // The leader asks again.
                return self.report(Completion::SizeUnknown { region: region.region_id() });
            }
        }
        if let Err(error) = self.do_task(task) {
            self.fail(&error);
        }
    }

    fn flush(&mut self) {
        if let Err(error) = self.delete_logs() {
            self.fail(&error);
        }
    }
}

/// Returns a region with its apply state, both from one snapshot of the engine, if the region exists and has
/// the data of that state.
fn load_applied_region(
    data: &dyn EngineSnapshot,
    id: RegionId,
) -> Result<Option<(Region, RaftApplyState)>> {
    let corrupt =
        |record| move |error: prost::DecodeError| Error::corrupt(record, id, error.to_string());
    // A former leader may be installing a snapshot by now. Until that ends, its states are those of the replaced data.
    if data.get(Cf::Local, &keys::applying_state(id))?.is_some() {
        return Ok(None);
    }
    let Some(bytes) = data.get(Cf::Local, &keys::region_state(id))? else { return Ok(None) };
    let state = RegionLocalState::decode(bytes).map_err(corrupt("region state"))?;
    let Some(bytes) = data.get(Cf::Local, &keys::apply_state(id))? else { return Ok(None) };
    let applied = RaftApplyState::decode(bytes).map_err(corrupt("apply state"))?;
    let region = state::region_of(&state);
    if state::is_tombstone(&state) || region.is_uninitialized() {
        return Ok(None);
    }
    Ok(Some((region, applied)))
}
