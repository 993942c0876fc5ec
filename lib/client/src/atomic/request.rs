//! Lets a store evaluate an atomic operation, at most once.
//!
//! ```text
//!   send with an id ──► response
//!        ▲          └─► none: check the status of the id ──► committed at 12: evaluate again at 11, for the results
//!        └───── a new id ◄── rolled back ◄──────────────┘
//! ```

use std::pin::pin;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::LockInfo;
use proto::tinykvext::{AtomicOperation, AtomicRequest, AtomicResponse, AtomicResult};
use rpc::backoff::Reason;
use rpc::error::{Cause, Result};
use rpc::failure::{Failure, KeyFailure};
use rpc::keys::encode;
use rpc::locks::phase::BATCH_BYTES;
use rpc::request::Operation;
use rpc::{Environment, Route};
use util_core::clock::Instant;

use super::fallback::read_state;
use crate::Client;
use crate::txn::{check_history, decide, timestamp_after};

/// After this many locks of live transactions, the operation runs as a transaction. A store queues it for one key at a
/// time, so it may never find several keys free; a transaction keeps the locks that it gets.
const LOCK_WAITS_MAX: u32 = 4;

impl<E: Environment> Client<E> {
    /// Returns `None` if no store can evaluate the operation. Then nothing is written.
    pub(super) async fn execute_in_store(
        &self,
        name: &'static str,
        atomic: &AtomicOperation,
        deadline: Instant,
    ) -> Result<Option<AtomicResult>> {
        let requests = &*self.requests;
        let largest_value = atomic.values().map(Bytes::len).max().unwrap_or(0);
        if atomic.size() - largest_value > BATCH_BYTES {
            return Ok(None);
        }
        let mut operation = requests.operation(name);
        let mut request = AtomicRequest { context: None, id: 0, operation: Some(atomic.clone()) };
        loop {
            let result = requests
                .until(deadline, pin!(self.send(&mut operation, atomic, &mut request)))
                .await;
            if operation.is_unknown() {
                // Sending the operation again could execute it twice, so the client first finds out what became of this attempt.
                let id = std::mem::take(&mut request.id).into();
                let mut outcome = Box::pin(self.find_outcome(atomic, id));
                match requests.until(deadline, outcome.as_mut()).await {
                    Some(Outcome::Committed(result)) => return Ok(Some(result)),
                    Some(Outcome::NotWritten) => operation.set_known(),
                    Some(Outcome::Unknown) | None => return operation.finish(None),
                }
            }
            if result != Some(Err(Cause::Undetermined)) {
                return operation.finish(result);
            }
            if let Err(cause) = requests.pause(&mut operation, Reason::Region).await {
                return operation.finish(Some(Err(cause)));
            }
        }
    }

    /// Sends the request until it has a result, or may have been executed without one.
    async fn send(
        &self,
        operation: &mut Operation,
        atomic: &AtomicOperation,
        request: &mut AtomicRequest,
    ) -> Result<Option<AtomicResult>, Cause> {
        let Some(first) = atomic.keys().next() else { return Ok(Some(AtomicResult::default())) };
        let mut lock_waits = 0;
        while lock_waits < LOCK_WAITS_MAX {
            let route = self.requests.locate(operation, &encode(first)).await?;
            if !atomic.keys().skip(1).all(|key| route.region.contains(&encode(key))) {
                break;
            }
            if request.id == 0 && !atomic.writes.is_empty() {
                request.id = self.new_id(operation).await?.get();
            }
            let Some(response) = self.attempt(operation, &route, request).await? else { continue };
            if let Some(id) = Timestamp::non_zero(response.next_id) {
                self.ids.put(id, self.requests.clock.now());
            }
            match response.error.map(|error| KeyFailure::from_key_error(*error)) {
                None => return Ok(response.result),
                Some(KeyFailure::Locked(lock)) => {
                    lock_waits += u32::from(Box::pin(self.is_alive(operation, lock)).await?);
                }
                Some(KeyFailure::Final(Cause::RolledBack(why))) => {
                    // The safe point has reached the id, and may have reached the spare ones.
                    operation.record_failure("the store", &why);
                    self.ids.clear();
                    request.id = 0;
                    self.requests.pause(operation, Reason::Conflict).await?;
                }
                Some(KeyFailure::Final(cause)) => return Err(cause),
            }
        }
        Ok(None)
    }

    async fn new_id(&self, operation: &mut Operation) -> Result<Timestamp, Cause> {
        match self.ids.take(self.requests.clock.now()) {
            Some(id) => Ok(id),
            None => timestamp_after(&self.requests, operation, Timestamp::ZERO).await,
        }
    }

    /// Sends the request once. Returns `None` if it was not executed, and can be sent again.
    async fn attempt(
        &self,
        operation: &mut Operation,
        route: &Route,
        request: &AtomicRequest,
    ) -> Result<Option<AtomicResponse>, Cause> {
        operation.set_in_flight(true);
        let attempt = self.requests.attempt(route, request, &[]).await;
        operation.set_in_flight(false);
        let failure = match attempt {
            Ok(mut response) => {
                self.budget().hold_response(&mut response)?;
                return Ok(Some(response));
            }
            Err(failure) => failure,
        };
        match self.requests.handle_failure::<AtomicRequest>(operation, route, &failure) {
            // A new id would not help.
            Err(_) if matches!(failure, Failure::Corrupt(_)) => Err(Cause::Corrupt),
            reason => self.requests.pause(operation, reason?).await.map(|()| None),
        }
    }

    /// Resolves a lock, unless its transaction is alive. The store has waited, so the client needs no backoff.
    async fn is_alive(&self, operation: &mut Operation, lock: LockInfo) -> Result<bool, Cause> {
        Ok(!self.requests.resolve_ended(operation, vec![lock]).await?.is_empty())
    }

    /// Finds out what has become of a request without a response. Afterwards it cannot be executed any more.
    async fn find_outcome(&self, atomic: &AtomicOperation, id: Timestamp) -> Outcome {
        let Some(primary) = atomic.written_keys().next() else { return Outcome::NotWritten };
        match decide(&self.requests, primary, id).await {
            None => Outcome::Unknown,
            Some(Timestamp::ZERO) => Outcome::NotWritten,
            Some(commit_ts) => {
                let result = self.evaluate_again(atomic, commit_ts).await;
                result.map_or(Outcome::Unknown, Outcome::Committed)
            }
        }
    }

    /// Returns the result of a committed operation, from the state before its commit.
    async fn evaluate_again(
        &self,
        atomic: &AtomicOperation,
        commit_ts: Timestamp,
    ) -> Option<AtomicResult> {
        let before = self.snapshot(commit_ts.prev());
        let state =
            read_state(atomic, |keys, versions| before.entries(keys, versions)).await.ok()?;
        let keys = atomic.read_keys().cloned().collect();
        check_history(&self.requests, keys, before.version()).await.ok()?;
        let result = atomic.evaluate(&state).ok()?.result;
        Some(AtomicResult { version: commit_ts.get(), ..result })
    }
}

/// The outcome of a request without a response.
enum Outcome {
    Committed(AtomicResult),
    NotWritten,
    Unknown,
}
