//! The commit. It has two phases, unless [one](super::one_phase) is enough, or the second one can be
//! [asynchronous](super::async_commit).
//!
//! ```text
//!   prewrite   a              lock every key, and write the values; a is the primary, and comes first
//!   prewrite      b  c
//!   timestamp  ts             greater than the timestamp of every read that did not see the locks
//!   validate                  only if the transaction is serializable: its reads still hold at ts
//!   commit     a       <----  the commit point: before it nothing is written, after it everything is
//!   commit        b  c        the secondary keys; other clients can do this as well
//! ```
//!
//! If a step *before* the commit point fails, the client rolls the locks back in the background, and the
//! caller learns that nothing was written. An error *after* it does not matter to the caller. If the client
//! does not know whether the commit of the primary succeeded, it returns [`Cause::Undetermined`], and rolls
//! nothing back.
//!
//! A lost response alone does not cause this error. The commit is idempotent, and the response to a retry is final:
//! the primary is committed, or it was rolled back. The outcome is undetermined only if no retry gets a response
//! before the deadline.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use proto::tikvpb::Mutation;
use rpc::keys::encode;
use tokio::sync::oneshot;
use util_core::clock::Instant;

use super::Transaction;
use super::phase::{self, BATCH_BYTES, Commit, PhaseRequest, Prewrite, Rollback};
use super::validate::Reads;
use proto::Timestamp;
use rpc::Environment;
use rpc::backoff::Reason;
use rpc::error::{Cause, Result};
use rpc::failure::check_key_error;
use rpc::request::{Operation, Requests};

/// A committed transaction.
#[derive(Debug)]
pub struct Committed {
    at: Option<Timestamp>,
    secondaries: Option<oneshot::Receiver<()>>,
}

impl Committed {
    /// Returns the result of a transaction without writes.
    pub(super) fn nothing() -> Self {
        Committed { at: None, secondaries: None }
    }

    /// Returns the commit timestamp, or `None` if the transaction wrote nothing.
    pub fn at(&self) -> Option<Timestamp> {
        self.at
    }

    /// Waits until all locks are replaced by commit records. This is optional: a client that finds a remaining lock commits
    /// the key. Calling it before the process exits saves other clients this work.
    pub async fn settled(self) {
        if let Some(secondaries) = self.secondaries {
            // An error means that the runtime has stopped and aborted the task.
            let _ = secondaries.await;
        }
    }
}

/// The progress of a commit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// Nothing is written, because this kind of commit does not suit the transaction or its regions.
    Nothing,
    /// The keys have ordinary locks, for example because a store cannot reach the scheduler.
    Prewritten,
    Committed(Timestamp),
}

/// A transaction during its commit.
pub(super) struct Committer<E> {
    pub(super) requests: Arc<Requests<E>>,
    pub(super) prewrite: Prewrite,
    /// All keys, the primary key first.
    pub(super) keys: Vec<Bytes>,
    reads: Reads,
    /// The end of the time for all phases.
    pub(super) deadline: Instant,
}

/// Returns a new timestamp above `floor`. Stores accept commits that are slightly ahead of the scheduler, and a write
/// below such a version would be hidden.
pub(crate) async fn timestamp_after<E: Environment>(
    requests: &Requests<E>,
    operation: &mut Operation,
    floor: Timestamp,
) -> Result<Timestamp, Cause> {
    loop {
        let now = requests.timestamp().await.map_err(|error| {
            operation.record_failure("the scheduler", &error);
            error.cause().clone()
        })?;
        if now > floor {
            return Ok(now);
        }
        operation.record_failure("the scheduler", &format!("a key has the future version {floor}"));
        requests.pause(operation, Reason::Conflict).await?;
    }
}

/// Commits a transaction that has at least one write.
pub(super) async fn run<E: Environment>(
    txn: &mut Transaction<E>,
    reads: Reads,
    deadline: Instant,
) -> Result<Committed> {
    let mutations = std::mem::take(&mut txn.buffer).into_mutations();
    // A prewrite that decides the outcome would leave no time for a validation.
    let two_phase = txn.options.two_phase || !reads.ranges.is_empty();
    let committer = Committer::new(txn, &mutations, reads, deadline);
    let mut progress = Progress::Nothing;
    if !two_phase {
        progress = committer.one_phase(&mutations).await?;
    }
    let done = if let Progress::Committed(at) = progress {
        Committed { at: Some(at), secondaries: None }
    } else {
        txn.locks.keep_alive(&committer.prewrite.primary);
        if progress == Progress::Nothing && !two_phase {
            progress = Box::pin(committer.async_commit(&mutations)).await?;
        }
        Box::pin(committer.finish(progress, mutations)).await.inspect_err(|error| {
            if !error.is_undetermined() {
                committer.roll_back();
            }
        })?
    };
    // The prewrite has replaced the pessimistic locks.
    txn.locks.requested.clear();
    Ok(done)
}

impl<E: Environment> Committer<E> {
    fn new(txn: &Transaction<E>, mutations: &[Mutation], reads: Reads, deadline: Instant) -> Self {
        let mut keys: Vec<Bytes> = mutations.iter().map(|mutation| mutation.key.clone()).collect();
        // The primary key is the smallest key, unless pessimistic locks already name another one.
        if let Some(primary) = txn.locks.requested.first() {
            let before = keys.partition_point(|key| key < primary);
            keys.rotate_left(before);
        }
        let locked =
            txn.locks.held.iter().map(|(key, held)| (key.clone(), held.at.get())).collect();
        let prewrite = Prewrite {
            primary: keys[0].clone(),
            start: txn.locks.start.clone(),
            locked,
            txn_size: keys.len() as u64,
        };
        Committer { requests: Arc::clone(&txn.snapshot.requests), prewrite, keys, reads, deadline }
    }

    /// Returns the deadline of a prewrite that begins now.
    pub(super) fn prewrite_deadline(&self) -> Instant {
        self.deadline.min(self.requests.clock.now() + self.requests.config.operation_total)
    }

    /// Does what is left of a commit with locks.
    async fn finish(&self, progress: Progress, mutations: Vec<Mutation>) -> Result<Committed> {
        let start_ts = self.prewrite.start.ts;
        let (at, done) = match progress {
            Progress::Nothing => self.commit_primary(self.prewrite_all(mutations).await?).await?,
            Progress::Prewritten => {
                // No key is left to lock, so this only takes the commit timestamp.
                self.commit_primary(self.prewrite_all(Vec::new()).await?).await?
            }
            Progress::Committed(at) => (at, 0),
        };
        // The application's next transaction may find these locks, and need not wait for them.
        self.requests.note_commit(start_ts, at);
        let commit = Commit { start_ts, commit_ts: at };
        let secondaries = phase::spawn(&self.requests, commit, self.keys[done..].to_vec());
        Ok(Committed { at: Some(at), secondaries })
    }

    /// Locks the keys, and returns the commit timestamp.
    async fn prewrite_all(&self, mutations: Vec<Mutation>) -> Result<Timestamp> {
        let prewrite = async |operation: &mut Operation| {
            phase::run(&self.requests, operation, &self.prewrite, mutations).await?;
            operation.rename("get the commit timestamp");
            self.commit_timestamp(operation).await
        };
        let mut operation = self.requests.operation("prewrite");
        let done = self
            .requests
            .until(self.prewrite_deadline(), Box::pin(prewrite(&mut operation)).as_mut())
            .await;
        operation.finish(done)
    }

    /// Returns a timestamp at which the transaction may commit.
    async fn commit_timestamp(&self, operation: &mut Operation) -> Result<Timestamp, Cause> {
        let start_ts = self.prewrite.start.ts;
        let seen_ts = self.prewrite.locked.values().copied().max().unwrap_or(0);
        let commit_ts = timestamp_after(&self.requests, operation, seen_ts.into()).await?;
        if commit_ts <= start_ts {
            let text = format!("the timestamp went backwards from {start_ts} to {commit_ts}");
            return Err(Cause::Malformed(text));
        }
        operation.rename("commit");
        self.reads.validate(&self.requests, operation, commit_ts).await?;
        Ok(commit_ts)
    }

    /// Commits the primary key, and the other keys in its request. Returns the commit timestamp, which a reader may have
    /// pushed beyond `at`, and the number of keys.
    async fn commit_primary(&self, at: Timestamp) -> Result<(Timestamp, usize)> {
        let commit = Commit { start_ts: self.prewrite.start.ts, commit_ts: at };
        let mut operation = self.requests.operation("commit");
        let attempts = self.try_commit_primary(&mut operation, commit);
        let done = self.requests.until(self.deadline, pin!(attempts)).await;
        operation.finish(done)
    }

    async fn try_commit_primary(
        &self,
        operation: &mut Operation,
        mut commit: Commit,
    ) -> Result<(Timestamp, usize), Cause> {
        let primary = encode(&self.prewrite.primary);
        loop {
            let route = self.requests.locate(operation, &primary).await?;
            let keys = self.primary_batch(&commit, |key| route.region.contains(key));
            let request = commit.request(&keys);
            let Some(response) = self.requests.try_send(operation, &route, &request).await? else {
                continue;
            };
            if response.error.as_ref().is_some_and(|error| error.commit_ts_expired.is_some()) {
                // The primary is still locked, and no earlier attempt can commit it any more.
                operation.set_known();
                commit.commit_ts = self.commit_timestamp(operation).await?;
                continue;
            }
            let result = check_key_error(response.error);
            // The rollback of the primary is final, so no earlier attempt can have committed it.
            if matches!(result, Err(Cause::RolledBack(_))) {
                operation.set_known();
            }
            return result.map(|()| (commit.commit_ts, keys.len()));
        }
    }

    /// Returns the primary key, which is the first one, and the following keys of its region that fit into
    /// the request. They commit together.
    fn primary_batch(&self, commit: &Commit, is_in_region: impl Fn(&[u8]) -> bool) -> Vec<Bytes> {
        let mut size = 0;
        let fits = |key: &&Bytes| {
            size += commit.size(key);
            **key == self.prewrite.primary || (size <= BATCH_BYTES && is_in_region(&encode(key)))
        };
        self.keys.iter().take_while(fits).cloned().collect()
    }

    /// Rolls the locks back in the background. A prewrite that arrives later fails.
    pub(super) fn roll_back(&self) {
        let rollback = Rollback { start_ts: self.prewrite.start.ts };
        phase::spawn(&self.requests, rollback, self.keys.clone());
    }
}
