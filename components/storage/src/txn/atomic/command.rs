//! The command that executes a group of atomic operations, as one [one-phase commit](crate::txn::one_phase) for each.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, WriteBatch};
use proto::atomic::{Evaluation, State};
use proto::tinykvext::{AtomicWrite, Versioned};
use proto::{RegionId, Timestamp};

use super::bounds::{Bound, Bounds};
use super::checks::{self, Check, Checked, Status};
use super::{Atomic, Evaluated, Verdict};
use crate::backend::TermEpoch;
use crate::error::{Error, KeyError, Locked, PessimisticallyLocked, Result, Retryable};
use crate::limits::{Limits, ResponseSize};
use crate::mvcc::{MvccReader, Write, WriteKind, encode_key, encode_user_key};
use crate::pipeline::{Command, Decision, Latched, Outcome, ReadPhase, View, Writer, YieldNow};
use crate::txn::{KEYS_PER_YIELD, check_write_ts};

/// The members of a group. No two of them have the same id.
pub(super) struct Group {
    /// In the order of their commits.
    pub(super) operations: Vec<Arc<Atomic>>,
    pub(super) checks: Vec<Check>,
    /// Otherwise the first operation leads the group.
    pub(super) is_led_by_check: bool,
    pub(super) region: RegionId,
    pub(super) bounds: Arc<Bounds>,
}

impl Command for Group {
    const MAY_RELEASE_LOCKS: bool = false;

    fn check(&self, limits: &Limits) -> Result<()> {
        self.operations.iter().try_for_each(|atomic| atomic.check(limits))
    }

    fn latches(&self) -> Latched {
        let of_operations = self.operations.iter().flat_map(|atomic| atomic.operation.keys());
        let of_checks = self.checks.iter().map(|check| &check.primary);
        Latched::Keys(of_operations.chain(of_checks).cloned().collect())
    }

    fn newest_ts(&self) -> Timestamp {
        self.operations.iter().map(|atomic| atomic.id).max().unwrap_or_default()
    }
}

/// What the read phase has found.
pub(super) struct Loaded {
    state: State,
    /// For each member, what it must commit after, or why it is not evaluated.
    floors: Vec<Loading>,
    /// The number of seeks that a [bound](super::bounds) would have saved.
    seeks: usize,
    checked: Checked,
}

/// The verdicts on the members of a group, in their order.
pub(super) struct Verdicts {
    pub(super) operations: Vec<Verdict<Evaluated>>,
    pub(super) checks: Vec<Verdict<Status>>,
}

type Loading = std::result::Result<Floor, Verdict<Evaluated>>;

/// The timestamps after which an operation must commit.
#[derive(Clone, Copy)]
struct Floor {
    /// Its id, and the records that were looked up.
    exact: Timestamp,
    /// The bound that stands for the other records, if there are any.
    bound: Option<Timestamp>,
}

impl ReadPhase for Group {
    type Output = Loaded;

    async fn execute(&self, view: &View<'_>) -> Result<Loaded> {
        let checked = checks::decide(&self.checks, view)?;
        let mut loader = Loader {
            view,
            newest_rollback: checked
                .rolled_back
                .iter()
                .map(|check| check.id)
                .max()
                .unwrap_or_default(),
            reader: MvccReader::new(view.reader),
            size: ResponseSize::new(&view.limits, view.budget),
            state: State::new(),
            bound: self.bounds.get(self.region, view.reader.term_epoch()),
            seeks: 0,
            keys: 0,
            last_newest: None,
        };
        let mut floors = Vec::new();
        for atomic in &self.operations {
            let is_leader = floors.is_empty() && !self.is_led_by_check;
            floors.push(loader.load(atomic, is_leader).await);
        }
        Ok(Loaded { state: loader.state, floors, seeks: loader.seeks, checked })
    }
}

/// Checks the keys of a group, and reads their values.
struct Loader<'a> {
    view: &'a View<'a>,
    /// The newest rollback record that the group writes. No commit of the group may take its place.
    newest_rollback: Timestamp,
    reader: MvccReader<'a>,
    size: ResponseSize<'a>,
    state: State,
    bound: Option<Bound>,
    seeks: usize,
    /// The number of keys so far.
    keys: usize,
    /// The last key whose newest record was looked up, with the timestamp of that record.
    last_newest: Option<(Bytes, Timestamp)>,
}

impl Loader<'_> {
    /// Checks the keys of an operation, and loads those that it reads.
    #[expect(clippy::result_large_err, reason = "the caller collects the verdicts by value")]
    async fn load(&mut self, atomic: &Atomic, is_leader: bool) -> Loading {
        let read_keys: BTreeSet<_> = atomic.operation.read_keys().collect();
        let bound = self.usable_bound(atomic.id);
        let mut floor = Floor { exact: atomic.id.max(self.newest_rollback), bound: None };
        for write in &atomic.operation.writes {
            self.check_write(atomic.id, write)?;
            // A write must commit after the newest record of its key, which would otherwise hide
            // the new value. For a key that is also read, the loop below looks that record up.
            let is_blind = !read_keys.contains(&write.key);
            if is_blind {
                if let Some(bound) = bound {
                    floor.bound = Some(self.trust(bound, &write.key));
                } else {
                    self.seeks += 1;
                    floor.exact = floor.exact.max(self.newest_ts(&write.key)?);
                }
            }
            self.count_key().await;
        }
        // A client that has lost the response checks the status at the first written key, so that
        // key is where a rollback record would be.
        if let Some(primary) = atomic.operation.writes.first() {
            self.check_id(atomic.id, &primary.key, floor.bound)?;
        }
        // A read has to wait only for a lock that may change the value of its key.
        for key in read_keys {
            self.check_lock(key, |kind| kind != WriteKind::Lock)?;
            floor.exact = floor.exact.max(self.newest_ts(key)?);
            if let Some((value, version)) = self.reader.versioned(key, Timestamp::MAX)? {
                if let Err(error) = self.size.add(key, &value) {
                    // All members share the memory of the leader's response. The error is final
                    // only for the leader, because another member may fit into its next group.
                    return Err(if is_leader { Verdict::from(error) } else { Verdict::Retry });
                }
                let found = Versioned { key: key.clone(), value, version: version.get() };
                self.state.insert(key.clone(), found);
            }
            self.count_key().await;
        }
        Ok(floor)
    }

    /// Returns the bound with which the blind writes of an operation can skip their seeks.
    fn usable_bound(&self, id: Timestamp) -> Option<Timestamp> {
        let bound = self.bound?;
        if id <= bound.missed {
            // Some key of the region has a record from the future. The id does not show that the
            // scheduler has passed that record, so the bound may again be too high for the commit.
            return None;
        }
        Some(bound.newest)
    }

    /// Returns a bound in place of a seek. Tests and simulations check that the seek would have agreed.
    fn trust(&mut self, bound: Timestamp, key: &Bytes) -> Timestamp {
        util::mark!("a blind write skips its seek");
        if cfg!(any(test, feature = "testing"))
            && let Ok(newest) = self.newest_ts(key)
        {
            assert!(newest <= bound, "a record at {newest} must not be after the bound {bound}");
        }
        bound
    }

    async fn count_key(&mut self) {
        self.keys += 1;
        if self.keys.is_multiple_of(KEYS_PER_YIELD) || self.size.should_yield() {
            YieldNow::default().await;
        }
    }

    /// Fails if a key has a lock whose kind `blocks`.
    fn check_lock(&self, key: &Bytes, blocks: impl Fn(WriteKind) -> bool) -> Result<()> {
        self.view.reader.check(&encode_user_key(key))?;
        if let Some(lock) = self.reader.lock(key)?
            && blocks(lock.kind)
        {
            return Err(KeyError::Locked(Locked { key: key.clone(), lock }).into());
        }
        Ok(())
    }

    /// Checks that a key can be written.
    fn check_write(&self, id: Timestamp, write: &AtomicWrite) -> Result<()> {
        let View { reader, locks, limits, .. } = self.view;
        let key = &write.key;
        self.check_lock(key, |_| true)?;
        if let Some(lock) = locks.get(*reader, key) {
            let locked = PessimisticallyLocked { key: key.clone(), lock };
            return Err(KeyError::PessimisticallyLocked(locked).into());
        }
        // Two commit records must not share a long value, because GC would delete it with the first.
        let is_short = write.value().is_none_or(|value| value.len() < limits.short_value_bytes);
        if !is_short && reader.get(Cf::Default, &encode_key(key, id))?.is_some() {
            return Err(Error::invalid(format!("the id {id} is already used")));
        }
        Ok(())
    }

    /// Fails if a status check may have rolled the operation back.
    fn check_id(&mut self, id: Timestamp, primary: &Bytes, bound: Option<Timestamp>) -> Result<()> {
        let newest = match bound {
            Some(bound) => bound,
            None => self.newest_ts(primary)?,
        };
        // A rollback record has the id as its timestamp, so a key with only older records has none.
        let has_record = newest >= id && self.reader.write_at(primary, id)?.is_some();
        // After a rollback, the client sends the operation again with a new id, so this delayed
        // request would apply it twice. An id that GC has reached is rejected as well, because its
        // rollback record may be gone.
        if self.view.may_be_collected(id) || has_record {
            util::mark!("an atomic operation came after its rollback");
            return Err(KeyError::Retryable(Retryable::RolledBack { start_ts: id }).into());
        }
        Ok(())
    }

    /// Returns the timestamp of the newest record of a key. Most operations have one key, and ask several times.
    fn newest_ts(&mut self, key: &Bytes) -> Result<Timestamp> {
        if let Some((last_key, ts)) = &self.last_newest
            && last_key == key
        {
            return Ok(*ts);
        }
        let ts = self.reader.newest_write(key)?.map_or(Timestamp::ZERO, |(_, ts)| ts);
        self.last_newest = Some((key.clone(), ts));
        Ok(ts)
    }
}

impl Decision<Group> for Loaded {
    type Response = Verdicts;

    async fn finish(self, group: &Group, writer: &mut Writer<'_>) -> Result<Outcome<Verdicts>> {
        let Loaded { state, floors, seeks, checked } = self;
        let term_epoch = writer.reader.term_epoch();
        group.bounds.on_seeks(group.region, term_epoch, seeks);
        let members: Vec<_> = group.operations.iter().map(Arc::as_ref).zip(floors).collect();
        let timestamps = fetch_timestamps(&members, &checked.rolled_back, writer).await;
        let short_value_bytes = writer.limits.short_value_bytes;
        let mut commits = Commits { state, short_value_bytes, writes: checked.writes };
        let mut operations = Vec::with_capacity(members.len());
        // The members are decided in the order of their timestamps, and each member sees the writes
        // of the members before it.
        for ((atomic, loading), issued) in members.into_iter().zip(timestamps) {
            let verdict = match loading {
                Ok(floor) => commits.decide(group, term_epoch, atomic, floor, issued),
                Err(verdict) => verdict,
            };
            operations.push(verdict);
        }
        let response = Verdicts { operations, checks: checked.verdicts };
        Ok(Outcome { writes: commits.writes, response })
    }
}

/// The timestamps of a member that may write.
#[derive(Clone, Copy)]
struct Issued {
    commit_ts: Timestamp,
    /// The id for the client's next operation, which saves the client a request to the scheduler.
    next_id: Timestamp,
}

/// Returns a commit timestamp and a next id for each member that may write. They ascend, or are zero if the scheduler does not
/// respond.
async fn fetch_timestamps(
    members: &[(&Atomic, Loading)],
    rolled_back: &[Check],
    writer: &Writer<'_>,
) -> Vec<Option<Issued>> {
    let may_write =
        |(atomic, floor): &(&Atomic, Loading)| floor.is_ok() && !atomic.operation.writes.is_empty();
    let writers: Vec<_> = members.iter().filter(|it| may_write(it)).map(|(it, _)| *it).collect();
    let Some(oldest_id) = writers.iter().map(|atomic| atomic.id).min() else {
        return vec![None; members.len()];
    };
    let mut written: BTreeSet<_> =
        writers.iter().flat_map(|it| it.operation.written_keys()).collect();
    // The other latches are released early, and a delayed request must not run before its rollback record is applied.
    written.extend(rolled_back.iter().map(|check| &check.primary));
    let is_written = |key: &Bytes| written.contains(key);
    let fetched = writer.commit_timestamps(oldest_id, 2 * writers.len(), is_written).await;
    // A failure is not an error for the group. Zero is not after any floor, so the members that
    // write are declined, and the members that only read still get their results.
    let mut fetched = fetched.unwrap_or_default().into_iter();
    let mut timestamps = Vec::with_capacity(members.len());
    for member in members {
        if may_write(member) {
            let commit_ts = fetched.next().unwrap_or_default();
            let next_id = fetched.next().unwrap_or_default();
            timestamps.push(Some(Issued { commit_ts, next_id }));
        } else {
            timestamps.push(None);
        }
    }
    timestamps
}

/// The commits of a group so far.
struct Commits {
    state: State,
    short_value_bytes: usize,
    writes: WriteBatch,
}

impl Commits {
    /// Evaluates the next member, unless its commit timestamp is too early for its keys.
    fn decide(
        &mut self,
        group: &Group,
        term_epoch: TermEpoch,
        atomic: &Atomic,
        floor: Floor,
        issued: Option<Issued>,
    ) -> Verdict<Evaluated> {
        let Some(Issued { commit_ts, next_id }) = issued else {
            // The operation only reads.
            return Verdict::Ended(self.evaluate(atomic, Timestamp::ZERO, Timestamp::ZERO));
        };
        // Stores accept commits that are a little ahead of the scheduler, so even a new timestamp
        // can be below a record of a key, and that record would hide the new value.
        if commit_ts <= floor.exact {
            util::mark!("an atomic operation is declined");
            return Verdict::Ended(Ok(Evaluated::Declined));
        }
        if let Some(bound) = floor.bound {
            if commit_ts <= bound {
                // The record from the future may belong to any other key, so this is no reason to
                // decline. The id is before the bound too, which makes the next attempt seek.
                util::mark!("a blind write runs again with its seek");
                group.bounds.on_miss(group.region, term_epoch, bound);
                return Verdict::Retry;
            }
            if let Some(skipped) = group.bounds.skipped.get() {
                skipped.inc();
            }
        }
        Verdict::Ended(self.evaluate(atomic, commit_ts, next_id))
    }

    /// Evaluates the next operation. One without writes needs no timestamps.
    fn evaluate(
        &mut self,
        atomic: &Atomic,
        commit_ts: Timestamp,
        next_id: Timestamp,
    ) -> Result<Evaluated> {
        let Evaluation { mut result, changes } =
            atomic.operation.evaluate(&self.state).map_err(Error::Invalid)?;
        for (key, value) in changes {
            self.commit(atomic.id, commit_ts, key, value);
            result.version = commit_ts.get();
        }
        Ok(Evaluated::Done { result, next_id })
    }

    fn commit(&mut self, id: Timestamp, commit_ts: Timestamp, key: Bytes, value: Option<Bytes>) {
        let kind = if value.is_some() { WriteKind::Put } else { WriteKind::Delete };
        let short_value = value.as_deref().filter(|value| value.len() < self.short_value_bytes);
        if let (Some(value), None) = (&value, short_value) {
            self.writes.put(Cf::Default, encode_key(&key, id), value.clone());
        }
        let record = Write { kind, start_ts: id }.to_bytes_with_value(short_value);
        self.writes.put(Cf::Write, encode_key(&key, commit_ts), record);
        let version = commit_ts.get();
        // The snapshot does not have this write, so the later members read it from the state.
        match value {
            Some(value) => self.state.insert(key.clone(), Versioned { key, value, version }),
            None => self.state.remove(&key),
        };
    }
}

impl Atomic {
    fn check(&self, limits: &Limits) -> Result<()> {
        let operation = &self.operation;
        operation.check().map_err(Error::Invalid)?;
        operation.keys().try_for_each(|key| limits.check_key(key))?;
        operation.values().try_for_each(|value| limits.check_value(value))?;
        if self.id.is_zero() && !operation.writes.is_empty() {
            return Err(Error::invalid("an atomic operation with writes needs an id"));
        }
        check_write_ts(self.id)?;
        limits.check_prewrite(operation.values().map(Bytes::len).sum())
    }
}
