//! The regions that have watches: their recent commits, and the requests that wait for changes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use engine::{Cf, KeyRange, Op};
use parking_lot::Mutex;
use proto::RegionId;
use proto::Timestamp;
use util::reply::{Abandoned, Reply, ResponseFuture};

use super::AwaitChanges;
use super::recent::{Candidates, RecentCommits, Record};
use crate::backend::{Storage, TermEpoch};
use crate::error::Result;
use crate::mvcc::{Write, WriteKind, decode_user_key, split_key};
use crate::pipeline::timestamps::Oracle;
use crate::pipeline::{Decided, Latched, Observer, WriteGuard};
use crate::txn::ScanChanges;
use crate::txn::pessimistic::waits::WAIT_TICK;

/// The memory of all indexes. Each region gets an equal share.
const INDEX_BYTES_TOTAL: usize = 32 << 20;

/// A region without waiters and reads stays watched for this many ticks.
const IDLE_TICKS: u64 = 600;

/// A waiter is woken this many ticks after a lock in its range. The transaction may have committed in another region,
/// and its client may have died. Then only a read resolves the lock.
const LOCK_TICKS: u64 = 10;

/// Whether the range of a waiter may have changed.
pub(super) struct MayHaveChanged(pub(super) bool);

impl Abandoned for MayHaveChanged {
    fn abandoned() -> Self {
        MayHaveChanged(true)
    }
}

/// Dropping a waiter wakes it.
struct Waiter {
    start: Bytes,
    end: Bytes,
    /// The tick at which it gets a response.
    deadline: u64,
    has_lock: bool,
    reply: Reply<MayHaveChanged>,
}

impl Waiter {
    fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.start, &self.end)
    }

    fn found_lock(&mut self, now: u64) {
        self.has_lock = true;
        self.deadline = self.deadline.min(now + LOCK_TICKS);
    }
}

/// The key for which a waiter waits, or `None` if it waits for a larger range, and a number that no other one has.
type WaiterId = (Option<Bytes>, u64);

/// Returns the ids of all possible waiters for a key, or for larger ranges.
fn waiters_for(key: Option<&Bytes>) -> RangeInclusive<WaiterId> {
    (key.cloned(), 0)..=(key.cloned(), u64::MAX)
}

/// One region, for one term and one range.
struct WatchedRegion {
    term_epoch: TermEpoch,
    recent: RecentCommits,
    /// Most of them wait for one key, so a write visits only a few.
    waiters: BTreeMap<WaiterId, Waiter>,
    /// Distinguishes it from earlier and later indexes of the region.
    id: u64,
    /// The last tick at which it had a waiter or a read.
    used_at: u64,
}

#[derive(Default)]
struct State {
    regions: BTreeMap<RegionId, WatchedRegion>,
    last_id: u64,
    now: u64,
}

impl State {
    fn index_bytes_max(&self) -> usize {
        INDEX_BYTES_TOTAL / self.regions.len().max(1)
    }

    /// Returns a region, which is watched from now on. `term_epoch` is that of a snapshot of it.
    fn region(&mut self, region: RegionId, term_epoch: TermEpoch) -> &mut WatchedRegion {
        self.last_id += 1;
        let State { last_id: id, now, .. } = *self;
        let new = || WatchedRegion {
            term_epoch,
            recent: RecentCommits::default(),
            waiters: BTreeMap::new(),
            id,
            used_at: now,
        };
        let watched = self.regions.entry(region).or_insert_with(new);
        if !watched.term_epoch.has_same_writer(term_epoch) {
            *watched = new();
        }
        watched.used_at = now;
        watched
    }
}

/// The watched regions of a store.
#[derive(Default)]
pub(crate) struct Watched {
    state: Mutex<State>,
}

impl Watched {
    /// Makes sure that a region has an index with a floor. `term_epoch` is that of a snapshot of the region.
    pub(super) async fn open_index(
        &self,
        region: RegionId,
        term_epoch: TermEpoch,
        oracle: &Oracle,
    ) -> Result<()> {
        let id = match self.state.lock().region(region, term_epoch) {
            watched if watched.recent.is_open() => return Ok(()),
            watched => watched.id,
        };
        let now = oracle.next().await?;
        // A later index may have missed commits after this timestamp.
        if let Some(watched) = self.state.lock().regions.get_mut(&region).filter(|it| it.id == id) {
            watched.recent.open(now);
        }
        Ok(())
    }

    /// Adds a waiter. `term_epoch` is that of a snapshot of the region.
    pub(super) fn register(
        &self,
        region: RegionId,
        term_epoch: TermEpoch,
        request: &AwaitChanges,
    ) -> Wait<'_> {
        let mut state = self.state.lock();
        state.last_id += 1;
        let State { last_id: id, now, .. } = *state;
        let watched = state.region(region, term_epoch);
        let ticks = request.timeout.as_millis() / WAIT_TICK.as_millis();
        let deadline = now.saturating_add(u64::try_from(ticks).unwrap_or(u64::MAX));
        let (reply, response) = Reply::new();
        let start = request.start.clone();
        let end = request.end.clone();
        let is_one_key = end.strip_suffix(b"\0") == Some(&start);
        let id = (is_one_key.then(|| start.clone()), id);
        watched.waiters.insert(id.clone(), Waiter { start, end, deadline, has_lock: false, reply });
        Wait { watched: self, region, id, response }
    }

    /// Returns what a scan has to read, if the index knows. `term_epoch` is that of its snapshot, which was taken before.
    pub(super) fn candidates(
        &self,
        region: RegionId,
        term_epoch: TermEpoch,
        scan: &ScanChanges,
    ) -> Candidates {
        let state = self.state.lock();
        let watched =
            state.regions.get(&region).filter(|it| it.term_epoch.has_same_writer(term_epoch));
        let range = KeyRange::new(&scan.start, &scan.end);
        watched.map_or_default(|it| it.recent.candidates(scan.since, scan.until, range))
    }

    /// Ends the waits that are due, and those in regions that have a new leader or range.
    pub(crate) fn tick(&self, storage: &dyn Storage) {
        let mut state = self.state.lock();
        state.now += 1;
        let now = state.now;
        let bytes_max = state.index_bytes_max();
        state.regions.retain(|region, watched| {
            if !watched.waiters.is_empty() {
                watched.used_at = now;
            }
            for (_, due) in watched.waiters.extract_if(.., |_, waiter| waiter.deadline <= now) {
                due.reply.respond(MayHaveChanged(due.has_lock));
            }
            watched.recent.shrink(bytes_max);
            now - watched.used_at < IDLE_TICKS && storage.still_leads(*region, watched.term_epoch)
        });
    }
}

impl Observer for Watched {
    /// Adds the commits or the range delete of a command to the index.
    fn before_write(&self, command: &Decided<'_>) -> Option<WriteGuard<'_>> {
        let Decided { region, changes, .. } = *command;
        let mut records = Vec::new();
        let mut locks = Vec::new();
        if let Some(ts) = changes.range_deleted_at
            && let Latched::Range(start, end) = (command.latched)()
        {
            let key = Bytes::copy_from_slice(&start);
            records.push(Record { ts, key, end: Some(Bytes::copy_from_slice(&end)) });
        } else if changes.batch.is_empty() || !self.state.lock().regions.contains_key(&region) {
            return None;
        } else {
            for op in changes.batch.ops() {
                if let Op::Put { cf: Cf::Write, key, value } = op {
                    records.extend(commit_of(key, value));
                } else if let Op::Put { cf: Cf::Lock, key, .. } = op {
                    locks.push(key.clone());
                }
            }
        }
        Some(Box::new(Wakes { watched: self, region, records, locks }.indexed()))
    }
}

/// Returns the record for a put into the column family `write`, unless it changes no value.
fn commit_of(key: &[u8], value: &[u8]) -> Option<Record> {
    let (user, ts) = split_key(key).ok()?;
    let is_change = matches!(Write::parse(value).ok()?.kind, WriteKind::Put | WriteKind::Delete);
    is_change.then_some(Record { ts, key: decode_user_key(user).ok()?.into(), end: None })
}

/// A write in flight. Dropping it wakes the waiters that it concerns.
struct Wakes<'a> {
    watched: &'a Watched,
    region: RegionId,
    records: Vec<Record>,
    locks: Vec<Bytes>,
}

impl Wakes<'_> {
    fn indexed(self) -> Self {
        let mut state = self.watched.state.lock();
        let bytes_max = state.index_bytes_max();
        if let Some(watched) = state.regions.get_mut(&self.region) {
            for record in &self.records {
                watched.recent.add(record.clone());
            }
            watched.recent.shrink(bytes_max);
        }
        drop(state);
        self
    }
}

impl Drop for Wakes<'_> {
    fn drop(&mut self) {
        let mut state = self.watched.state.lock();
        let now = state.now;
        let Some(watched) = state.regions.get_mut(&self.region) else { return };
        // All watches pass a range delete while this index still knows that it was not in their range.
        if self.records.iter().any(|record| record.end.is_some()) {
            return watched.waiters.clear();
        }
        self.records.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        self.locks.sort_unstable();
        let is_woken = |waiter: &mut Waiter| {
            let lock = self.locks.get(self.locks.partition_point(|key| *key < waiter.start));
            if lock.is_some_and(|key| waiter.range().contains(key)) {
                waiter.found_lock(now);
            }
            let first = self.records.partition_point(|record| record.key < waiter.start);
            self.records.get(first).is_some_and(|record| record.touches(waiter.range()))
        };
        let keys = self.records.iter().map(|record| &record.key).chain(&self.locks);
        for ids in keys.map(Some).chain([None]).map(waiters_for) {
            watched.waiters.extract_if(ids, |_, waiter| is_woken(waiter)).for_each(drop);
        }
    }
}

/// A registered waiter. Dropping it removes the waiter.
pub(super) struct Wait<'a> {
    watched: &'a Watched,
    region: RegionId,
    id: WaiterId,
    pub(super) response: ResponseFuture<MayHaveChanged>,
}

impl Wait<'_> {
    /// Wakes the waiter if it has missed a change. `has_lock` was determined after its registration.
    pub(super) fn catch_up(&self, since: Timestamp, has_lock: bool) {
        let mut state = self.watched.state.lock();
        let now = state.now;
        let Some(watched) = state.regions.get_mut(&self.region) else { return };
        let Some(waiter) = watched.waiters.get_mut(&self.id) else { return };
        if watched.recent.may_have_changed(since, waiter.range()) {
            watched.waiters.remove(&self.id);
        } else if has_lock {
            waiter.found_lock(now);
        }
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut state = self.watched.state.lock();
        if let Some(watched) = state.regions.get_mut(&self.region) {
            watched.waiters.remove(&self.id);
        }
    }
}
