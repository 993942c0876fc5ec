//! A cache of the outcomes of transactions whose locks this client has found.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use proto::Timestamp;

/// Maximum number of cached outcomes. If it is reached, the cache is cleared.
const OUTCOMES_MAX: usize = 2048;

/// The outcome of a transaction. It never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnOutcome {
    CommittedAt(Timestamp),
    RolledBack,
}

impl TxnOutcome {
    /// Returns the outcome for the commit timestamp of a response, which is zero after a rollback.
    pub(crate) fn of_commit_version(version: u64) -> Self {
        Timestamp::non_zero(version).map_or(TxnOutcome::RolledBack, TxnOutcome::CommittedAt)
    }
}

/// The cache, by start timestamp.
#[derive(Debug, Default)]
pub(crate) struct TxnOutcomes(Mutex<BTreeMap<Timestamp, TxnOutcome>>);

impl TxnOutcomes {
    pub(crate) fn get(&self, start_ts: Timestamp) -> Option<TxnOutcome> {
        self.0.lock().get(&start_ts).copied()
    }

    pub(crate) fn insert(&self, start_ts: Timestamp, outcome: TxnOutcome) {
        let mut outcomes = self.0.lock();
        if outcomes.len() >= OUTCOMES_MAX {
            outcomes.clear();
        }
        outcomes.insert(start_ts, outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_cleared_when_it_is_full() {
        let outcomes = TxnOutcomes::default();
        assert_eq!(outcomes.get(1.into()), None);
        outcomes.insert(1.into(), TxnOutcome::RolledBack);
        outcomes.insert(2.into(), TxnOutcome::CommittedAt(Timestamp::new(3)));
        assert_eq!(outcomes.get(1.into()), Some(TxnOutcome::RolledBack));
        assert_eq!(outcomes.get(2.into()), Some(TxnOutcome::CommittedAt(Timestamp::new(3))));
        (10..10 + OUTCOMES_MAX as u64)
            .for_each(|start| outcomes.insert(start.into(), TxnOutcome::RolledBack));
        assert_eq!(outcomes.get(1.into()), None);
    }
}
