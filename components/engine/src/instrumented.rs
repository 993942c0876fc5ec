//! An engine that measures how long the writes of another engine take.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use util::clock::{Clock, Instant};
use util::metrics::{Counter, Latency, Registry, Unit};

use crate::{
    Cf, DiskSpace, Durability, Engine, KeyRange, Layout, Result, Snapshot, SstWriter, Statistics,
    WriteBatch,
};

/// Measures the writes of another engine.
pub struct Instrumented {
    engine: Arc<dyn Engine>,
    clock: Arc<dyn Clock>,
    unsynced: Latency,
    synced: Latency,
    bytes: Counter,
}

impl Instrumented {
    /// Wraps `engine`. The names of its metrics contain `name`.
    pub fn new(
        engine: Arc<dyn Engine>,
        clock: Arc<dyn Clock>,
        registry: &Registry,
        name: &str,
    ) -> Self {
        let registry = registry.within("engine").within(name);
        let help = "How long writing a batch takes";
        let writes = registry.latency_by("write", help, "durability");
        let bytes = registry.counter("written", Unit::Bytes, "Bytes of batches written");
        let unsynced = writes.of("unsynced");
        let synced = writes.of("synced");
        Instrumented { engine, clock, unsynced, synced, bytes }
    }

    fn measured<T>(&self, durability: Durability, write: impl FnOnce() -> T) -> T {
        let before: Instant = self.clock.now();
        let outcome = write();
        let latency = match durability {
            Durability::Unsynced => &self.unsynced,
            Durability::Synced => &self.synced,
        };
        latency.observe(self.clock.now().since(before));
        outcome
    }
}

impl Engine for Instrumented {
    fn layout(&self) -> Layout {
        self.engine.layout()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.engine.get(cf, key)
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        self.engine.snapshot()
    }

    fn write(&self, batch: &WriteBatch, durability: Durability) -> Result<()> {
        self.bytes.inc_by(batch.size_bytes() as u64);
        self.measured(durability, || self.engine.write(batch, durability))
    }

    fn sync(&self) -> Result<()> {
        self.measured(Durability::Synced, || self.engine.sync())
    }

    fn flush(&self) -> Result<()> {
        self.engine.flush()
    }

    fn sst_writer(&self, cf: Cf, path: &Path) -> Result<Box<dyn SstWriter>> {
        self.engine.sst_writer(cf, path)
    }

    fn ingest(&self, cf: Cf, files: &[PathBuf]) -> Result<()> {
        self.engine.ingest(cf, files)
    }

    fn ingest_sorted(&self, cf: Cf, pairs: &[(Bytes, Bytes)]) -> Result<()> {
        self.engine.ingest_sorted(cf, pairs)
    }

    fn checkpoint(&self, dir: &Path) -> Result<()> {
        self.engine.checkpoint(dir)
    }

    fn approximate_size(&self, cf: Cf, range: KeyRange<'_>) -> Result<u64> {
        self.engine.approximate_size(cf, range)
    }

    fn reclaim(&self, space: DiskSpace) -> Result<()> {
        self.engine.reclaim(space)
    }

    fn adjust_blob_gc(&self, space: DiskSpace) -> Result<()> {
        self.engine.adjust_blob_gc(space)
    }

    fn adjust_to_damage(&self) -> Result<()> {
        self.engine.adjust_to_damage()
    }

    fn scrub(&self, pace: &mut dyn FnMut() -> bool) -> Result<()> {
        self.engine.scrub(pace)
    }

    fn statistics(&self) -> Option<Statistics> {
        self.engine.statistics()
    }
}

#[cfg(test)]
mod tests {
    use util::clock::ManualClock;

    use super::*;
    use crate::MemoryEngine;

    #[test]
    fn writes_are_forwarded_and_counted() {
        let registry = Registry::new("tinykv");
        let clock = Arc::new(ManualClock::new());
        let memory: Arc<dyn Engine> = Arc::new(MemoryEngine::new(Layout::Kv));
        let engine = Instrumented::new(Arc::clone(&memory), clock, &registry, "kv");
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, Bytes::from_static(b"k"), Bytes::from_static(b"v"));
        engine.write(&batch, Durability::Synced).expect("an in-memory write cannot fail");
        let found = memory.get(Cf::Default, b"k").expect("an in-memory read cannot fail");
        assert_eq!(found.as_deref(), Some(&b"v"[..]));
        let text = registry.text();
        for line in [
            "tinykv_engine_kv_write_seconds_count{durability=\"synced\"} 1\n",
            "tinykv_engine_kv_write_seconds_count{durability=\"unsynced\"} 0\n",
        ] {
            assert!(text.contains(line), "{text}");
        }
        assert!(!text.contains("tinykv_engine_kv_written_bytes_total 0\n"), "{text}");
    }
}
