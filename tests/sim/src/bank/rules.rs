//! The rules of snapshot isolation. The check compares the history of the clients with all records
//! that were ever on a disk. The [`Archive`] keeps those that garbage collection removes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange, Op, WriteBatch};
use proto::metapb::Region;
use storage::mvcc::{Write, WriteKind, decode_user_key, split_key};
use storage::txn::Mutation;
use test_support::stores::SimulatedCluster;

use super::Workload;
use super::cycles::{self, Node};
use super::garbage::{Garbage, RECEIPTS};
use super::history::{History, Outcome, Read, Transaction, Watched};
use super::hostile::is_hostile;
use super::watcher::WATCHED;
use crate::store::{Property, Violation};

type Verdict<T = ()> = Result<T, Violation>;

static WHOLE: Property = Property {
    name: "a transaction is committed on all its keys at one timestamp, or on none",
    source: "Percolator: all keys follow the primary key",
};

static REPORTED: Property = Property {
    name: "a transaction has the result that its client has received",
    source: "an acknowledged commit is final",
};

pub(super) static SEEN: Property = Property {
    name: "a read returns the newest version that was committed before its start",
    source: "snapshot isolation, first rule",
};

static APART: Property = Property {
    name: "a key that a transaction writes or locks does not change between its read and its commit",
    source: "snapshot isolation, second rule: the first committer wins",
};

static ONCE: Property = Property {
    name: "an atomic operation is applied at most once",
    source: "docs/internals/atomic.md",
};

static LEFT: Property = Property {
    name: "every value belongs to a put, and no lock is left",
    source: "any client can resolve a lock; the lock of a key is in the region of the key",
};

static READABLE: Property =
    Property { name: "the disks can be read", source: "the records of components/storage" };

static KEPT: Property = Property {
    name: "only garbage and deleted ranges are removed",
    source: "docs/internals/transactions.md",
};

/// All commit and rollback records that were ever on a disk.
#[derive(Default)]
pub(super) struct Archive {
    /// The keys in the engine, each with its transaction. A commit may replace the rollback of another one.
    writes: BTreeSet<(Bytes, u64)>,
    /// The committed keys with their commit timestamps and kinds, by start timestamp.
    commits: BTreeMap<u64, BTreeMap<Bytes, (u64, WriteKind)>>,
    /// The rollbacks, each with the [horizon](Garbage::horizon) at the time when it appeared.
    rollbacks: BTreeMap<(u64, Bytes), u64>,
    /// The tag in each value, with the start timestamp of its writer.
    tags: BTreeSet<(u64, u64)>,
}

/// The current records of all regions.
#[derive(Default)]
pub(super) struct Records {
    /// The keys and timestamps of all commit and rollback records.
    writes: BTreeMap<(Bytes, u64), WriteKind>,
    /// The keys and start timestamps of all puts without a short value, and of all values.
    puts: BTreeSet<(Bytes, u64)>,
    values: BTreeSet<(Bytes, u64)>,
    locks: Vec<Bytes>,
}

/// Returns the number with which a value names its writer.
fn tag(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok()?.split_once(" by ")?.1.parse().ok()
}

fn unreadable(error: impl std::fmt::Display) -> Violation {
    READABLE.violated(error.to_string())
}

impl Records {
    /// Reads all regions, each from the store with the newest state.
    pub(super) fn read<'a>(
        cluster: &SimulatedCluster,
        regions: impl Iterator<Item = &'a Region>,
    ) -> Verdict<Self> {
        let mut records = Records::default();
        for region in regions {
            let mut newest = None;
            for peer in &region.peers {
                let kv = cluster.engines(peer.store_id).kv;
                let state = raftstore::state::apply_state(&*kv, region.region_id());
                let applied = state.map_err(unreadable)?.map_or(0, |state| state.applied_index);
                if newest.as_ref().is_none_or(|(most, _)| applied > *most) {
                    newest = Some((applied, kv));
                }
            }
            if let Some((_, kv)) = newest {
                records.add(&*kv, region)?;
            }
        }
        Ok(records)
    }

    fn add(&mut self, kv: &dyn Engine, region: &Region) -> Verdict {
        let range = || KeyRange::new(&region.start_key, &region.end_key);
        let view = kv.snapshot().map_err(unreadable)?;
        for cf in Cf::TXN {
            let mut cursor = view.cursor(cf, range()).map_err(unreadable)?;
            let mut is_valid = cursor.seek_to_first().map_err(unreadable)?;
            while is_valid {
                let key: Bytes = decode_user_key(cursor.key()).map_err(unreadable)?.into();
                if cf == Cf::Lock {
                    self.locks.push(key);
                } else {
                    let ts = split_key(cursor.key()).map_err(unreadable)?.1;
                    if cf == Cf::Write {
                        let (write, short) =
                            Write::parse_with_value(cursor.value()).map_err(unreadable)?;
                        if write.kind == WriteKind::Put && short.is_none() {
                            self.puts.insert((key.clone(), write.start_ts.get()));
                        }
                        self.writes.insert((key, ts.get()), write.kind);
                    } else {
                        self.values.insert((key, ts.get()));
                    }
                }
                is_valid = cursor.next().map_err(unreadable)?;
            }
        }
        Ok(())
    }

    /// Checks that nothing is left of unfinished transactions, and that nothing is missing.
    pub(super) fn verify(&self, archive: &Archive, garbage: &Garbage) -> Verdict {
        LEFT.require(self.locks.is_empty(), || format!("locks on {:?}", self.locks))?;
        LEFT.require(self.puts == self.values, || {
            let odd: Vec<_> = self.puts.symmetric_difference(&self.values).collect();
            format!("puts without a value, or values without a put: {odd:?}")
        })?;
        for (key, (ts, _)) in archive.commits.values().flatten() {
            let is_kept = self.writes.contains_key(&(key.clone(), *ts));
            KEPT.require(is_kept || *ts <= garbage.horizon(key), || format!("{key:?} at {ts}"))?;
        }
        Ok(())
    }

    /// Returns a record other than the only value of an account.
    pub(super) fn garbage(&self) -> Option<String> {
        let mut accounts = BTreeSet::new();
        let found = self.writes.iter().find(|((key, _), kind)| {
            **kind != WriteKind::Put
                || key.starts_with(RECEIPTS.as_bytes())
                || !accounts.insert(key)
        });
        found.map(|record| format!("{record:?}"))
    }
}

impl Archive {
    /// Adds the new records of a batch that a store has applied.
    pub(super) fn observe(&mut self, batch: &WriteBatch, garbage: &Garbage) -> Verdict {
        for op in batch.ops() {
            if let Op::Put { cf: Cf::Default, key, value } = op {
                let start_ts = split_key(key).map_err(unreadable)?.1;
                self.tags.extend(tag(value).map(|tag| (tag, start_ts.get())));
            }
            let Op::Put { cf: Cf::Write, key, value } = op else { continue };
            let (write, short_value) = Write::parse_with_value(value).map_err(unreadable)?;
            self.tags.extend(short_value.and_then(tag).map(|tag| (tag, write.start_ts.get())));
            if self.writes.insert((key.clone(), write.start_ts.get())) {
                let ts = split_key(key).map_err(unreadable)?.1;
                self.add(
                    decode_user_key(key).map_err(unreadable)?.into(),
                    ts.get(),
                    write,
                    garbage,
                )?;
            }
        }
        Ok(())
    }

    /// Returns the number of committed transactions.
    pub(super) fn committed(&self) -> usize {
        self.commits.len()
    }

    /// Returns each committed put and delete: its key, its timestamp, and whether it is a put.
    pub(super) fn changes(&self) -> BTreeSet<(Bytes, u64, bool)> {
        let records = self.commits.values().flatten();
        let changes = records.filter(|(_, (_, kind))| *kind != WriteKind::Lock);
        changes.map(|(key, (ts, kind))| (key.clone(), *ts, *kind == WriteKind::Put)).collect()
    }

    fn add(&mut self, key: Bytes, ts: u64, write: Write, garbage: &Garbage) -> Verdict {
        if is_hostile(&key) {
            return Ok(());
        }
        if write.kind == WriteKind::Rollback {
            let horizon = garbage.horizon(&key);
            self.rollbacks.insert((write.start_ts.get(), key), horizon);
            return Ok(());
        }
        let of_transaction = self.commits.entry(write.start_ts.get()).or_default();
        let before = of_transaction.insert(key.clone(), (ts, write.kind));
        WHOLE.require(before.is_none(), || format!("{key:?} of {write:?} at {ts} and {before:?}"))
    }

    /// Returns the start timestamp under which an atomic operation is committed, or else its tag.
    fn id_of(&self, tag: u64) -> Verdict<u64> {
        let writers = self.tags.range((tag, 0)..=(tag, u64::MAX)).map(|(_, start_ts)| *start_ts);
        let ids: Vec<u64> = writers.filter(|id| self.commits.contains_key(id)).collect();
        ONCE.require(ids.len() <= 1, || format!("operation {tag} is committed as {ids:?}"))?;
        Ok(ids.first().copied().unwrap_or(tag))
    }

    /// Checks all rules. Returns the number of committed and of uncommitted transactions.
    pub(super) fn verify(
        mut self,
        history: &mut History,
        workload: Workload,
    ) -> Verdict<(u64, u64)> {
        for (tag, transaction) in std::mem::take(&mut history.atomics) {
            history.transactions.insert(self.id_of(tag)?, transaction);
        }
        let mut committed = Vec::new();
        let mut versions = Versions::default();
        for (start_ts, transaction) in &history.transactions {
            if let Some(commit_ts) = self.commit_ts_of(*start_ts, transaction)? {
                versions.add(commit_ts, &transaction.writes);
                committed.push((commit_ts, transaction));
            }
        }
        WHOLE.require(self.commits.is_empty(), || {
            format!("unknown transactions: {:?}", self.commits)
        })?;
        history.reads.iter().try_for_each(|read| versions.check_read(read))?;
        history.watched.iter().try_for_each(|watched| versions.check_watch(watched))?;
        for (commit_ts, transaction) in &committed {
            for read in &transaction.reads {
                let is_locked = transaction.writes.iter().any(|write| *write.key() == read.key);
                versions.check_until(read, *commit_ts, is_locked)?;
            }
        }
        if workload != Workload::Transfers {
            let readers = history.read_only.iter();
            let readers = readers.map(|observed| Node { observed, commit_ts: 0, writes: &[] });
            let writers = committed.iter().filter_map(|(commit_ts, it)| {
                Some(Node {
                    observed: it.observed.as_ref()?,
                    commit_ts: *commit_ts,
                    writes: &it.writes,
                })
            });
            cycles::check(&writers.chain(readers).collect::<Vec<_>>())?;
        }
        Ok((committed.len() as u64, (history.transactions.len() - committed.len()) as u64))
    }

    /// Returns the commit timestamp of a transaction, or `None` if it is not committed.
    fn commit_ts_of(&mut self, start_ts: u64, transaction: &Transaction) -> Verdict<Option<u64>> {
        let keys = self.commits.remove(&start_ts).unwrap_or_default();
        let detail = || format!("transaction {start_ts} has the commits {keys:?}: {transaction:?}");
        let commit_ts = keys.values().next().map(|(ts, _)| *ts);
        let is_true = match &transaction.reported {
            Some(Outcome::Committed(at)) => commit_ts.is_some_and(|ts| at.contains(&ts)),
            Some(Outcome::RolledBack { deleted }) => commit_ts.is_none_or(|ts| ts <= *deleted),
            None => true,
        };
        REPORTED.require(is_true, detail)?;
        let Some(commit_ts) = commit_ts else { return Ok(None) };
        let is_whole = transaction.writes.iter().all(|write| keys.contains_key(write.key()));
        WHOLE.require(is_whole && transaction.asked_at < commit_ts, detail)?;
        for (key, record) in &keys {
            let kind = match transaction.writes.iter().find(|write| write.key() == key) {
                Some(Mutation::Put(..)) => WriteKind::Put,
                Some(Mutation::Delete(_)) => WriteKind::Delete,
                // `transact` also locks the keys of earlier conflicts.
                Some(_) | None => WriteKind::Lock,
            };
            WHOLE.require(*record == (commit_ts, kind), detail)?;
            // A status check writes a rollback if the commit record is gone.
            let horizon = self.rollbacks.get(&(start_ts, key.clone()));
            WHOLE.require(horizon.is_none_or(|horizon| commit_ts <= *horizon), || {
                format!("{key:?} is rolled back, but {}", detail())
            })?;
        }
        Ok(Some(commit_ts))
    }
}

/// The committed writes and locks, by key and commit timestamp.
#[derive(Default)]
struct Versions(BTreeMap<(Bytes, u64), Mutation>);

impl Versions {
    fn add(&mut self, commit_ts: u64, writes: &[Mutation]) {
        self.0.extend(writes.iter().map(|write| ((write.key().clone(), commit_ts), write.clone())));
    }

    /// Returns the commits of a key up to a timestamp, the newest first.
    fn up_to(&self, key: &Bytes, ts: u64) -> impl Iterator<Item = (u64, &Mutation)> + use<'_> {
        let versions = self.0.range((key.clone(), 0)..=(key.clone(), ts));
        versions.rev().map(|((_, ts), write)| (*ts, write))
    }

    fn value(&self, key: &Bytes, ts: u64) -> Option<&Bytes> {
        let (_, write) = self.up_to(key, ts).find(|(_, it)| !matches!(it, Mutation::Lock(_)))?;
        if let Mutation::Put(_, value) = write { Some(value) } else { None }
    }

    fn check_read(&self, read: &Read) -> Verdict {
        let key = &read.key;
        let first = *read.at.start();
        let later = self.up_to(key, *read.at.end()).map(|(ts, _)| ts).take_while(|ts| *ts > first);
        let is_seen = later.chain([first]).any(|ts| self.value(key, ts) == read.value.as_ref());
        SEEN.require(is_seen, || format!("{read:?}, but the value is {:?}", self.value(key, first)))
    }

    fn check_watch(&self, watched: &Watched) -> Verdict {
        let mut commits = BTreeMap::<u64, Vec<_>>::new();
        for ((key, ts), write) in &self.0 {
            let is_inside = (watched.since + 1..=watched.until).contains(ts);
            if is_inside
                && !key.starts_with(RECEIPTS.as_bytes())
                && !matches!(write, Mutation::Lock(_))
            {
                commits.entry(*ts).or_default().push((key.clone(), self.value(key, *ts).cloned()));
            }
        }
        let mut expected = commits.into_iter();
        for event in &watched.events {
            let next = expected.next();
            let is_next = next == Some((event.at.get(), event.changes.to_vec()));
            WATCHED.require(is_next, || format!("{event:?} instead of {next:?}"))?;
        }
        let missing = expected.next();
        WATCHED.require(missing.is_none(), || format!("{missing:?} is missing"))
    }

    /// Checks that a read holds at a commit. A key that the transaction locks or writes has no other commit in between.
    fn check_until(&self, read: &Read, commit_ts: u64, is_locked: bool) -> Verdict {
        let before = self.up_to(&read.key, commit_ts - 1).next();
        let is_unchanged = before.is_none_or(|(ts, _)| !is_locked || ts <= *read.at.end())
            && self.value(&read.key, commit_ts - 1) == read.value.as_ref();
        APART.require(is_unchanged, || {
            format!("{read:?}, {before:?}, and the commit at {commit_ts}")
        })
    }
}
