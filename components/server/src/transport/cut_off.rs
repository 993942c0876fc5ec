//! A simulated network partition, for failure drills.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether the store is cut off from the other stores and from the scheduler. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct CutOff(Arc<AtomicBool>);

impl CutOff {
    /// Cuts the store off, or connects it again.
    pub(crate) fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::Relaxed);
    }

    /// Whether the store is cut off.
    pub(crate) fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
