//! A phase of a transaction: the same kind of request to all regions with its keys.
//!
//! The client groups the keys by their regions in the cache. It sends one request for each group, or several
//! for a large one. If a request fails, it groups the keys again, because the region may have split. The
//! requests are idempotent and independent of each other, so a failure affects no other request.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::{KeyError, LockInfo};
use proto::tikvpb::{Mutation, PessimisticRollbackRequest, PessimisticRollbackResponse};
use tokio::sync::oneshot;

use super::round::{self, Reply};
use crate::environment::Environment;
use crate::error::Cause;
use crate::exchange::Rpc;
use crate::keys::encode;
use crate::region_cache::Route;
use crate::request::{Operation, Requests};

/// Maximum size of the data in a request. A larger pair has its own request.
pub const BATCH_BYTES: usize = 256 << 10;

/// The approximate overhead of a key. Without it, a request with very short keys could exceed the limit of
/// the stores.
pub const KEY_BYTES: usize = 64;

/// What a phase sends for one key.
pub trait Item: Send + Sync + 'static {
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
pub trait PhaseRequest: Send + Sync + 'static {
    /// What it sends for each key.
    type Item: Item;
    /// The request for the keys of one region.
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

/// Removes pessimistic locks.
pub struct Release {
    /// The start timestamp of the transaction.
    pub start_ts: Timestamp,
}

impl PhaseRequest for Release {
    type Item = Bytes;
    type Request = PessimisticRollbackRequest;

    fn request(&self, items: &[Bytes]) -> PessimisticRollbackRequest {
        PessimisticRollbackRequest {
            context: None,
            start_version: self.start_ts.get(),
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
    /// The keys, in their order.
    pub(super) items: Vec<I>,
}

/// Divides sorted items into as few batches as possible, and keeps their order. All keys of a batch are in the region of its
/// route. Its items together have a [`size`](PhaseRequest::size) of at most [`BATCH_BYTES`], unless it has only one.
async fn group<P: PhaseRequest>(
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

/// Runs a phase for sorted items, until each of them is done. `round::send` sends one round. An item that is done is not sent
/// again.
///
/// If a round has found other transactions' locks, it resolves them all before the next round, unless
/// [`check_wait`](PhaseRequest::check_wait) fails. If requests have failed, it also pauses once, for any one of their reasons.
pub async fn run<P: PhaseRequest>(
    requests: &Requests<impl Environment>,
    operation: &mut Operation,
    phase: &P,
    items: Vec<P::Item>,
) -> Result<(), Cause> {
    let mut pending = items;
    while !pending.is_empty() {
        let batches = group(requests, operation, phase, std::mem::take(&mut pending)).await?;
        let mut locks = Vec::new();
        let mut pause = None;
        for (items, reply) in round::send(requests, operation, phase, batches).await? {
            match reply {
                Reply::Done => continue,
                Reply::Postponed => {}
                Reply::Locked(found) => locks.extend(found),
                Reply::Failed(reason) => pause = Some(reason),
            }
            // The next round groups these keys again, because their region may have split.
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
pub fn spawn<E: Environment, P: PhaseRequest>(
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
