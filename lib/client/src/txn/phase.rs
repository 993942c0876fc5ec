//! A phase of a transaction: the same kind of request to all regions with its keys.
//!
//! The client groups the keys by their regions in the cache. It sends one request for each group, or several
//! for a large one. If a request fails, it groups the keys again, because the region may have split. The
//! requests are idempotent and independent of each other, so a failure affects no other request.
//!
//! There is one exception: the prewrite of the primary key must be complete before the others start.
//! Otherwise:
//!
//! ```text
//!   this client      lock the secondary ──► done        lock the primary ──► (in flight)
//!   a reader                       finds the lock, checks the primary: no lock
//!   the store                      rolls the transaction back
//! ```
//!
//! Readers could roll back a transaction again and again in this way.

use std::sync::Arc;

use bytes::Bytes;
use proto::kvrpcpb::{
    BatchRollbackRequest, BatchRollbackResponse, CommitRequest, CommitResponse, KeyError, LockInfo,
    Mutation, PrewriteRequest, PrewriteResponse,
};
use tokio::task::JoinSet;

use super::encode;
use crate::backoff::Reason;
use crate::error::Cause;
use crate::failure::{Failure, KeyFailure};
use crate::region_cache::Route;
use crate::request::{Next, Operation, Requests};
use crate::rpc::Rpc;

/// Maximum size of the data in a request. A larger pair has its own request.
pub(crate) const BATCH_BYTES: usize = 256 << 10;

/// The approximate overhead of a key. Without it, a request with very short keys could exceed the limit of
/// the stores.
const KEY_BYTES: usize = 64;

/// Maximum number of concurrent requests of a phase.
const CONCURRENCY: usize = 16;

/// The request of a phase.
pub(crate) trait Phase: Clone + Send + Sync + 'static {
    /// The data of a key.
    type Item: Clone + Send + Sync + 'static;
    type Request: Rpc;

    /// Returns the user key.
    fn key(item: &Self::Item) -> &Bytes;
    /// Returns how many bytes the store writes for a key.
    fn size(&self, item: &Self::Item) -> usize;
    /// Returns the request for some keys of one region.
    fn request(&self, items: &[Self::Item]) -> Self::Request;
    /// Returns whether the request with this key must be complete before all others.
    fn is_alone(&self, _: &Self::Item) -> bool {
        false
    }
    /// Returns the key errors of a response.
    fn errors(response: <Self::Request as Rpc>::Response) -> Vec<KeyError>;
}

/// Locks keys, and writes their values.
#[derive(Clone, Debug)]
pub(crate) struct Prewrite {
    pub(crate) primary: Bytes,
    pub(crate) start_ts: u64,
    pub(crate) ttl_ms: u64,
}

/// Commits keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Commit {
    pub(crate) start_ts: u64,
    pub(crate) commit_ts: u64,
}

/// Rolls keys back, also if their prewrite arrives later.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rollback {
    pub(crate) start_ts: u64,
}

impl Phase for Prewrite {
    type Item = Mutation;
    type Request = PrewriteRequest;

    fn key(item: &Mutation) -> &Bytes {
        &item.key
    }

    /// Every lock contains the primary key, which may be longer than the rest.
    fn size(&self, item: &Mutation) -> usize {
        item.key.len() + item.value.len() + self.primary.len() + KEY_BYTES
    }

    fn is_alone(&self, item: &Mutation) -> bool {
        item.key == self.primary
    }

    fn request(&self, items: &[Mutation]) -> PrewriteRequest {
        PrewriteRequest {
            context: None,
            mutations: items.to_vec(),
            primary_lock: self.primary.clone(),
            start_version: self.start_ts,
            lock_ttl: self.ttl_ms,
        }
    }

    fn errors(response: PrewriteResponse) -> Vec<KeyError> {
        response.errors
    }
}

impl Phase for Commit {
    type Item = Bytes;
    type Request = CommitRequest;

    fn key(item: &Bytes) -> &Bytes {
        item
    }

    fn size(&self, item: &Bytes) -> usize {
        item.len() + KEY_BYTES
    }

    fn request(&self, items: &[Bytes]) -> CommitRequest {
        CommitRequest {
            context: None,
            start_version: self.start_ts,
            keys: items.to_vec(),
            commit_version: self.commit_ts,
        }
    }

    fn errors(response: CommitResponse) -> Vec<KeyError> {
        response.error.into_iter().map(|error| *error).collect()
    }
}

impl Phase for Rollback {
    type Item = Bytes;
    type Request = BatchRollbackRequest;

    fn key(item: &Bytes) -> &Bytes {
        item
    }

    fn size(&self, item: &Bytes) -> usize {
        item.len() + KEY_BYTES
    }

    fn request(&self, items: &[Bytes]) -> BatchRollbackRequest {
        BatchRollbackRequest { context: None, start_version: self.start_ts, keys: items.to_vec() }
    }

    fn errors(response: BatchRollbackResponse) -> Vec<KeyError> {
        response.error.into_iter().map(|error| *error).collect()
    }
}

/// The keys of a request.
pub(crate) struct Batch<I> {
    pub(crate) route: Route,
    pub(crate) items: Vec<I>,
}

/// A request with its result.
type Attempted<P> = (Batch<<P as Phase>::Item>, Result<Vec<KeyError>, Failure>);

/// Groups sorted keys by region and size.
pub(crate) async fn group<P: Phase>(
    requests: &Requests,
    operation: &mut Operation,
    phase: &P,
    items: Vec<P::Item>,
) -> Result<Vec<Batch<P::Item>>, Cause> {
    let mut batches: Vec<Batch<P::Item>> = Vec::new();
    let mut size = 0;
    for item in items {
        let key = encode(P::key(&item));
        let item_size = phase.size(&item);
        match batches.last_mut() {
            Some(batch) if batch.route.region.contains(&key) && size + item_size <= BATCH_BYTES => {
                size += item_size;
                batch.items.push(item);
            }
            Some(_) | None => {
                let route = requests.locate(operation, &key).await?;
                size = item_size;
                batches.push(Batch { route, items: vec![item] });
            }
        }
    }
    Ok(batches)
}

/// Runs a phase for sorted keys.
pub(crate) async fn run<P: Phase>(
    requests: &Arc<Requests>,
    operation: &mut Operation,
    phase: &P,
    items: Vec<P::Item>,
) -> Result<(), Cause> {
    let mut pending = items;
    while !pending.is_empty() {
        let mut batches = group(requests, operation, phase, pending).await?;
        let mut round = Round::default();
        if phase.is_alone(&batches[0].items[0]) {
            round.retry = batches.drain(1..).flat_map(|batch| batch.items).collect();
        }
        for (batch, outcome) in send_all(requests, phase, batches).await {
            round.take::<P>(requests, operation, batch, outcome)?;
        }
        // Sorting keeps the keys of a region together, so that there are as few requests as possible.
        pending = round.retry;
        pending.sort_by(|a, b| P::key(a).cmp(P::key(b)));
        requests.resolve(operation, round.locks).await?;
        if let Some(reason) = round.pause {
            operation.pause(reason).await?;
        }
    }
    Ok(())
}

/// What remains after each key was sent once.
struct Round<I> {
    retry: Vec<I>,
    locks: Vec<LockInfo>,
    pause: Option<Reason>,
}

impl<I> Default for Round<I> {
    fn default() -> Self {
        Round { retry: Vec::new(), locks: Vec::new(), pause: None }
    }
}

impl<I> Round<I> {
    fn take<P: Phase<Item = I>>(
        &mut self,
        requests: &Requests,
        operation: &mut Operation,
        batch: Batch<I>,
        outcome: Result<Vec<KeyError>, Failure>,
    ) -> Result<(), Cause> {
        match outcome {
            Ok(errors) => {
                if errors.is_empty() {
                    return Ok(());
                }
                for error in errors {
                    match KeyFailure::from_key_error(error) {
                        KeyFailure::Locked(lock) => self.locks.push(lock),
                        KeyFailure::Final(cause) => return Err(cause),
                    }
                }
            }
            Err(failure) => {
                match requests.handle_failure::<P::Request>(operation, &batch.route, &failure) {
                    Next::Retry(reason) => self.pause = Some(reason),
                    Next::Fail(cause) => return Err(cause),
                }
            }
        }
        self.retry.extend(batch.items);
        Ok(())
    }
}

/// Sends each batch once.
async fn send_all<P: Phase>(
    requests: &Arc<Requests>,
    phase: &P,
    mut batches: Vec<Batch<P::Item>>,
) -> Vec<Attempted<P>> {
    if batches.len() == 1 {
        let batch = batches.remove(0);
        return vec![send(requests, phase, batch).await];
    }
    let mut sent = Vec::with_capacity(batches.len());
    let mut running = JoinSet::new();
    for batch in batches {
        if running.len() == CONCURRENCY {
            sent.extend(running.join_next().await.map(finished));
        }
        let (requests, phase) = (Arc::clone(requests), phase.clone());
        running.spawn(async move { send(&requests, &phase, batch).await });
    }
    while let Some(done) = running.join_next().await {
        sent.push(finished(done));
    }
    sent
}

async fn send<P: Phase>(requests: &Requests, phase: &P, batch: Batch<P::Item>) -> Attempted<P> {
    let request = phase.request(&batch.items);
    let outcome = requests.attempt(&batch.route, &request).await;
    (batch, outcome.map(P::errors))
}

/// Returns the result of a task, or continues its panic. The tasks are never aborted.
fn finished<T>(done: Result<T, tokio::task::JoinError>) -> T {
    match done {
        Ok(value) => value,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}
