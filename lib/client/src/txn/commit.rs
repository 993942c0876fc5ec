//! Chooses how a transaction commits. It has [two phases](super::two_phase), unless [one](super::one_phase) is enough, or the
//! second one can be [asynchronous](super::async_commit).

use std::sync::Arc;

use bytes::Bytes;
use proto::tikvpb::Mutation;
use tokio::sync::oneshot;
use util_core::clock::Instant;

use super::Transaction;
use super::phase::Prewrite;
use super::two_phase::Decided;
use super::validate::Reads;
use proto::Timestamp;
use rpc::Environment;
use rpc::backoff::Reason;
use rpc::error::{Cause, Result};
use rpc::request::{Operation, Requests};

/// A committed transaction.
#[derive(Debug)]
pub struct Committed {
    at: Option<Timestamp>,
    secondaries: Option<oneshot::Receiver<()>>,
}

impl Committed {
    /// Returns the result of a transaction whose `secondaries` may still be in progress.
    pub(super) fn new(at: Timestamp, secondaries: Option<oneshot::Receiver<()>>) -> Self {
        Committed { at: Some(at), secondaries }
    }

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
        Committed::new(at, None)
    } else {
        txn.locks.keep_alive(&committer.prewrite.primary);
        if progress == Progress::Nothing && !two_phase {
            progress = Box::pin(committer.async_commit(&mutations)).await?;
        }
        Box::pin(committer.finish(progress, mutations)).await?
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

    /// Returns the start timestamp of the transaction.
    pub(super) fn start_ts(&self) -> Timestamp {
        self.prewrite.start.ts
    }

    /// Does what is left of a commit with locks.
    async fn finish(&self, progress: Progress, mutations: Vec<Mutation>) -> Result<Committed> {
        let committed = match progress {
            Progress::Nothing => self.two_phase(mutations).await?,
            // No key is left to lock, so the first phase only takes the commit timestamp.
            Progress::Prewritten => self.two_phase(Vec::new()).await?,
            Progress::Committed(commit_ts) => {
                self.commit_secondaries(Decided { commit_ts, done: 0 })
            }
        };
        if let Some(at) = committed.at {
            // The application's next transaction may find these locks, and need not wait for them.
            self.requests.note_commit(self.start_ts(), at);
        }
        Ok(committed)
    }

    /// Asks the scheduler for a new timestamp at which the transaction may commit. Fails if the transaction is serializable,
    /// and its reads do not hold at that timestamp.
    pub(super) async fn commit_timestamp(
        &self,
        operation: &mut Operation,
    ) -> Result<Timestamp, Cause> {
        operation.rename("get the commit timestamp");
        let start_ts = self.start_ts();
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
}
