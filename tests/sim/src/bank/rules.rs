//! The rules of snapshot isolation. The check compares the history of the clients with all records
//! that were ever on a disk. The [`Archive`] keeps those that garbage collection removes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange};
use proto::metapb::Region;
use storage::mvcc::{Write, WriteKind, decode_user_key, split_key};
use storage::txn::Mutation;

use super::garbage::{Garbage, RECEIPTS};
use super::history::{History, Outcome, Transaction};
use crate::store::{Property, Violation, World};

type Verdict<T = ()> = Result<T, Violation>;

static WHOLE: Property = Property {
    name: "a transaction is committed on all its keys at one timestamp, or on none",
    source: "Percolator: all keys follow the primary key",
};

static REPORTED: Property = Property {
    name: "a transaction has the result that its client has received",
    source: "an acknowledged commit is final",
};

static SEEN: Property = Property {
    name: "a read returns the newest version that was committed before its start",
    source: "snapshot isolation, first rule",
};

static APART: Property = Property {
    name: "transactions that write the same key do not overlap",
    source: "snapshot isolation, second rule: the first committer wins",
};

static LEFT: Property = Property {
    name: "every value belongs to a put, and no lock is left",
    source: "any client can resolve a lock; the lock of a key is in the region of the key",
};

static READABLE: Property =
    Property { name: "the disks can be read", source: "the records of components/storage" };

static KEPT: Property = Property {
    name: "only garbage and deleted ranges are removed",
    source: "docs/transactions.md",
};

/// All commit and rollback records that were ever on a disk.
#[derive(Default)]
pub(super) struct Archive {
    /// The records by their keys in the engine.
    writes: BTreeMap<Vec<u8>, Write>,
    /// The committed keys with their commit timestamps, by start timestamp.
    commits: BTreeMap<u64, BTreeMap<Bytes, u64>>,
    /// The rollbacks, each with the [horizon](Garbage::horizon) at the time when it appeared.
    rollbacks: BTreeMap<(u64, Bytes), u64>,
}

/// The present records of all regions.
#[derive(Default)]
pub(super) struct Records {
    /// The keys and timestamps of all commit and rollback records.
    writes: BTreeMap<(Bytes, u64), WriteKind>,
    /// The keys and start timestamps of all puts, and of all values.
    puts: BTreeSet<(Bytes, u64)>,
    values: BTreeSet<(Bytes, u64)>,
    locks: Vec<Bytes>,
}

fn unreadable(error: impl std::fmt::Display) -> Violation {
    READABLE.violated(error.to_string())
}

impl Records {
    /// Reads all regions, each from the store with the newest state.
    pub(super) fn read<'a>(
        world: &World,
        regions: impl Iterator<Item = &'a Region>,
    ) -> Verdict<Self> {
        let mut records = Records::default();
        for region in regions {
            let mut newest = None;
            for peer in &region.peers {
                let kv = world.engines(peer.store_id).kv;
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
                        let write = Write::parse(cursor.value()).map_err(unreadable)?;
                        if write.kind == WriteKind::Put {
                            self.puts.insert((key.clone(), write.start_ts));
                        }
                        self.writes.insert((key, ts), write.kind);
                    } else {
                        self.values.insert((key, ts));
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
        for (key, ts) in archive.commits.values().flatten() {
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
    /// Adds the new records of a disk.
    pub(super) fn observe(&mut self, kv: &dyn Engine, garbage: &Garbage) -> Verdict {
        let view = kv.snapshot().map_err(unreadable)?;
        let mut cursor = view.cursor(Cf::Write, KeyRange::new(b"", b"")).map_err(unreadable)?;
        let mut is_valid = cursor.seek_to_first().map_err(unreadable)?;
        while is_valid {
            let write = Write::parse(cursor.value()).map_err(unreadable)?;
            if self.writes.get(cursor.key()) != Some(&write) {
                self.writes.insert(cursor.key().to_vec(), write);
                let key = decode_user_key(cursor.key()).map_err(unreadable)?.into();
                self.add(key, split_key(cursor.key()).map_err(unreadable)?.1, write, garbage)?;
            }
            is_valid = cursor.next().map_err(unreadable)?;
        }
        Ok(())
    }

    fn add(&mut self, key: Bytes, ts: u64, write: Write, garbage: &Garbage) -> Verdict {
        if write.kind == WriteKind::Rollback {
            let horizon = garbage.horizon(&key);
            self.rollbacks.insert((write.start_ts, key), horizon);
            return Ok(());
        }
        let of_transaction = self.commits.entry(write.start_ts).or_default();
        let before = of_transaction.insert(key.clone(), ts);
        WHOLE.require(before.is_none(), || format!("{key:?} of {write:?} at {ts} and {before:?}"))
    }

    /// Checks all rules. Returns the number of committed and of uncommitted transactions.
    pub(super) fn verify(mut self, history: &History) -> Verdict<(u64, u64)> {
        let (mut commit_timestamps, mut rolled_back) = (BTreeMap::new(), 0);
        for transaction in &history.transactions {
            match self.commit_ts_of(transaction)? {
                Some(commit_ts) => drop(commit_timestamps.insert(transaction.start_ts, commit_ts)),
                None => rolled_back += u64::from(!transaction.writes.is_empty()),
            }
        }
        WHOLE.require(self.commits.is_empty(), || {
            format!("unknown transactions: {:?}", self.commits)
        })?;
        check_reads(&history.transactions, &commit_timestamps)?;
        check_intervals(&history.transactions, &commit_timestamps)?;
        Ok((commit_timestamps.len() as u64, rolled_back))
    }

    /// Returns the commit timestamp of a transaction, or `None` if it is not committed.
    fn commit_ts_of(&mut self, transaction: &Transaction) -> Verdict<Option<u64>> {
        let start_ts = transaction.start_ts;
        let keys = self.commits.remove(&start_ts).unwrap_or_default();
        let Some(commit_ts) = keys.values().next().copied() else {
            let is_reported = matches!(transaction.reported, Some(Outcome::CommittedAt(_)));
            REPORTED.require(!is_reported, || format!("not committed: {transaction:?}"))?;
            return Ok(None);
        };
        let wanted: BTreeSet<&Bytes> = transaction.writes.iter().map(Mutation::key).collect();
        let is_whole = wanted.iter().eq(keys.keys().collect::<Vec<_>>().iter())
            && keys.values().all(|ts| *ts == commit_ts)
            && start_ts < commit_ts;
        WHOLE.require(is_whole, || format!("{keys:?} of {transaction:?}"))?;
        for key in keys.keys() {
            // A check of the status writes a rollback if the commit record is gone.
            let horizon = self.rollbacks.get(&(start_ts, key.clone()));
            let is_rolled_back = horizon.is_some_and(|horizon| commit_ts > *horizon);
            WHOLE.require(!is_rolled_back, || {
                format!("{key:?} also has a rollback of {transaction:?}")
            })?;
        }
        let reported = transaction.reported.unwrap_or(Outcome::CommittedAt(commit_ts));
        REPORTED.require(reported == Outcome::CommittedAt(commit_ts), || {
            format!("committed at {commit_ts}: {transaction:?}")
        })?;
        Ok(Some(commit_ts))
    }
}

fn check_reads(transactions: &[Transaction], commit_timestamps: &BTreeMap<u64, u64>) -> Verdict {
    let mut versions: BTreeMap<&Bytes, BTreeMap<u64, Option<&Bytes>>> = BTreeMap::new();
    for transaction in transactions {
        let Some(commit_ts) = commit_timestamps.get(&transaction.start_ts) else { continue };
        for mutation in &transaction.writes {
            let value = match mutation {
                Mutation::Put(_, value) => Some(value),
                Mutation::Delete(_) => None,
                Mutation::Lock(_) => continue,
            };
            versions.entry(mutation.key()).or_default().insert(*commit_ts, value);
        }
    }
    for transaction in transactions {
        for (key, seen) in &transaction.reads {
            let of_key = versions.get(key);
            let newest = of_key.and_then(|all| all.range(..=transaction.start_ts).next_back());
            let visible = newest.and_then(|(_, value)| *value);
            SEEN.require(seen.as_ref() == visible, || {
                let at = transaction.start_ts;
                format!("{key:?} at {at} is {visible:?} ({newest:?}), but {seen:?} was read")
            })?;
        }
    }
    Ok(())
}

fn check_intervals(
    transactions: &[Transaction],
    commit_timestamps: &BTreeMap<u64, u64>,
) -> Verdict {
    let mut intervals: BTreeMap<&Bytes, Vec<(u64, u64)>> = BTreeMap::new();
    for transaction in transactions {
        let Some(commit_ts) = commit_timestamps.get(&transaction.start_ts) else { continue };
        for mutation in &transaction.writes {
            intervals.entry(mutation.key()).or_default().push((transaction.start_ts, *commit_ts));
        }
    }
    for (key, mut of_key) in intervals {
        of_key.sort_unstable();
        for pair in of_key.windows(2) {
            let [first, second] = pair else { unreachable!("windows of two") };
            APART.require(first.1 < second.0, || format!("{key:?}: {first:?} and {second:?}"))?;
        }
    }
    Ok(())
}
