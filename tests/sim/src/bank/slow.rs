//! A storage whose thread sometimes stalls. Between the snapshot of a command and its write,
//! anything may happen to the region.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use proto::kvrpcpb::Context;
use storage::testing::Wrapper;
use storage::{Pending, Reader, Replicated, Storage};
use test_support::executor::{Sleep, Time};
use test_support::stores::settings::random_duration;
use util::Rng;

/// The storage of a store, until the store stops.
pub(super) struct SlowStorage {
    pub(super) inner: Replicated,
    pub(super) time: Arc<Time>,
    pub(super) rng: Mutex<Rng>,
    /// The percentage of calls that stall.
    pub(super) stalls: Arc<AtomicU64>,
    /// The maximum duration of a stall.
    pub(super) most: Duration,
}

impl SlowStorage {
    fn stall(&self) -> Sleep {
        let mut rng = self.rng.lock();
        let is_stalled = rng.chance(self.stalls.load(Ordering::Relaxed), 100);
        let most = if is_stalled { self.most } else { Duration::ZERO };
        self.time.sleep(random_duration(&mut rng, most))
    }
}

impl Wrapper for SlowStorage {
    fn inner(&self) -> &dyn Storage {
        &self.inner
    }

    fn snapshot<'a>(&'a self, context: &'a Context) -> Pending<'a, Arc<dyn Reader>> {
        Box::pin(async move {
            let reader = self.inner.snapshot(context).await?;
            self.stall().await;
            Ok(reader)
        })
    }
}
