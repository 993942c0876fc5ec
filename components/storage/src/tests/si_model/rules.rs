//! Checks the rules with the history of the clients, and with all records that were ever written.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::{Cf, KeyRange};
use proto::Timestamp;
use proto::kvrpcpb::Context;

use super::super::fixture::wait;
use super::HOSTILE_KEYS;
use super::simulation::{Outcome, Simulation, Transaction};
use crate::backend::Storage;
use crate::mvcc::{Write, WriteKind};
use crate::txn::Mutation;

/// Checks all rules.
pub(super) fn check(simulation: &Simulation) {
    let history = simulation.history.borrow();
    let commit_timestamps = check_outcomes(simulation, &history);
    let mut versions: BTreeMap<Bytes, BTreeMap<u64, &Mutation>> = BTreeMap::new();
    let mut timestamps = BTreeSet::new();
    for transaction in history.iter() {
        assert!(timestamps.insert(transaction.start_ts), "a timestamp is used twice");
        let Some(commit_ts) = commit_timestamps.get(&transaction.start_ts) else { continue };
        assert!(timestamps.insert(*commit_ts), "a timestamp is used twice");
        for mutation in &transaction.writes {
            versions.entry(mutation.key().clone()).or_default().insert(*commit_ts, mutation);
        }
    }
    check_reads(&history, &versions);
    check_intervals(&history, &commit_timestamps);
    check_leftovers(simulation);
    simulation.seen.borrow_mut().write_skew += count_write_skew(&history, &commit_timestamps);
}

/// Checks rule 1. Returns the commit timestamps of the committed transactions.
fn check_outcomes(simulation: &Simulation, history: &[Transaction]) -> BTreeMap<u64, u64> {
    let state = simulation.storage.state.lock();
    let mut commits: BTreeMap<u64, BTreeMap<Bytes, u64>> = BTreeMap::new();
    let mut rollbacks: BTreeSet<(u64, Bytes)> = BTreeSet::new();
    let mut places = BTreeSet::new();
    let is_correct = |key: &Bytes| !HOSTILE_KEYS.contains(&key.as_ref());
    for (key, ts, write) in state.records.iter().filter(|(key, ..)| is_correct(key)) {
        let is_rollback = write.kind == WriteKind::Rollback;
        assert!(places.insert((key, ts, is_rollback)), "two records of {key:?} at {ts}");
        match write.kind {
            WriteKind::Rollback => {
                assert_eq!(*ts, write.start_ts.get());
                rollbacks.insert((write.start_ts.get(), key.clone()));
            }
            WriteKind::Put | WriteKind::Delete | WriteKind::Lock => {
                let keys = commits.entry(write.start_ts.get()).or_default();
                let before = keys.insert(key.clone(), *ts);
                assert_eq!(before, None, "{key:?} of {} is committed twice", write.start_ts);
            }
        }
    }
    let mut commit_timestamps = BTreeMap::new();
    let mut seen = simulation.seen.borrow_mut();
    for transaction in history {
        let start_ts = transaction.start_ts;
        let keys = commits.remove(&start_ts).unwrap_or_default();
        let Some(commit_ts) = keys.values().next().copied() else {
            assert!(
                !matches!(transaction.outcome, Some(Outcome::CommittedAt(_))),
                "{transaction:?}"
            );
            seen.rolled_back += u64::from(!transaction.writes.is_empty());
            continue;
        };
        assert!(start_ts < commit_ts);
        for mutation in &transaction.writes {
            let key = mutation.key();
            assert_eq!(keys.get(key), Some(&commit_ts), "{key:?} of {transaction:?}");
            assert!(!rollbacks.contains(&(start_ts, key.clone())), "{key:?} of {transaction:?}");
        }
        assert_eq!(keys.len(), transaction.writes.len());
        let outcome = transaction.outcome.unwrap_or(Outcome::CommittedAt(commit_ts));
        assert_eq!(outcome, Outcome::CommittedAt(commit_ts), "{transaction:?}");
        commit_timestamps.insert(start_ts, commit_ts);
        seen.committed += 1;
    }
    assert!(commits.is_empty(), "a transaction without a history was committed");
    commit_timestamps
}

/// Checks rule 2.
fn check_reads(history: &[Transaction], versions: &BTreeMap<Bytes, BTreeMap<u64, &Mutation>>) {
    for transaction in history {
        let reads = transaction.reads.iter().map(|(key, seen)| (key, transaction.start_ts, seen));
        let locks = transaction.locked.iter().map(|(key, (ts, seen))| (key, *ts, seen));
        for (key, ts, seen) in reads.chain(locks) {
            let mut older = versions.get(key).into_iter().flat_map(|all| all.range(..=ts).rev());
            let visible = older.find_map(|(_, mutation)| match mutation {
                Mutation::Put(_, value) | Mutation::Insert(_, value) => Some(Some(value.clone())),
                Mutation::Delete(_) => Some(None),
                Mutation::Lock(_) | Mutation::CheckNotExists(_) => None,
            });
            assert_eq!(*seen, visible.flatten(), "{key:?} read by {transaction:?}");
        }
    }
}

/// Checks rule 3.
fn check_intervals(history: &[Transaction], commit_timestamps: &BTreeMap<u64, u64>) {
    let mut intervals: BTreeMap<&Bytes, Vec<(u64, u64)>> = BTreeMap::new();
    for transaction in history {
        let Some(commit_ts) = commit_timestamps.get(&transaction.start_ts) else { continue };
        for mutation in &transaction.writes {
            // A lock has seen the commit at its own timestamp.
            let locked = transaction.locked.get(mutation.key());
            let from = locked.map_or(transaction.start_ts, |(ts, _)| ts + 1);
            assert!(from < *commit_ts, "{transaction:?}");
            intervals.entry(mutation.key()).or_default().push((from, *commit_ts));
        }
    }
    for (key, mut intervals) in intervals {
        intervals.sort_unstable();
        for pair in intervals.windows(2) {
            assert!(pair[0].1 < pair[1].0, "{key:?}: {pair:?} overlap");
        }
    }
}

/// Checks rule 4.
fn check_leftovers(simulation: &Simulation) {
    let reader = wait(simulation.storage.inner.snapshot(&Context::default())).unwrap();
    let count = |cf, wanted: fn(&[u8]) -> bool| {
        let mut cursor = reader.cursor(cf, KeyRange::ALL).unwrap();
        let mut count = 0;
        let mut is_valid = cursor.seek_to_first().unwrap();
        while is_valid {
            count += usize::from(wanted(cursor.value()));
            is_valid = cursor.next().unwrap();
        }
        count
    };
    let newest = simulation
        .storage
        .state
        .lock()
        .records
        .iter()
        .map(|(_, ts, _)| Timestamp::new(*ts).physical_ms())
        .max();
    let now = Timestamp::new(simulation.next_ts()).physical_ms();
    assert!(newest.is_none_or(|ms| ms < now + 1000), "a record in the future blocks its key");
    assert_eq!(count(Cf::Lock, |_| true), 0, "locks are left");
    let puts = count(Cf::Write, |record| {
        let (write, short_value) = Write::parse_with_value(record).unwrap();
        write.kind == WriteKind::Put && short_value.is_none()
    });
    assert_eq!(count(Cf::Default, |_| true), puts, "values without a put are left");
}

/// Counts the pairs of concurrent committed transactions in which each has read what the other one
/// has written.
fn count_write_skew(history: &[Transaction], commit_timestamps: &BTreeMap<u64, u64>) -> u64 {
    let committed: Vec<_> = history
        .iter()
        .filter_map(|transaction| {
            Some((transaction, *commit_timestamps.get(&transaction.start_ts)?))
        })
        .collect();
    let overwrites = |reader: &Transaction, writer: &Transaction| {
        writer.writes.iter().any(|mutation| {
            !matches!(mutation, Mutation::Lock(_)) && reader.reads.contains_key(mutation.key())
        })
    };
    let mut pairs = 0;
    for (one, one_ts) in &committed {
        for (other, other_ts) in &committed {
            let overlap = one.start_ts < other.start_ts && other.start_ts < *one_ts;
            let overlap = overlap && one.start_ts < *other_ts;
            pairs += u64::from(overlap && overwrites(one, other) && overwrites(other, one));
        }
    }
    pairs
}
