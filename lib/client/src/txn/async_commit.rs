//! Async commit: a small transaction over several regions is committed as soon as all its prewrites have succeeded.
//!
//! ```text
//!   prewrite a ──► min_commit_ts 12      in parallel; the primary lock lists the other keys
//!   prewrite b ──► min_commit_ts 14      committed at 14: the caller continues
//!   commit a b                           in the background; after a crash, a store recovers the transaction
//! ```
//!
//! So the prewrites decide the outcome. If one of them gets no response, the client asks for the status before it
//! reports a failure, as after a [one-phase commit](super::one_phase). If a store declines, the client continues in two
//! phases.
//!
//! An async lock can be resolved only while all regions of its transaction are available. So a transaction with a key in
//! a failing region commits in two phases, also if its own prewrite is the first to be rejected, and does not block the
//! keys of healthy regions.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use proto::kvrpcpb::{KeyError, LockInfo, ResolveLockRequest, ResolveLockResponse};
use proto::tikvpb::{Mutation, PrewriteRequest, PrewriteResponse};
use rpc::keys::encode;

use super::commit::{Committer, Progress};
use super::phase::{self, PhaseRequest, Prewrite};
use proto::Timestamp;
use rpc::Environment;
use rpc::error::{Cause, Result};
use rpc::request::Operation;

/// The limits on the keys, which the primary lock contains. They are those of TiKV's Go client.
const KEYS_MAX: usize = 256;
const KEYS_BYTES_MAX: usize = 4 << 10;

/// How long a commit that has fallen back still waits for its failing region. This covers an election. Meanwhile, its
/// async locks block the readers of healthy regions.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(4);

/// How often a slow commit checks whether it has fallen back.
const FALLBACK_POLL: Duration = Duration::from_secs(1);

/// The prewrites of an async commit, and what the stores have responded so far.
struct AsyncPrewrite {
    prewrite: Prewrite,
    secondaries: Vec<Bytes>,
    commit_ts: AtomicU64,
    is_declined: AtomicBool,
    /// The remaining keys get ordinary locks, so no recovery can commit the transaction.
    has_fallen_back: AtomicBool,
}

impl PhaseRequest for AsyncPrewrite {
    type Item = Mutation;
    type Request = PrewriteRequest;

    fn decides_outcome(&self) -> bool {
        !self.has_fallen_back.load(Relaxed)
    }

    fn fall_back(&self) {
        self.has_fallen_back.store(true, Relaxed);
    }

    fn size(&self, item: &Mutation) -> usize {
        self.prewrite.size(item)
    }

    fn check_wait(&self, locks: &[LockInfo]) -> Result<(), Cause> {
        self.prewrite.check_wait(locks)
    }

    fn request(&self, items: &[Mutation]) -> PrewriteRequest {
        if !self.decides_outcome() {
            return self.prewrite.request(items);
        }
        let has_primary = items.iter().any(|item| item.key == self.prewrite.primary);
        PrewriteRequest {
            use_async_commit: true,
            secondaries: if has_primary { self.secondaries.clone() } else { Vec::new() },
            // A store declines only if the request sets this.
            max_commit_ts: u64::MAX,
            ..self.prewrite.request(items)
        }
    }

    fn on_response(&self, response: PrewriteResponse) -> Vec<KeyError> {
        if response.errors.is_empty() {
            // The commit timestamp is the largest that any store asks for. A store that declines responds with zero.
            self.commit_ts.fetch_max(response.min_commit_ts, Relaxed);
            self.is_declined.fetch_or(response.min_commit_ts == 0, Relaxed);
        }
        response.errors
    }
}

/// Removes the locks of a transaction that can never commit. Unlike a rollback, this does not need the primary key.
struct Discard {
    start_ts: Timestamp,
}

impl PhaseRequest for Discard {
    type Item = Bytes;
    type Request = ResolveLockRequest;

    fn request(&self, items: &[Bytes]) -> ResolveLockRequest {
        ResolveLockRequest {
            start_version: self.start_ts.get(),
            keys: items.to_vec(),
            ..Default::default()
        }
    }

    fn on_response(&self, response: ResolveLockResponse) -> Vec<KeyError> {
        response.error.into_iter().map(|error| *error).collect()
    }
}

impl<E: Environment> Committer<E> {
    /// Prewrites sorted writes with async commit, unless there are too many, or one of their regions is failing.
    pub(super) async fn async_commit(&self, mutations: &[Mutation]) -> Result<Progress> {
        if self.keys.len() > KEYS_MAX
            || self.keys.iter().map(Bytes::len).sum::<usize>() > KEYS_BYTES_MAX
        {
            return Ok(Progress::Nothing);
        }
        let prewrite = AsyncPrewrite {
            prewrite: self.prewrite.clone(),
            secondaries: self.keys[1..].to_vec(),
            commit_ts: AtomicU64::new(0),
            is_declined: AtomicBool::new(false),
            has_fallen_back: AtomicBool::new(false),
        };
        let deadline = self.prewrite_deadline();
        let mut operation = self.requests.operation("commit");
        let prewrites = async {
            if self.has_failing_region(&mut operation).await? {
                return Ok(Progress::Nothing);
            }
            phase::run(&self.requests, &mut operation, &prewrite, mutations.to_vec()).await?;
            operation.set_known();
            // A single ordinary lock turns the whole transaction into a two-phase commit.
            if prewrite.is_declined.load(Relaxed) || !prewrite.decides_outcome() {
                return Ok(Progress::Prewritten);
            }
            Ok(Progress::Committed(Timestamp::new(prewrite.commit_ts.load(Relaxed))))
        };
        let bounded = async {
            match select(Box::pin(prewrites), pin!(self.fallback_timeout(&prewrite))).await {
                Either::Left((result, _)) => result,
                Either::Right(_) => Err(Cause::Exhausted),
            }
        };
        let result = self.requests.until(deadline, pin!(bounded)).await;
        // While the outcome is unknown, the transaction may be committed, and `settle` has to ask for its status.
        let has_succeeded = matches!(result, Some(Ok(_)));
        if !has_succeeded && !operation.is_unknown() {
            self.roll_back();
            let has_given_up =
                matches!(result, None | Some(Err(Cause::Exhausted | Cause::Unavailable(_))));
            if has_given_up {
                // The rollback needs the primary key, whose region may be the one that fails. The other locks can go
                // without it: one of the keys never gets an async lock, so no recovery can commit the transaction.
                let discard = Discard { start_ts: self.start_ts() };
                phase::spawn(&self.requests, discard, self.keys.clone());
            }
        }
        self.settle(operation, result).await
    }

    async fn fallback_timeout(&self, prewrite: &AsyncPrewrite) {
        while prewrite.decides_outcome() {
            self.requests.environment.sleep(FALLBACK_POLL).await;
        }
        self.requests.environment.sleep(FALLBACK_TIMEOUT).await;
    }

    async fn has_failing_region(&self, operation: &mut Operation) -> Result<bool, Cause> {
        for key in &self.keys {
            let route = self.requests.locate(operation, &encode(key)).await?;
            if self.requests.is_failing(&route) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
