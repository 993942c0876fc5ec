//! Lets an application ask its watches for progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proto::Timestamp;
use tokio::sync::Notify;

/// Asks the watches that [have a clone](super::Watch::with_progress_requests) for an event.
#[derive(Clone, Debug, Default)]
pub struct ProgressRequests(Arc<Shared>);

/// This is no channel of tokio, whose receivers wake in a random order: a simulation must replay.
#[derive(Debug, Default)]
struct Shared {
    newest: AtomicU64,
    requested: Notify,
}

impl ProgressRequests {
    /// Asks each watch for an event at this timestamp of the scheduler or later, as soon as possible.
    pub fn request(&self, at: Timestamp) {
        self.0.newest.fetch_max(at.get(), Ordering::SeqCst);
        self.0.requested.notify_waiters();
    }

    /// Returns the newest requested timestamp, and a future that ends at the next request.
    pub(super) fn newest(&self) -> (Timestamp, impl Future<Output = ()> + Send) {
        let next = self.0.requested.notified();
        (Timestamp::new(self.0.newest.load(Ordering::SeqCst)), next)
    }
}
