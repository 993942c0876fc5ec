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

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use proto::kvrpcpb::{KeyError, LockInfo};
use proto::tikvpb::{Mutation, PrewriteRequest, PrewriteResponse};

use super::commit::{Committer, Progress};
use super::phase::{self, Phase, Prewrite};
use crate::environment::Environment;
use crate::error::{Cause, Result};
use crate::timestamp::Timestamp;

/// The limits on the keys, which the primary lock contains. They are those of TiKV's Go client.
const KEYS_MAX: usize = 256;
const KEYS_BYTES_MAX: usize = 4 << 10;

/// The prewrites of an async commit, and what the stores have responded so far.
struct AsyncPrewrite {
    prewrite: Prewrite,
    secondaries: Vec<Bytes>,
    commit_ts: AtomicU64,
    is_declined: AtomicBool,
}

impl Phase for AsyncPrewrite {
    type Item = Mutation;
    type Request = PrewriteRequest;

    const DECIDES_OUTCOME: bool = true;

    fn size(&self, item: &Mutation) -> usize {
        self.prewrite.size(item)
    }

    fn check_wait(&self, locks: &[LockInfo]) -> Result<(), Cause> {
        self.prewrite.check_wait(locks)
    }

    fn request(&self, items: &[Mutation]) -> PrewriteRequest {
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
            self.commit_ts.fetch_max(response.min_commit_ts, Relaxed);
            self.is_declined.fetch_or(response.min_commit_ts == 0, Relaxed);
        }
        response.errors
    }
}

impl<E: Environment> Committer<E> {
    /// Prewrites sorted writes with async commit, unless there are too many.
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
        };
        let total = self.requests.config.operation_total;
        let mut operation = self.requests.operation("commit");
        let prewrites = async {
            phase::run(&self.requests, &mut operation, &prewrite, mutations.to_vec()).await?;
            operation.set_known();
            if prewrite.is_declined.load(Relaxed) {
                return Ok(Progress::Prewritten);
            }
            Ok(Progress::Committed(Timestamp::new(prewrite.commit_ts.load(Relaxed))))
        };
        let result = self.requests.within(total, Box::pin(prewrites).as_mut()).await;
        if !matches!(result, Some(Ok(_))) && !operation.is_unknown() {
            self.roll_back();
        }
        self.settle(operation, result).await
    }
}
