//! The [phases](rpc::locks::phase) of a commit: prewrite, commit and rollback.
//!
//! The requests of a phase run concurrently. But in a two-phase commit, the prewrite of the primary key must be complete before the others
//! start. Otherwise:
//!
//! ```text
//!   this client      lock the secondary ──► done        lock the primary ──► (in flight)
//!   a reader                       finds the lock, checks the primary: no lock
//!   the store                      rolls the transaction back
//! ```
//!
//! TinySQL's readers could then roll back a large transaction repeatedly. An async commit is short, and takes that risk.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::{
    BatchRollbackRequest, BatchRollbackResponse, CommitResponse, KeyError, LockInfo,
};
use proto::tikvpb::{
    CommitRequest, ForUpdateTsConstraint, Mutation, PessimisticAction, PrewriteRequest,
    PrewriteResponse,
};
use rpc::error::Cause;
pub(super) use rpc::locks::phase::{BATCH_BYTES, KEY_BYTES, PhaseRequest, Release, run, spawn};
use rpc::locks::resolve::{is_pessimistic, locked, time_left};

use super::heartbeat::Start;

/// Maximum size of the data in a request that commits in one phase, or that puts raw keys. Stores ingest such large writes.
pub(super) const BULK_BYTES: usize = 4 << 20;

/// Returns how many of the first pairs fit into one request; at least one, if there is any. A transaction that writes
/// at most that many sorted pairs into one region commits in one phase.
pub fn batch_len(pairs: &[(Bytes, Bytes)]) -> usize {
    let Some((primary, _)) = pairs.first() else { return 0 };
    let mut bytes = 0;
    let fitting = pairs.iter().take_while(|(key, value)| {
        bytes += key.len() + value.len() + primary.len() + KEY_BYTES;
        bytes <= BULK_BYTES
    });
    fitting.count().max(1)
}

/// Locks keys, and writes their values.
#[derive(Clone)]
pub(super) struct Prewrite {
    pub(super) primary: Bytes,
    pub(super) start: Start,
    /// The keys with pessimistic locks, each with its `for_update_ts`.
    pub(super) locked: BTreeMap<Bytes, u64>,
    /// The number of keys of the transaction.
    pub(super) txn_size: u64,
}

/// Commits keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Commit {
    pub(super) start_ts: Timestamp,
    pub(super) commit_ts: Timestamp,
}

/// Rolls keys back, even if their prewrite arrives later.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rollback {
    pub(super) start_ts: Timestamp,
}

impl PhaseRequest for Prewrite {
    type Item = Mutation;
    type Request = PrewriteRequest;

    /// Every lock contains the primary key, which may be longer than the rest.
    fn size(&self, item: &Mutation) -> usize {
        item.key.len() + item.value.len() + self.primary.len() + KEY_BYTES
    }

    fn is_alone(&self, item: &Mutation) -> bool {
        item.key == self.primary
    }

    /// The deadlock detector cannot see waits on the client side. So a prewrite waits only for older prewrites. A
    /// pessimistic lock is worth a status check only if it may have expired.
    fn check_wait(&self, locks: &[LockInfo]) -> Result<(), Cause> {
        let wins = |lock: &&LockInfo| {
            if is_pessimistic(lock) {
                let left = time_left(lock.lock_version.into(), lock.lock_ttl, self.start.now_ms());
                !left.is_zero()
            } else {
                lock.lock_version > self.start.ts.get()
            }
        };
        match locks.iter().find(wins) {
            Some(lock) => Err(locked(lock)),
            None => Ok(()),
        }
    }

    fn request(&self, items: &[Mutation]) -> PrewriteRequest {
        let mut request = PrewriteRequest {
            mutations: items.to_vec(),
            primary_lock: self.primary.clone(),
            start_version: self.start.ts.get(),
            lock_ttl: self.start.ttl_ms(),
            txn_size: self.txn_size,
            // Lets readers push the commit.
            min_commit_ts: self.start.ts.next().get(),
            ..PrewriteRequest::default()
        };
        // The rest concerns only a transaction with pessimistic locks. The store may have lost such a lock and granted
        // it again, so the request says for each key up to which timestamp the transaction has seen its commits.
        let Some(&newest) = self.locked.values().max() else { return request };
        request.for_update_ts = newest;
        for (index, item) in (0..).zip(items) {
            let action = if let Some(&expected_for_update_ts) = self.locked.get(&item.key) {
                let constraint = ForUpdateTsConstraint { index, expected_for_update_ts };
                request.for_update_ts_constraints.push(constraint);
                PessimisticAction::DoPessimisticCheck
            } else {
                PessimisticAction::DoConstraintCheck
            };
            request.pessimistic_actions.push(action.into());
        }
        request
    }

    fn on_response(&self, response: PrewriteResponse) -> Vec<KeyError> {
        response.errors
    }
}

impl PhaseRequest for Commit {
    type Item = Bytes;
    type Request = CommitRequest;

    fn request(&self, items: &[Bytes]) -> CommitRequest {
        CommitRequest {
            context: None,
            start_version: self.start_ts.get(),
            keys: items.to_vec(),
            commit_version: self.commit_ts.get(),
        }
    }

    fn on_response(&self, response: CommitResponse) -> Vec<KeyError> {
        response.error.into_iter().map(|error| *error).collect()
    }
}

impl PhaseRequest for Rollback {
    type Item = Bytes;
    type Request = BatchRollbackRequest;

    fn request(&self, items: &[Bytes]) -> BatchRollbackRequest {
        BatchRollbackRequest {
            context: None,
            start_version: self.start_ts.get(),
            keys: items.to_vec(),
        }
    }

    fn on_response(&self, response: BatchRollbackResponse) -> Vec<KeyError> {
        response.error.into_iter().map(|error| *error).collect()
    }
}
