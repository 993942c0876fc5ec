//! Queues for the keys that many transactions of a process change.
//!
//! Only one transaction at a time can change a key. The others read and write for nothing, and an unlucky one
//! could lose every time. So a transaction with a conflict waits in the queue of the key before it runs
//! again:
//!
//! ```text
//!   a   read k, write k, commit ──► ok
//!   b   read k, write k, commit ──► conflict, queue ──► read k, write k, commit ──► ok
//!   c        read k, write k: there is a queue ─────────────────────────────────► read k, ...
//! ```
//!
//! The queues are not locks. Only the stores decide about a commit, because transactions of other processes
//! do not use these queues. So a transaction waits only for a limited time.
//!
//! A transaction that waits in several queues enters them in the order of the keys, so there are no
//! deadlocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

/// How long a transaction waits in queues. They are this slow only if a region is unavailable.
pub(crate) const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The queues. A queue exists while a transaction waits in it or has its turn.
#[derive(Debug, Default)]
pub(crate) struct KeyQueues {
    queues: Mutex<BTreeMap<Bytes, Queue>>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Held by the transaction that has its turn. It is fair: the others get it in the order of their
    /// arrival.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The number of transactions, including the one that has its turn.
    length: usize,
}

/// A place in the queue of a key, until it is dropped.
#[derive(Debug)]
pub(crate) struct Ticket<'a> {
    key_queues: &'a KeyQueues,
    key: Bytes,
    turn: Option<OwnedMutexGuard<()>>,
}

impl KeyQueues {
    /// Returns the keys that have a queue.
    pub(crate) fn contested<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Vec<Bytes> {
        let queues = self.queues.lock();
        if queues.is_empty() {
            return Vec::new();
        }
        keys.filter(|key| queues.contains_key(*key)).cloned().collect()
    }

    /// Waits for the turn at each key, at most for `limit`. Returns the tickets that it got.
    pub(crate) async fn wait(&self, keys: &BTreeSet<Bytes>, limit: Duration) -> Vec<Ticket<'_>> {
        let mut tickets = Vec::new();
        let all = async {
            for key in keys {
                tickets.push(self.enqueue(key).await);
            }
        };
        // After a timeout, the transaction runs without the other tickets.
        let _ = timeout(limit, all).await;
        tickets
    }

    async fn enqueue(&self, key: &Bytes) -> Ticket<'_> {
        let turn = {
            let mut queues = self.queues.lock();
            let queue = queues.entry(key.clone()).or_default();
            queue.length += 1;
            Arc::clone(&queue.turn)
        };
        // From here on, dropping the ticket leaves the queue, also during the wait.
        let mut ticket = Ticket { key_queues: self, key: key.clone(), turn: None };
        ticket.turn = Some(turn.lock_owned().await);
        ticket
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.turn = None;
        let mut queues = self.key_queues.queues.lock();
        let Some(queue) = queues.get_mut(&self.key) else { return };
        queue.length -= 1;
        if queue.length == 0 {
            queues.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    const LONG: Duration = Duration::from_mins(1);

    fn keys(text: &'static str) -> BTreeSet<Bytes> {
        text.split(' ').map(Bytes::from).collect()
    }

    #[tokio::test]
    async fn tickets_are_served_in_order_and_leave_no_queue_behind() {
        let key_queues = KeyQueues::default();
        let both = keys("a b");
        assert!(key_queues.contested(both.iter()).is_empty());
        let first = key_queues.wait(&both, LONG).await;
        assert_eq!(key_queues.contested(keys("b c").iter()), [Bytes::from("b")]);

        let (b, mut context) = (keys("b"), Context::from_waker(Waker::noop()));
        let mut second = pin!(key_queues.wait(&b, LONG));
        let mut third = pin!(key_queues.wait(&b, LONG));
        assert!(second.as_mut().poll(&mut context).is_pending());
        assert!(third.as_mut().poll(&mut context).is_pending());
        drop(first);
        assert!(third.as_mut().poll(&mut context).is_pending(), "it came later");
        let Poll::Ready(turn) = second.as_mut().poll(&mut context) else { panic!("its turn") };
        assert_eq!(turn.len(), 1);
        drop(turn);
        assert!(third.as_mut().poll(&mut context).is_ready());
        assert!(key_queues.queues.lock().is_empty());
    }

    #[tokio::test]
    async fn a_wait_ends_after_its_limit() {
        let key_queues = KeyQueues::default();
        let stuck = key_queues.wait(&keys("b"), LONG).await;
        let taken = key_queues.wait(&keys("a b c"), Duration::ZERO).await;
        assert_eq!(taken.len(), 1, "the ticket for c comes after the blocked one for b");
        drop((stuck, taken));
        assert!(key_queues.queues.lock().is_empty());
    }
}
