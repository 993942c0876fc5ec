//! The status checks of clients that have lost a response, as members of a [group](super::groups).
//!
//! After a change of leader, every operation that was in flight sends such a check. If each one took the latch and a log
//! entry for itself, the checks would need far longer than their operations did. New operations would time out behind them, and
//! send further checks.
//!
//! A group decides only about keys that the checked transaction has not locked, which is always so for an atomic operation. It
//! leaves the other cases to [`CheckStatus`](crate::txn::CheckStatus).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::WriteBatch;
use proto::Timestamp;

use super::Verdict;
use crate::error::Result;
use crate::mvcc::{MvccReader, MvccTxn, WriteKind, encode_user_key};
use crate::pipeline::View;
use crate::txn::TxnStatus;
use crate::txn::rollback::put_rollback;

/// Asks whether an operation has committed, and rolls it back otherwise.
#[derive(Clone, Debug)]
pub(super) struct Check {
    pub(super) id: Timestamp,
    pub(super) primary: Bytes,
}

/// The status that a group has found, or `None` if the transaction has a lock on the key.
pub(super) type Status = Option<TxnStatus>;

/// What the read phase has made of the checks of a group.
#[derive(Default)]
pub(super) struct Checked {
    pub(super) verdicts: Vec<Verdict<Status>>,
    /// The rollback records.
    pub(super) writes: WriteBatch,
    /// The checks that have such a record.
    pub(super) rolled_back: Vec<Check>,
}

/// Decides the checks of a group.
pub(super) fn decide(checks: &[Check], view: &View<'_>) -> Result<Checked> {
    let mut reader = MvccReader::new(view.reader);
    let in_region: Vec<_> =
        checks.iter().map(|check| view.reader.check(&encode_user_key(&check.primary))).collect();
    let mut by_key: BTreeMap<&Bytes, BTreeSet<Timestamp>> = BTreeMap::new();
    for (check, _) in checks.iter().zip(&in_region).filter(|(_, in_region)| in_region.is_ok()) {
        by_key.entry(&check.primary).or_default().insert(check.id);
    }
    // To show that an id has no record, we have to read all later versions of the key. A hot key has thousands, so its checks
    // share one pass.
    let mut records = BTreeMap::new();
    for (key, ids) in by_key {
        for (write, ts) in reader.writes_of(key, &ids)? {
            records.insert(write.start_ts, (write.kind, ts));
        }
    }

    let mut checked = Checked::default();
    for (check, in_region) in checks.iter().zip(in_region) {
        let verdict = match in_region {
            Ok(()) if check.is_locked(view, &reader)? => Verdict::Ended(Ok(None)),
            Ok(()) => {
                let status = checked.settle(check, records.get(&check.id), view)?;
                Verdict::Ended(Ok(Some(status)))
            }
            Err(error) => error.into(),
        };
        checked.verdicts.push(verdict);
    }
    Ok(checked)
}

impl Check {
    fn is_locked(&self, view: &View<'_>, reader: &MvccReader<'_>) -> Result<bool> {
        let prewritten = reader.lock(&self.primary)?.map(|lock| lock.ts);
        let pessimistic = view.locks.get(view.reader, &self.primary).map(|lock| lock.start_ts);
        Ok([prewritten, pessimistic].contains(&Some(self.id)))
    }
}

impl Checked {
    /// Returns the status of an operation that has no lock, given its record and the timestamp of that record.
    fn settle(
        &mut self,
        check: &Check,
        record: Option<&(WriteKind, Timestamp)>,
        view: &View<'_>,
    ) -> Result<TxnStatus> {
        match record {
            Some((WriteKind::Rollback, _)) => Ok(TxnStatus::RolledBack),
            Some(&(_, commit_ts)) => Ok(TxnStatus::Committed { commit_ts }),
            None => {
                self.roll_back(check, view)?;
                Ok(TxnStatus::NeverSeen)
            }
        }
    }

    /// Adds the record that makes a delayed request with the id fail.
    fn roll_back(&mut self, check: &Check, view: &View<'_>) -> Result<()> {
        let mut txn = MvccTxn::new(view.reader, check.id);
        util::mark!("a group rolls an operation back");
        put_rollback(&mut txn, &check.primary)?;
        self.writes.append(txn.into_writes());
        self.rolled_back.push(check.clone());
        Ok(())
    }
}
