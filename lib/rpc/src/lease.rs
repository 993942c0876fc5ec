//! Protects open transactions from garbage collection.
//!
//! A client has at most one service safe point, just before its oldest transaction. A task checks the open
//! transactions every second, and protects only those that it sees twice. So short transactions cost no RPC.
//!
//! Correctness does not depend on this: stores reject reads and prewrites below the safe point.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::environment::Environment;
use crate::request::{Requests, Shared};
use proto::Timestamp;

/// The name prefix of the service safe points for open transactions.
pub const LEASE_PREFIX: &str = "transaction-";

/// The name prefixes of the service safe points of `tinykv-ctl`.
pub const BACKUP_PREFIX: &str = "backup-";
/// See [`BACKUP_PREFIX`].
pub const CHAIN_PREFIX: &str = "chain-";
/// See [`BACKUP_PREFIX`].
pub const EXPORT_PREFIX: &str = "export-";
/// See [`BACKUP_PREFIX`].
pub const REVERT_PREFIX: &str = "revert-";

/// Says what a service safe point is for, as far as its name shows that.
pub fn purpose(name: &str) -> &'static str {
    let purposes = [
        (BACKUP_PREFIX, "a backup"),
        (CHAIN_PREFIX, "the next incremental backup"),
        (EXPORT_PREFIX, "an export"),
        (REVERT_PREFIX, "a revert"),
        (LEASE_PREFIX, "a long transaction"),
    ];
    purposes
        .into_iter()
        .find(|(prefix, _)| name.starts_with(prefix))
        .map_or("an application", |it| it.1)
}

/// How often the task checks the open transactions.
const TICK: Duration = Duration::from_secs(1);

/// The TTL of the service safe point.
const LEASE: Duration = Duration::from_secs(30);

/// The number of ticks after which the service safe point is renewed.
const RENEWAL: u64 = 10;

/// The open transactions of a client.
#[derive(Default)]
pub(crate) struct Leases {
    /// The number of transactions with each start timestamp.
    open: BTreeMap<u64, usize>,
    /// The newest start timestamp at the last tick.
    seen: u64,
    has_task: bool,
}

impl Leases {
    /// Returns the timestamp to protect. Skips transactions that the safe point has already reached.
    fn tick(&mut self, safe_point: u64) -> Option<u64> {
        let newest = self.open.last_key_value().map_or(0, |(start, _)| *start);
        let seen = std::mem::replace(&mut self.seen, newest);
        let oldest = *self.open.keys().find(|start| **start > safe_point)?;
        // Stores reject a prewrite at the safe point itself.
        (oldest <= seen).then_some(oldest - 1)
    }
}

/// Counts a transaction as open until it is dropped.
pub struct Lease<E> {
    requests: Arc<Requests<E>>,
    start: u64,
}

impl<E: Environment> Lease<E> {
    /// Counts the transaction with this start timestamp.
    pub fn new(requests: &Arc<Requests<E>>, start: Timestamp) -> Self {
        let start = start.get();
        let mut leases = requests.leases.lock();
        *leases.open.entry(start).or_default() += 1;
        if requests.config.holds_safe_point && !std::mem::replace(&mut leases.has_task, true) {
            let environment = &requests.environment;
            let client = Arc::downgrade(&requests.shared);
            environment.spawn(maintain(client, Arc::clone(environment), start));
        }
        Lease { requests: Arc::clone(requests), start }
    }
}

impl<E> Drop for Lease<E> {
    fn drop(&mut self) {
        let open = &mut self.requests.leases.lock().open;
        if let Some(count @ 2..) = open.remove(&self.start) {
            open.insert(self.start, count - 1);
        }
    }
}

/// Advances, renews and removes the service safe point until the client is dropped. `id` is a unique timestamp.
async fn maintain<E: Environment>(client: Weak<Shared<E>>, environment: Arc<E>, id: u64) {
    let name = format!("{LEASE_PREFIX}{id}");
    let mut registered = None;
    let mut safe_point = 0;
    let mut age = 0;
    let mut is_used = true;
    while is_used {
        environment.sleep(TICK).await;
        is_used = client.strong_count() > 0;
        let wanted = client.upgrade().and_then(|client| client.leases.lock().tick(safe_point));
        age += 1;
        if wanted == registered && (registered.is_none() || age < RENEWAL) {
            continue;
        }
        let (at, period) = wanted.map_or((0, Duration::ZERO), |at| (at, LEASE));
        // After an error, the next tick tries again.
        if let Ok(reached) =
            environment.set_service_safe_point(&name, Timestamp::new(at), period).await
        {
            registered = wanted;
            safe_point = reached.get();
            age = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_transactions_get_a_service_safe_point() {
        let mut leases = Leases::default();
        let mut tick = |open: &[u64], safe_point| {
            leases.open = open.iter().map(|start| (*start, 1)).collect();
            leases.tick(safe_point)
        };
        assert_eq!([tick(&[10], 0), tick(&[20, 30], 0)], [None, None]);
        assert_eq!(tick(&[20, 30], 0), Some(19));
        assert_eq!(tick(&[20, 30], 20), Some(29), "the safe point has reached the oldest one");
        assert_eq!(tick(&[40], 20), None);
    }
}
