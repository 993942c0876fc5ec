//! The engines that the conformance suite runs on.

use std::path::Path;
use std::sync::Arc;

use crate::{Engine, Faults, Faulty, Layout, MemoryEngine};

/// An engine under test.
pub(super) trait Subject {
    /// Opens an engine in `dir`. It is empty unless this type keeps its content.
    fn open(&self, dir: &Path, layout: Layout) -> Arc<dyn Engine>;

    /// Opens a checkpoint as an engine.
    fn open_checkpoint(&self, dir: &Path, layout: Layout) -> Arc<dyn Engine>;

    /// Returns whether an engine keeps its content when it is closed and opened again.
    fn is_persistent(&self) -> bool;
}

pub(super) struct InMemory;

impl Subject for InMemory {
    fn open(&self, _dir: &Path, layout: Layout) -> Arc<dyn Engine> {
        Arc::new(MemoryEngine::new(layout))
    }

    fn open_checkpoint(&self, dir: &Path, layout: Layout) -> Arc<dyn Engine> {
        Arc::new(MemoryEngine::open_checkpoint(layout, dir).expect("the checkpoint is intact"))
    }

    fn is_persistent(&self) -> bool {
        false
    }
}

pub(super) struct WithoutFaults;

impl Subject for WithoutFaults {
    fn open(&self, _dir: &Path, layout: Layout) -> Arc<dyn Engine> {
        Arc::new(Faulty::new(layout, Faults::none()))
    }

    fn open_checkpoint(&self, dir: &Path, layout: Layout) -> Arc<dyn Engine> {
        InMemory.open_checkpoint(dir, layout)
    }

    fn is_persistent(&self) -> bool {
        false
    }
}

#[cfg(feature = "rocksdb")]
pub(super) struct OnRocks;

#[cfg(feature = "rocksdb")]
impl Subject for OnRocks {
    fn open(&self, dir: &Path, layout: Layout) -> Arc<dyn Engine> {
        use crate::{Config, OpenMode, Recovery, Rocks};
        let recovery = match layout {
            Layout::Kv => Recovery::PointInTime,
            Layout::Raft => Recovery::Strict,
        };
        let config = Config::default();
        let opened = Rocks::open(dir, layout, &config, OpenMode::CreateIfMissing, recovery);
        Arc::new(opened.expect("the test owns the directory"))
    }

    fn open_checkpoint(&self, dir: &Path, layout: Layout) -> Arc<dyn Engine> {
        self.open(dir, layout)
    }

    fn is_persistent(&self) -> bool {
        true
    }
}
