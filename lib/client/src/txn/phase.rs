//! A phase of a transaction: the same kind of request to all regions with its keys.
//!
//! The client groups the keys by their regions in the cache. It sends one request for each group, or several
//! for a large one. If a request fails, it groups the keys again, because the region may have split. The
//! requests are idempotent and independent of each other, so a failure affects no other request.
//!
//! There is one exception: in a two-phase commit, the prewrite of the primary key must be complete before the others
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
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use proto::kvrpcpb::{
    BatchRollbackRequest, BatchRollbackResponse, CommitResponse, KeyError, LockInfo,
};
use proto::tikvpb::{
    CommitRequest, ForUpdateTsConstraint, Mutation, PessimisticAction, PessimisticRollbackRequest,
    PessimisticRollbackResponse, PrewriteRequest, PrewriteResponse,
};
use tokio::sync::oneshot;

use super::encode;
use super::heartbeat::Start;
use super::resolve::{is_pessimistic, locked, time_left};
use crate::environment::Environment;
use crate::error::Cause;
use crate::failure::{Failure, Outcome, locks_of};
use crate::region_cache::Route;
use crate::request::{Operation, Requests};
use crate::rpc::Rpc;

/// Maximum size of the data in a request. A larger pair has its own request.
pub(super) const BATCH_BYTES: usize = 256 << 10;

/// The same for a request that commits in one phase, or that puts raw keys. Stores ingest such large writes.
pub(super) const BULK_BYTES: usize = 4 << 20;

/// The approximate overhead of a key. Without it, a request with very short keys could exceed the limit of
/// the stores.
const KEY_BYTES: usize = 64;

/// Maximum number of concurrent requests of a phase.
const CONCURRENCY: usize = 16;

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

/// What a phase sends for one key.
pub(super) trait Item: Send + Sync + 'static {
    /// Returns the user key.
    fn key(&self) -> &Bytes;
}

impl Item for Bytes {
    fn key(&self) -> &Bytes {
        self
    }
}

impl Item for Mutation {
    fn key(&self) -> &Bytes {
        &self.key
    }
}

/// The request of a phase.
pub(super) trait Phase: Send + Sync + 'static {
    type Item: Item;
    type Request: Rpc;

    /// Whether the transaction is committed once all requests of the phase have succeeded.
    fn decides_outcome(&self) -> bool {
        false
    }
    /// Leaves the outcome to a later phase. The caller knows of a request that no store has executed.
    fn fall_back(&self) {}
    /// Returns how many bytes the store writes for a key.
    fn size(&self, item: &Self::Item) -> usize {
        item.key().len() + KEY_BYTES
    }
    /// Returns the request for some keys of one region.
    fn request(&self, items: &[Self::Item]) -> Self::Request;
    /// Returns whether the request with this key must be complete before all others.
    fn is_alone(&self, _: &Self::Item) -> bool {
        false
    }
    /// Fails if the phase must not wait for one of these locks.
    fn check_wait(&self, _: &[LockInfo]) -> Result<(), Cause> {
        Ok(())
    }
    /// Takes a response, and returns its key errors.
    fn on_response(&self, response: <Self::Request as Rpc>::Response) -> Vec<KeyError>;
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
    pub(super) start_ts: u64,
    pub(super) commit_ts: u64,
}

/// Rolls keys back, even if their prewrite arrives later.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rollback {
    pub(super) start_ts: u64,
}

/// Removes pessimistic locks.
pub(super) struct Release {
    pub(super) start_ts: u64,
}

impl Phase for Prewrite {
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
                !time_left(lock.lock_version, lock.lock_ttl, self.start.now_ms()).is_zero()
            } else {
                lock.lock_version > self.start.ts.get()
            }
        };
        locks.iter().find(wins).map_or(Ok(()), |lock| Err(locked(lock)))
    }

    fn request(&self, items: &[Mutation]) -> PrewriteRequest {
        let mut request = PrewriteRequest {
            mutations: items.to_vec(),
            primary_lock: self.primary.clone(),
            start_version: self.start.ts.get(),
            lock_ttl: self.start.ttl_ms(),
            txn_size: self.txn_size,
            // Lets readers push the commit.
            min_commit_ts: self.start.ts.get() + 1,
            ..PrewriteRequest::default()
        };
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

impl Phase for Commit {
    type Item = Bytes;
    type Request = CommitRequest;

    fn request(&self, items: &[Bytes]) -> CommitRequest {
        CommitRequest {
            context: None,
            start_version: self.start_ts,
            keys: items.to_vec(),
            commit_version: self.commit_ts,
        }
    }

    fn on_response(&self, response: CommitResponse) -> Vec<KeyError> {
        response.error.into_iter().map(|error| *error).collect()
    }
}

impl Phase for Rollback {
    type Item = Bytes;
    type Request = BatchRollbackRequest;

    fn request(&self, items: &[Bytes]) -> BatchRollbackRequest {
        BatchRollbackRequest { context: None, start_version: self.start_ts, keys: items.to_vec() }
    }

    fn on_response(&self, response: BatchRollbackResponse) -> Vec<KeyError> {
        response.error.into_iter().map(|error| *error).collect()
    }
}

impl Phase for Release {
    type Item = Bytes;
    type Request = PessimisticRollbackRequest;

    fn request(&self, items: &[Bytes]) -> PessimisticRollbackRequest {
        PessimisticRollbackRequest {
            context: None,
            start_version: self.start_ts,
            for_update_ts: u64::MAX,
            keys: items.to_vec(),
        }
    }

    fn on_response(&self, response: PessimisticRollbackResponse) -> Vec<KeyError> {
        response.errors
    }
}

/// The keys of a request.
pub(super) struct Batch<I> {
    pub(super) route: Route,
    pub(super) items: Vec<I>,
}

/// A request with its result.
type Attempted<P> = (Batch<<P as Phase>::Item>, Result<Vec<KeyError>, Failure>);

/// Groups sorted keys by region and size.
pub(super) async fn group<P: Phase>(
    requests: &Requests<impl Environment>,
    operation: &mut Operation,
    phase: &P,
    items: Vec<P::Item>,
) -> Result<Vec<Batch<P::Item>>, Cause> {
    let mut batches: Vec<Batch<P::Item>> = Vec::new();
    let mut size = 0;
    for item in items {
        let key = encode(item.key());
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
pub(super) async fn run<P: Phase>(
    requests: &Requests<impl Environment>,
    operation: &mut Operation,
    phase: &P,
    items: Vec<P::Item>,
) -> Result<(), Cause> {
    let mut pending = items;
    while !pending.is_empty() {
        let mut batches = group(requests, operation, phase, std::mem::take(&mut pending)).await?;
        if let Some(index) =
            batches.iter().position(|batch| batch.items.iter().any(|it| phase.is_alone(it)))
        {
            batches.swap(0, index);
            pending = batches.drain(1..).flat_map(|batch| batch.items).collect();
        }
        if phase.decides_outcome() && batches.iter().any(|batch| requests.is_failing(&batch.route))
        {
            // Further locks could not be resolved without the failing regions.
            let healthy = batches.extract_if(.., |batch| !requests.is_failing(&batch.route));
            pending.extend(healthy.flat_map(|batch| batch.items));
        }
        let is_all_known = !operation.is_unknown();
        operation.set_in_flight(phase.decides_outcome());
        let attempts = send_all(requests, phase, batches).await;
        operation.set_in_flight(false);
        let mut locks = Vec::new();
        let mut pause = None;
        for (Batch { route, items }, outcome) in attempts {
            match outcome {
                Ok(errors) if errors.is_empty() => continue,
                Ok(errors) => locks.extend(locks_of(errors)?),
                Err(failure) => {
                    if phase.decides_outcome() && failure.outcome() == Outcome::Unknown {
                        operation.set_unknown();
                    }
                    pause =
                        Some(requests.handle_failure::<P::Request>(operation, &route, &failure)?);
                    let is_missing = is_all_known && failure.outcome() == Outcome::NotDone;
                    if phase.decides_outcome() && is_missing && requests.is_failing(&route) {
                        // Otherwise a timeout during any retry would leave the outcome unknown.
                        phase.fall_back();
                        operation.set_known();
                    }
                }
            }
            pending.extend(items);
        }
        // Sorting keeps the keys of a region together, so that there are as few requests as possible.
        pending.sort_by(|a, b| a.key().cmp(b.key()));
        if !locks.is_empty() {
            phase.check_wait(&locks)?;
            Box::pin(requests.resolve(operation, locks)).await?;
        }
        if let Some(reason) = pause {
            requests.pause(operation, reason).await?;
        }
    }
    Ok(())
}

/// Runs a phase in the background, if it has keys, and returns a completion signal. If the phase fails, clients that
/// find the locks resolve them.
pub(super) fn spawn<E: Environment, P: Phase>(
    requests: &Arc<Requests<E>>,
    phase: P,
    items: Vec<P::Item>,
) -> Option<oneshot::Receiver<()>> {
    if items.is_empty() {
        return None;
    }
    let environment = &requests.environment;
    let requests = Arc::clone(requests);
    let (sender, receiver) = oneshot::channel();
    environment.spawn(async move {
        let total = requests.config.operation_total;
        let mut operation = requests.operation("remove locks");
        requests.within(total, pin!(run(&requests, &mut operation, &phase, items))).await;
        let _ = sender.send(());
    });
    Some(receiver)
}

/// Sends each batch once.
async fn send_all<P: Phase>(
    requests: &Requests<impl Environment>,
    phase: &P,
    mut batches: Vec<Batch<P::Item>>,
) -> Vec<Attempted<P>> {
    let mut sent = Vec::with_capacity(batches.len());
    while !batches.is_empty() {
        let count = batches.len().min(CONCURRENCY);
        let running = join_all(batches.drain(..count).map(|batch| send(requests, phase, batch)));
        sent.extend(running.await);
    }
    sent
}

async fn send<P: Phase>(
    requests: &Requests<impl Environment>,
    phase: &P,
    batch: Batch<P::Item>,
) -> Attempted<P> {
    let request = phase.request(&batch.items);
    let outcome = requests.attempt(&batch.route, &request, &[]).await;
    (batch, outcome.map(|response| phase.on_response(response)))
}
