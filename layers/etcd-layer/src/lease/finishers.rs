//! Lets the requests that find a closed lease wait for one revoke. Otherwise each would delete the same keys, and conflict.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::SetOnce;

/// The leases whose revoke this process is finishing, each with the end of that attempt.
#[derive(Default)]
pub(crate) struct Finishers(Mutex<BTreeMap<i64, Arc<SetOnce<()>>>>);

/// An attempt ends when this is dropped, whatever its outcome.
pub(super) struct Finisher<'a> {
    finishers: &'a Finishers,
    lease: i64,
}

impl Finishers {
    /// Registers an attempt, unless the lease has one.
    pub(super) fn register(&self, lease: i64) -> Option<Finisher<'_>> {
        let mut attempts = self.0.lock();
        let Entry::Vacant(entry) = attempts.entry(lease) else { return None };
        entry.insert(Arc::default());
        Some(Finisher { finishers: self, lease })
    }

    /// Waits for the end of the registered attempt, if there is one.
    pub(super) async fn wait(&self, lease: i64) {
        let Some(end) = self.0.lock().get(&lease).cloned() else { return };
        end.wait().await;
    }
}

impl Drop for Finisher<'_> {
    fn drop(&mut self) {
        if let Some(end) = self.finishers.0.lock().remove(&self.lease) {
            let _ = end.set(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_request_waits_only_for_the_first_attempt_at_its_lease() {
        let finishers = Finishers::default();
        let first = finishers.register(1);
        assert!(finishers.register(1).is_none());
        assert!(finishers.wait(2).now_or_never().is_some());
        let mut waiting = pin!(finishers.wait(1));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(first);
        let _next = finishers.register(1).unwrap();
        assert!(waiting.now_or_never().is_some());
    }
}
