//! Blind writes: they read nothing, so several may be in flight on the same key concurrently.
//!
//! With a latch, a hot raw key would accept only one put per Raft round trip. So a put only registers as in flight. A
//! compare-and-swap takes the latch, which blocks later puts, and waits for those in flight:
//!
//! ```text
//!   put 1   |--- write ---|
//!   put 2     |--- write ---|
//!   swap         latch . . . read |--- write ---|
//!   put 3           . . . . . . . . . . . . . . |--- write ---|
//!   put 4              . . . . . . . . . . . . .|--- write ---|
//! ```

use std::collections::btree_map::Entry;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;

use super::{LatchGuard, Latches};
use crate::error::Result;

/// The blind writes of a key; at least one.
#[derive(Debug, Default)]
pub(super) struct BlindWrites {
    count: usize,
    /// Wakes the holder of the key's latch.
    waker: Option<Waker>,
}

impl Latches {
    /// Waits for the earlier commands on `key`, and counts a write until the guard is dropped.
    pub(crate) async fn begin_blind_write(self: &Arc<Self>, key: Bytes) -> Result<LatchGuard> {
        // Usually no command has the latch, and the write is counted at once. Otherwise the write
        // queues like a command, and holds the latch only until it is counted.
        let mut latch = None;
        while !self.count_blind_write(&key, latch.is_some()) {
            latch = Some(self.acquire([key.clone()])?.await);
        }
        Ok(LatchGuard { latches: Arc::clone(self), command: 0, blind: Some(key) })
    }

    /// Counts a write, unless another command has the latch.
    fn count_blind_write(&self, key: &Bytes, has_latch: bool) -> bool {
        let mut queues = self.lock();
        let is_free = has_latch || !queues.by_key.contains_key(key);
        if is_free {
            queues.blind.entry(key.clone()).or_default().count += 1;
        }
        is_free
    }

    pub(super) fn end_blind_write(&self, key: Bytes) {
        let mut queues = self.lock();
        let Entry::Occupied(mut writes) = queues.blind.entry(key) else {
            unreachable!("the write of a guard is counted")
        };
        writes.get_mut().count -= 1;
        let waker = if writes.get().count == 0 { writes.remove().waker } else { None };
        drop(queues);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl LatchGuard {
    /// Waits for the outcomes of the blind writes of a key whose latch the command holds.
    pub(crate) async fn await_blind_writes(&self, key: &[u8]) {
        poll_fn(|context| {
            let mut queues = self.latches.lock();
            let Some(writes) = queues.blind.get_mut(key) else { return Poll::Ready(()) };
            writes.waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}
