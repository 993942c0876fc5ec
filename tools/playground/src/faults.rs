//! Injected faults: stores that are throttled or partitioned.

use std::collections::BTreeMap;
use std::sync::Arc;

use gateway::Fault;
use parking_lot::Mutex;
use proto::StoreId;

/// The faults of running stores. Clones share them, so that the console can read them while a store starts.
#[derive(Clone, Default)]
pub(crate) struct Faults(Arc<Mutex<BTreeMap<StoreId, Fault>>>);

impl Faults {
    pub(crate) fn all(&self) -> BTreeMap<StoreId, Fault> {
        self.0.lock().clone()
    }

    pub(crate) fn begin(&self, store: StoreId, fault: Fault) {
        self.0.lock().insert(store, fault);
    }

    pub(crate) fn end(&self, store: StoreId) {
        self.0.lock().remove(&store);
    }

    pub(crate) fn has(&self, store: StoreId, fault: Fault) -> bool {
        self.0.lock().get(&store) == Some(&fault)
    }
}
