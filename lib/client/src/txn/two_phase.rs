//! Percolator's commit in two phases.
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
//! A lost response alone does not cause this error. The commit is idempotent, and the response to a retry is final:
//! the primary is committed, or it was rolled back. The outcome is undetermined only if no retry gets a response
//! before the deadline.

use std::pin::pin;

use bytes::Bytes;
use proto::Timestamp;
use proto::tikvpb::Mutation;
use rpc::error::{Cause, Result};
use rpc::failure::check_key_error;
use rpc::keys::encode;
use rpc::request::Operation;
use rpc::{Environment, Route};

use super::commit::{Committed, Committer};
use super::phase::{self, BATCH_BYTES, Commit, KEY_BYTES, PhaseRequest, Rollback};

/// A transaction that has passed its commit point.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decided {
    pub(super) commit_ts: Timestamp,
    /// How many of the first [`Committer::keys`] are committed already.
    pub(super) done: usize,
}

impl<E: Environment> Committer<E> {
    /// Commits the transaction, and returns as soon as it has passed the commit point. After an error, it rolls the transaction
    /// back, unless the transaction may be committed.
    pub(super) async fn two_phase(&self, mutations: Vec<Mutation>) -> Result<Committed> {
        let decided = match self.prepare(mutations).await {
            Ok(commit_ts) => self.commit_primary(commit_ts).await,
            Err(error) => Err(error),
        };
        match decided {
            Ok(decided) => Ok(self.commit_secondaries(decided)),
            // The rollback of a secondary key would succeed even if the primary key is committed.
            Err(error) if error.is_undetermined() => Err(error),
            Err(error) => {
                self.roll_back();
                Err(error)
            }
        }
    }

    /// Runs [`try_prepare`](Self::try_prepare) until the deadline of the first phase.
    async fn prepare(&self, mutations: Vec<Mutation>) -> Result<Timestamp> {
        let mut operation = self.requests.operation("prewrite");
        let mut attempts = Box::pin(self.try_prepare(&mut operation, mutations));
        let result = self.requests.until(self.prewrite_deadline(), attempts.as_mut()).await;
        drop(attempts);
        operation.finish(result)
    }

    /// Locks the keys of these sorted mutations, and returns a [timestamp](Self::commit_timestamp) for the commit.
    async fn try_prepare(
        &self,
        operation: &mut Operation,
        mutations: Vec<Mutation>,
    ) -> Result<Timestamp, Cause> {
        phase::run(&self.requests, operation, &self.prewrite, mutations).await?;
        self.commit_timestamp(operation).await
    }

    /// Runs [`try_commit_primary`](Self::try_commit_primary) until the deadline of the commit. Any error, and the timeout,
    /// become [`Cause::Undetermined`] if the operation is then [in doubt](Operation::is_unknown).
    async fn commit_primary(&self, commit_ts: Timestamp) -> Result<Decided> {
        let mut operation = self.requests.operation("commit");
        let attempts = self.try_commit_primary(&mut operation, commit_ts);
        let result = self.requests.until(self.deadline, pin!(attempts)).await;
        operation.finish(result)
    }

    /// Commits the [`primary_batch`](Self::primary_batch), and tries until a store says what has become of the primary key. If a
    /// reader has pushed the transaction beyond `commit_ts`, it commits at a new timestamp.
    ///
    /// A request without a response leaves the operation in doubt. This ends the doubt once a response proves that no earlier
    /// request has committed the primary key, or can still do so.
    async fn try_commit_primary(
        &self,
        operation: &mut Operation,
        mut commit_ts: Timestamp,
    ) -> Result<Decided, Cause> {
        let primary = encode(&self.prewrite.primary);
        loop {
            let route = self.requests.locate(operation, &primary).await?;
            let keys = self.primary_batch(&route);
            let request = Commit { start_ts: self.start_ts(), commit_ts }.request(&keys);
            let Some(response) = self.requests.try_send(operation, &route, &request).await? else {
                continue;
            };
            if response.error.as_ref().is_some_and(|error| error.commit_ts_expired.is_some()) {
                // The primary is still locked, and no earlier attempt can commit it any more.
                operation.set_known();
                commit_ts = self.commit_timestamp(operation).await?;
                continue;
            }
            let result = check_key_error(response.error);
            // The rollback of the primary is final, so no earlier attempt can have committed it.
            if matches!(result, Err(Cause::RolledBack(_))) {
                operation.set_known();
            }
            return result.map(|()| Decided { commit_ts, done: keys.len() });
        }
    }

    /// Returns the primary key, and the keys after it that are in its region and fit into the same request. One write commits
    /// them all, which saves a request.
    fn primary_batch(&self, route: &Route) -> Vec<Bytes> {
        let mut size = 0;
        let fits = |key: &&Bytes| {
            size += key.len() + KEY_BYTES;
            let is_primary = **key == self.prewrite.primary;
            is_primary || (size <= BATCH_BYTES && route.region.contains(&encode(key)))
        };
        self.keys.iter().take_while(fits).cloned().collect()
    }

    /// Commits the remaining keys in the background. [`Committed::settled`] waits for that.
    pub(super) fn commit_secondaries(&self, decided: Decided) -> Committed {
        let Decided { commit_ts, done } = decided;
        let commit = Commit { start_ts: self.start_ts(), commit_ts };
        let secondaries = phase::spawn(&self.requests, commit, self.keys[done..].to_vec());
        Committed::new(commit_ts, secondaries)
    }

    /// Rolls the transaction back in the background, so that no lock remains, and a prewrite that is still in the network fails.
    /// No region waits for another one.
    pub(super) fn roll_back(&self) {
        let rollback = Rollback { start_ts: self.start_ts() };
        phase::spawn(&self.requests, rollback, self.keys.clone());
    }
}
