//! The spare ids that responses have brought, so that an atomic operation need not wait for the scheduler.

use std::time::Duration;

use parking_lot::Mutex;
use proto::Timestamp;
use util_core::clock::Instant;

/// An older id is not used. A status check reads all versions of a key since its id.
const AGE_MAX: Duration = Duration::from_secs(3);

/// Each id with the time of its arrival, the newest last. There are at most as many as there were concurrent operations.
#[derive(Default)]
pub(crate) struct Ids(Mutex<Vec<(Timestamp, Instant)>>);

impl Ids {
    pub(super) fn take(&self, now: Instant) -> Option<Timestamp> {
        let mut ids = self.0.lock();
        let (id, arrived) = ids.pop()?;
        if now.since(arrived) > AGE_MAX {
            ids.clear();
            return None;
        }
        Some(id)
    }

    pub(super) fn put(&self, id: Timestamp, now: Instant) {
        self.0.lock().push((id, now));
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}
