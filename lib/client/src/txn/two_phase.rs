//! The two-phase commit.
//!
//! ```text
//!   prewrite   a              lock every key, and write the values; a is the primary, and comes first
//!   prewrite      b  c
//!   timestamp  ts             greater than the timestamp of every read that did not see the locks
//!   commit     a       <----  the commit point: before it nothing is written, after it everything is
//!   commit        b  c        the secondary keys; other clients can do this as well
//! ```
//!
//! If a step *before* the commit point fails, the client rolls the locks back in the background, and the
//! caller learns that nothing was written. An error *after* it does not matter to the caller. If the client
//! does not know whether the commit of the primary succeeded, it returns [`Cause::Undetermined`], and rolls
//! nothing back.
//!
//! A lost response alone does not cause this error. The commit is idempotent, and the response to a
//! repetition is final: the primary is committed, or it was rolled back. The outcome is undetermined only if
//! no repetition gets a response within the time limit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{CommitRequest, Mutation};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::buffer::Buffer;
use super::encode;
use super::phase::{self, BATCH_BYTES, Commit, Phase, Prewrite, Rollback};
use crate::error::{Cause, Result};
use crate::failure::KeyFailure;
use crate::request::{Next, Operation, Requests};
use crate::timestamp::Timestamp;

/// Minimum time to live of locks.
const TTL_MIN: Duration = Duration::from_secs(3);

/// Maximum time to live of locks, without the age of the transaction.
const TTL_MAX: Duration = Duration::from_mins(2);

/// A committed transaction.
#[derive(Debug)]
pub struct Committed {
    at: Option<Timestamp>,
    secondaries: Option<JoinHandle<()>>,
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

    /// Waits until the secondary keys are committed. Programs need not call it: a client that finds a
    /// remaining lock commits the key. Before the end of a process, it saves other clients this work.
    pub async fn settled(self) {
        if let Some(secondaries) = self.secondaries {
            // An error means that the runtime has stopped and aborted the task.
            let _ = secondaries.await;
        }
    }
}

/// A transaction during its commit.
struct Committer {
    requests: Arc<Requests>,
    start_ts: Timestamp,
    primary: Bytes,
    keys: Vec<Bytes>,
}

/// Commits the writes of a transaction. `age` is the time since its start.
pub(super) async fn commit(
    requests: Arc<Requests>,
    start_ts: Timestamp,
    buffer: Buffer,
    age: Duration,
) -> Result<Committed> {
    let mutations = buffer.into_mutations();
    let keys: Vec<Bytes> = mutations.iter().map(|mutation| mutation.key.clone()).collect();
    let Some(primary) = keys.first().cloned() else { return Ok(Committed::nothing()) };
    let bytes = mutations.iter().map(|mutation| mutation.key.len() + mutation.value.len()).sum();
    let ttl = ttl(bytes, age);
    let committer = Committer { requests, start_ts, primary, keys };

    let commit_ts = match committer.prewrite(mutations, ttl).await {
        Ok(commit_ts) => commit_ts,
        Err(error) => {
            committer.roll_back();
            return Err(error);
        }
    };
    match committer.commit_primary(commit_ts).await {
        Ok(done) => {
            let secondaries = committer.commit_secondaries(commit_ts, done);
            Ok(Committed { at: Some(commit_ts), secondaries })
        }
        Err(error) => {
            if !error.is_undetermined() {
                committer.roll_back();
            }
            Err(error)
        }
    }
}

impl Committer {
    /// Locks the keys, and returns the commit timestamp.
    async fn prewrite(&self, mutations: Vec<Mutation>, ttl: Duration) -> Result<Timestamp> {
        let total = self.requests.config.operation_total;
        let mut operation = self.requests.operation("prewrite", total);
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let start_ts = self.start_ts.get();
        let prewrite = Prewrite { primary: self.primary.clone(), start_ts, ttl_ms };
        let done = async {
            phase::run(&self.requests, &mut operation, &prewrite, mutations).await?;
            operation.rename("take the timestamp of a commit");
            let taken = self.requests.scheduler.timestamp().await;
            let commit_ts = taken.map_err(|error| {
                operation.record_failure("the scheduler", &error);
                error.cause().clone()
            })?;
            if commit_ts <= self.start_ts {
                let text = format!("time went back from {} to {commit_ts}", self.start_ts);
                return Err(Cause::Malformed(text));
            }
            Ok(commit_ts)
        };
        let done = timeout(total, done).await;
        operation.finish(done)
    }

    /// Commits the primary key, and the other keys in its request. Returns the number of keys.
    async fn commit_primary(&self, commit_ts: Timestamp) -> Result<usize> {
        let total = self.requests.config.commit_total;
        let mut operation = self.requests.operation("commit", total);
        let done = timeout(total, self.try_commit_primary(&mut operation, commit_ts)).await;
        operation.finish(done)
    }

    async fn try_commit_primary(
        &self,
        operation: &mut Operation,
        commit_ts: Timestamp,
    ) -> Result<usize, Cause> {
        let commit = Commit { start_ts: self.start_ts.get(), commit_ts: commit_ts.get() };
        let primary = encode(&self.primary);
        loop {
            let route = self.requests.locate(operation, &primary).await?;
            let keys = self.primary_batch(&commit, |key| route.region.contains(key));
            operation.set_in_flight(true);
            let attempt = self.requests.attempt(&route, &commit.request(&keys)).await;
            operation.set_in_flight(false);
            let failure = match attempt {
                Ok(response) => match response.error {
                    None => return Ok(keys.len()),
                    Some(error) => {
                        return Err(commit_error(operation, KeyFailure::from_key_error(*error)));
                    }
                },
                Err(failure) => failure,
            };
            match self.requests.handle_failure::<CommitRequest>(operation, &route, &failure) {
                Next::Retry(reason) => operation.pause(reason).await?,
                Next::Fail(cause) => return Err(cause),
            }
        }
    }

    /// Returns the primary key, which is the first one, and the following keys of its region that fit into
    /// the request. They commit together.
    fn primary_batch(&self, commit: &Commit, is_in_region: impl Fn(&[u8]) -> bool) -> Vec<Bytes> {
        let mut size = 0;
        let fits = |key: &&Bytes| {
            size += commit.size(key);
            **key == self.primary || (size <= BATCH_BYTES && is_in_region(&encode(key)))
        };
        self.keys.iter().take_while(fits).cloned().collect()
    }

    /// Commits the other keys in the background.
    fn commit_secondaries(self, commit_ts: Timestamp, committed: usize) -> Option<JoinHandle<()>> {
        let keys = self.keys[committed..].to_vec();
        let commit = Commit { start_ts: self.start_ts.get(), commit_ts: commit_ts.get() };
        (!keys.is_empty()).then(|| self.in_background("commit the other keys", commit, keys))
    }

    /// Rolls the locks back in the background. A prewrite that arrives later fails.
    fn roll_back(self) {
        let keys = self.keys.clone();
        let rollback = Rollback { start_ts: self.start_ts.get() };
        drop(self.in_background("roll back", rollback, keys));
    }

    /// Runs a phase in the background. If it fails, clients that find the locks do the rest.
    fn in_background<P>(self, name: &'static str, phase: P, keys: Vec<Bytes>) -> JoinHandle<()>
    where
        P: Phase<Item = Bytes>,
    {
        let requests = self.requests;
        tokio::spawn(async move {
            let mut operation = requests.operation(name, requests.config.operation_total);
            let total = operation.total();
            let run = phase::run(&requests, &mut operation, &phase, keys);
            let _ = timeout(total, run).await;
        })
    }
}

/// Returns the error for the state of the primary key.
fn commit_error(operation: &mut Operation, failure: KeyFailure) -> Cause {
    match failure {
        // The rollback of the primary is final, so no earlier attempt can have committed it.
        KeyFailure::Final(cause @ Cause::RolledBack(_)) => {
            operation.set_known();
            cause
        }
        KeyFailure::Final(cause) => cause,
        KeyFailure::Locked(lock) => {
            let text = format!("a commit met the lock of {}", lock.lock_version);
            Cause::Malformed(text)
        }
    }
}

/// Returns the time to live of the locks: the age of the transaction, and the time that the commit may need.
fn ttl(bytes: usize, age: Duration) -> Duration {
    #[expect(clippy::cast_precision_loss, reason = "a size that large is refused long before")]
    let mebibytes = bytes as f64 / f64::from(1 << 20);
    let sending = Duration::from_secs_f64(6.0 * mebibytes.sqrt());
    sending.clamp(TTL_MIN, TTL_MAX) + age
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_of_large_and_old_transactions_live_longer() {
        let seconds = Duration::from_secs;
        let cases = [
            (0, seconds(0), seconds(3)),
            (100, seconds(7), seconds(10)),
            (1 << 20, seconds(0), seconds(6)),
            (4 << 20, seconds(1), seconds(13)),
            (1 << 40, seconds(1), seconds(121)),
        ];
        for (bytes, age, expected) in cases {
            assert_eq!(ttl(bytes, age), expected, "{bytes} {age:?}");
        }
    }
}
