//! Lets a stream wait for the memory of its next response.
//!
//! A request fails as busy if its [budget](tinykv_client::Budget) has no room. A stream must not end for that reason, and it
//! holds nothing else while it waits.

use std::sync::Arc;
use std::time::Duration;

use tinykv_client::Environment;
use util_core::memory::{Charge, MemoryQuota};

use crate::{Layer, Result, STALL_TIMEOUT};

/// The first and the longest pause of a stream between two attempts to get memory.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);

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
