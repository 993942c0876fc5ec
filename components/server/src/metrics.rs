//! The metrics of the transport and of the engines.

use std::sync::atomic::Ordering;

use engine::Engine;
use util::metrics::{Counter, Gauge, Registry, Unit};

/// Messages and snapshots to and from other stores.
#[derive(Clone, Debug)]
pub struct StreamMetrics {
    /// Messages in the queues to other stores.
    pub messages_sent: Counter,
    /// Messages that were dropped because the queue was full or the store unreachable.
    pub messages_dropped: Counter,
    /// Messages from other stores.
    pub messages_received: Counter,
    /// Snapshots that another store has accepted.
    pub snapshots_sent: Counter,
    /// Snapshots that could not be sent.
    pub snapshots_not_sent: Counter,
    /// Snapshots that this store has accepted.
    pub snapshots_received: Counter,
    /// Snapshots that this store has rejected or not received completely.
    pub snapshots_not_received: Counter,
    /// Bytes of snapshots sent.
    pub snapshot_bytes: Counter,
    /// Streams that were rejected because the other store belongs to another cluster.
    pub foreign: Counter,
}

impl StreamMetrics {
    /// Registers the metrics.
    pub fn new(registry: &Registry) -> Self {
        let registry = registry.within("stores");
        let messages = registry.family::<Counter>("messages", Unit::Count, "Raft messages", "fate");
        let snapshots = registry.family::<Counter>("snapshots", Unit::Count, "Snapshots", "fate");
        let help = "Bytes of snapshots sent";
        StreamMetrics {
            messages_sent: messages.of("sent"),
            messages_dropped: messages.of("dropped"),
            messages_received: messages.of("received"),
            snapshots_sent: snapshots.of("sent"),
            snapshots_not_sent: snapshots.of("not_sent"),
            snapshots_received: snapshots.of("received"),
            snapshots_not_received: snapshots.of("not_received"),
            snapshot_bytes: registry.counter("snapshot", Unit::Bytes, help),
            foreign: registry.counter("foreign", Unit::Count, "Streams of other clusters rejected"),
        }
    }
}

/// The statistics of an engine.
#[derive(Clone, Debug)]
pub(crate) struct EngineMetrics {
    files: Gauge,
    blobs: Gauge,
    wal_written: Counter,
    flush_written: Counter,
    compaction_written: Counter,
    ingest_written: Counter,
    buffers: Gauge,
    cache: Gauge,
    pending_compactions: Gauge,
    compactions: Gauge,
    snapshots: Gauge,
    stalled: Gauge,
}

impl EngineMetrics {
    /// Registers the metrics of an engine.
    pub(crate) fn new(registry: &Registry, name: &str) -> Self {
        let registry = registry.within("engine").within(name);
        let bytes = |name: &str, help: &str| registry.gauge(name, Unit::Bytes, help);
        let count = |name: &str, help: &str| registry.gauge(name, Unit::Count, help);
        let written =
            registry.family::<Counter>("disk_written", Unit::Bytes, "Bytes written to files", "by");
        EngineMetrics {
            files: bytes("files", "SST files and blob files"),
            blobs: bytes("blobs", "Blob files"),
            wal_written: written.of("wal"),
            flush_written: written.of("flush"),
            compaction_written: written.of("compaction"),
            ingest_written: written.of("ingest"),
            buffers: bytes("buffers", "Memtables"),
            cache: bytes("cache", "Block cache"),
            pending_compactions: bytes(
                "pending_merges",
                "Data that compactions still have to process",
            ),
            compactions: count("merges", "Compactions in progress"),
            snapshots: count("snapshots", "Snapshots in use"),
            stalled: count("stalled", "1 while writes wait for compactions"),
        }
    }

    /// Updates the metrics.
    pub(crate) fn measure(&self, engine: &dyn Engine) {
        let Some(found) = engine.statistics() else { return };
        let set = |gauge: &Gauge, number: u64| {
            gauge.set(i64::try_from(number).unwrap_or(i64::MAX));
        };
        let raise =
            |counter: &Counter, total: u64| counter.inner().fetch_max(total, Ordering::Relaxed);
        raise(&self.wal_written, found.wal_written);
        raise(&self.flush_written, found.flush_written);
        raise(&self.compaction_written, found.compaction_written);
        raise(&self.ingest_written, found.ingest_written);
        set(&self.files, found.files_bytes);
        set(&self.blobs, found.blob_bytes);
        set(&self.buffers, found.buffers_bytes);
        set(&self.cache, found.cache_bytes);
        set(&self.pending_compactions, found.pending_compaction_bytes);
        set(&self.compactions, found.compactions);
        set(&self.snapshots, found.snapshots);
        set(&self.stalled, u64::from(found.is_stalled));
    }
}
