//! Keeps readers from starving a two-phase commit.
//!
//! A pushed transaction needs two round trips to commit with a new timestamp. If readers poll faster, they push it again
//! each time. So once a commit was rejected, readers wait for the transaction. This is only in the leader's memory: a
//! new leader allows one more push.

use std::collections::VecDeque;

use parking_lot::Mutex;
use proto::Timestamp;

/// The number of transactions that a store remembers.
const TRANSACTIONS_MAX: usize = 1024;

/// The start timestamps of the last transactions whose commit was rejected because of a push.
#[derive(Default)]
pub(crate) struct RejectedCommits(Mutex<VecDeque<Timestamp>>);

impl RejectedCommits {
    pub(crate) fn contains(&self, start_ts: Timestamp) -> bool {
        self.0.lock().contains(&start_ts)
    }

    pub(crate) fn insert(&self, start_ts: Timestamp) {
        let mut newest_first = self.0.lock();
        newest_first.push_front(start_ts);
        newest_first.truncate(TRANSACTIONS_MAX);
    }
}
