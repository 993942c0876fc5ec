//! The one-phase commit: if all keys fit into one prewrite, the store commits them in the same request.
//!
//! This request decides the outcome. After an attempt without a response, the client retries, and the store finds the
//! earlier commit. But if the retry *fails*, that says nothing about the first attempt:
//!
//! ```text
//!   attempt 1 ──────────── delayed ─────────────────────────► would commit
//!   attempt 2 ──► "locked by another transaction"
//!   check the status ──► committed, or a rollback record that rejects attempt 1
//! ```

use std::pin::pin;

use bytes::Bytes;
use proto::tikvpb::{Mutation, PrewriteRequest};
use rpc::keys::encode;
use rpc::locks::resolve::status_request;

use super::commit::{Committer, Progress};
use super::phase::{BATCH_BYTES, BULK_BYTES, PhaseRequest};
use super::validate::check_history;
use proto::Timestamp;
use rpc::Environment;
use rpc::error::{Cause, Result};
use rpc::failure::{Outcome, locks_of};
use rpc::request::{Operation, Requests};

impl<E: Environment> Committer<E> {
    /// Commits sorted writes with one request, if that is possible.
    pub(super) async fn one_phase(&self, mutations: &[Mutation]) -> Result<Progress> {
        let bytes: usize = mutations.iter().map(|it| self.prewrite.size(it)).sum();
        // A single pair may be larger, because two phases could not divide it either.
        if mutations.len() > 1 && bytes > BULK_BYTES {
            return Ok(Progress::Nothing);
        }
        let requests = &self.requests;
        let deadline = self.prewrite_deadline();
        let mut operation = requests.operation("commit");
        let result =
            requests.until(deadline, pin!(self.try_one_phase(&mut operation, mutations))).await;
        let is_rejected =
            matches!(result, Some(Err(Cause::Rejected(_)))) && !operation.is_unknown();
        if is_rejected && bytes > BATCH_BYTES {
            // The store may have a lower limit for one command. The prewrites of two phases are smaller.
            return Ok(Progress::Nothing);
        }
        self.settle(operation, result).await
    }

    /// Returns the result of prewrites that may commit. If their outcome is unknown, it first asks for the status.
    pub(super) async fn settle(
        &self,
        mut operation: Operation,
        result: Option<Result<Progress, Cause>>,
    ) -> Result<Progress> {
        let requests = &self.requests;
        if operation.is_unknown() {
            let mut status = Box::pin(decide(requests, &self.prewrite.primary, self.start_ts()));
            match requests.until(self.deadline, status.as_mut()).await.flatten() {
                Some(Timestamp::ZERO) => {
                    // The primary key is rolled back, so a delayed attempt can no longer commit.
                    operation.set_known();
                    self.roll_back();
                }
                Some(at) => return Ok(Progress::Committed(at)),
                // The status is unknown too, and the caller gets `Cause::Undetermined`.
                None => {}
            }
        }
        operation.finish(result)
    }

    async fn try_one_phase(
        &self,
        operation: &mut Operation,
        mutations: &[Mutation],
    ) -> Result<Progress, Cause> {
        let (first, others) = mutations.split_first().expect("a commit has a key");
        loop {
            let route = self.requests.locate(operation, &encode(&first.key)).await?;
            // The keys are sorted, so a region that has the first and the last key has them all.
            let is_in_one_region =
                others.last().is_none_or(|last| route.region.contains(&encode(&last.key)));
            if !is_in_one_region {
                // An earlier attempt may have committed, so another kind of commit must not begin. After this
                // error, `settle` asks for the status.
                if operation.is_unknown() {
                    return Err(Cause::RolledBack("its region split during the commit".to_owned()));
                }
                return Ok(Progress::Nothing);
            }
            // A store falls back to two-phase commit only if the request sets `max_commit_ts`.
            let request = PrewriteRequest {
                try_one_pc: true,
                max_commit_ts: u64::MAX,
                ..self.prewrite.request(mutations)
            };
            operation.set_in_flight(true);
            let attempt = self.requests.attempt(&route, &request, &[]).await;
            operation.set_in_flight(false);
            match attempt {
                Ok(response) if response.errors.is_empty() => {
                    operation.set_known();
                    return Ok(match response.one_pc_commit_ts {
                        // The store has declined, and has written ordinary locks instead.
                        0 => Progress::Prewritten,
                        at => Progress::Committed(Timestamp::new(at)),
                    });
                }
                Ok(response) => {
                    let locks = locks_of(response.errors)?;
                    self.prewrite.check_wait(&locks)?;
                    Box::pin(self.requests.resolve(operation, locks)).await?;
                }
                Err(failure) => {
                    if failure.outcome() == Outcome::Unknown {
                        operation.set_unknown();
                    }
                    let reason = self
                        .requests
                        .handle_failure::<PrewriteRequest>(operation, &route, &failure)?;
                    self.requests.pause(operation, reason).await?;
                }
            }
        }
    }
}

/// Rolls a transaction back unless it is committed. Returns the commit timestamp or zero, if the store knows it.
pub(crate) async fn decide<E: Environment>(
    requests: &Requests<E>,
    primary: &Bytes,
    start_ts: Timestamp,
) -> Option<Timestamp> {
    let mut operation = requests.operation("commit");
    let check = status_request(primary.clone(), start_ts, Timestamp::MAX);
    let (status, _) = requests.send(&mut operation, &encode(primary), &check).await.ok()?;
    if status.error.is_some() || status.lock_ttl > 0 {
        return None;
    }
    if status.commit_version == 0 {
        // The store has found no commit record. That proves a rollback only if no such record can have been deleted.
        check_history(requests, [primary.clone()].into(), start_ts).await.ok()?;
    }
    Some(status.commit_version.into())
}
