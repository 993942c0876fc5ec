//! Injected faults: stores that are throttled or partitioned.

use std::collections::BTreeMap;
use std::sync::Arc;

use gateway::Fault;
use parking_lot::{Mutex, MutexGuard};

/// The faults of running stores. Clones share them, so that the console can read them while a store starts.
#[derive(Clone, Default)]
pub(crate) struct Faults(Arc<Mutex<BTreeMap<u64, Fault>>>);

impl Faults {
    pub(crate) fn all(&self) -> BTreeMap<u64, Fault> {
        self.lock().clone()
    }

    pub(crate) fn begin(&self, store: u64, fault: Fault) {
        self.lock().insert(store, fault);
    }

    pub(crate) fn end(&self, store: u64) {
        self.lock().remove(&store);
    }

    pub(crate) fn has(&self, store: u64, fault: Fault) -> bool {
        self.lock().get(&store) == Some(&fault)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Fault>> {
        // Each change is a single step, so the map is consistent even after a panic.
        self.0.lock()
    }
}
