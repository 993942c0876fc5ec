//! The memory that a request takes for its response.
//!
//! The size of a record is known only when it has arrived. So a request must charge each record, or drop it, before it waits
//! for anything else. What is on its way from a store is limited by the flow control of that connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use proto::mvccpb::KeyValue;
use tinykv_client::Environment;
use util_core::memory::{Charge, MemoryQuota};

use crate::{Error, Layer, Result, STALL_TIMEOUT};

/// The first and the longest pause of a stream between two attempts to get memory.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The memory of a pair beyond its key and value: the struct, as much room in a growing list, and two allocations.
const PAIR_BYTES: usize = 2 * size_of::<KeyValue>() + 64;

/// A written key is in the view, in the buffer of the transaction, and in the requests of its commit.
const WRITE_BYTES: usize = 320;
const KEY_COPIES: usize = 3;

/// Acquires more bytes for a request, until it ends. Returns false at the limit.
pub type Budget<'a> = &'a (dyn Fn(usize) -> bool + Sync);

/// For the layer's own requests, whose responses have a few keys.
pub(crate) const UNLIMITED: Budget<'static> = &|_| true;

/// A request may execute several times, and may drop keys that it has read. It acquires only its peak.
pub(crate) struct Memory<'a> {
    budget: Budget<'a>,
    acquired: AtomicUsize,
}

impl<'a> Memory<'a> {
    pub(crate) fn new(budget: Budget<'a>) -> Self {
        Memory { budget, acquired: AtomicUsize::new(0) }
    }

    /// Fails unless the request may hold this many bytes.
    pub(crate) fn hold(&self, bytes: usize) -> Result<()> {
        let missing = bytes.saturating_sub(self.acquired.load(Relaxed));
        if missing > 0 && !(self.budget)(missing) {
            return Err(Error::Limit(format!(
                "a response of {bytes} bytes exceeds the free memory; \
                 use a limit or a smaller range, or raise limits.bytes"
            )));
        }
        self.acquired.fetch_add(missing, Relaxed);
        Ok(())
    }
}

impl<E: Environment> Layer<E> {
    /// Waits for the memory of a stream's next response. A response that exceeds the whole quota waits for all of it.
    pub(crate) async fn reserve(&self, quota: &Arc<MemoryQuota>, bytes: usize) -> Result<Charge> {
        let mut charge = quota.charge();
        let grown = async {
            let mut pause = PAUSE_MIN;
            while !charge.grow_to(bytes.min(quota.capacity())) {
                self.client.sleep(pause).await;
                pause = PAUSE_MAX.min(pause * 3 / 2);
            }
        };
        self.within(STALL_TIMEOUT, grown).await?;
        Ok(charge)
    }
}

/// Returns the memory of a pair in a list.
pub(crate) fn size(pair: &KeyValue) -> usize {
    PAIR_BYTES + pair.key.len() + pair.value.len()
}

/// Returns the memory that a transaction needs to write or delete a pair, without its value.
pub(crate) fn write_size(pair: &KeyValue) -> usize {
    let keys = if pair.lease == 0 { 1 } else { 2 };
    keys * (WRITE_BYTES + KEY_COPIES * pair.key.len())
}
