//! A store whose clock and term a test sets, and whose writes it can delay.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use engine::{Cf, Engine, Layout, MemoryEngine};
use parking_lot::Mutex;
use proto::RegionId;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::metapb::Region;
use raftstore::RegionSnapshot;

use super::fixture::wait;
use crate::backend::region_reader::{RegionReader, lock_key};
use crate::{Changes, Kv, Limits, Pending, Reader, Standalone, Storage, TermEpoch, Timestamps};

pub(super) struct Clocked {
    pub(super) engine: Arc<dyn Engine>,
    inner: Standalone,
    last_ts: AtomicU64,
    pub(super) term: AtomicU64,
    /// Whether the next write stays in flight until [`Clocked::finish_write`].
    pub(super) delays: AtomicBool,
    delayed: Mutex<Option<Changes>>,
}

impl Clocked {
    pub(super) fn start() -> (Arc<Self>, Kv) {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new(Layout::Kv));
        let region = Region::new(RegionId::new(0), "", "");
        let mut batch = engine::WriteBatch::new();
        batch.put(Cf::Local, raftstore::keys::apply_state(region.region_id()), "");
        engine.write(&batch, engine::Durability::Unsynced).unwrap();
        let store = Arc::new(Clocked {
            inner: Standalone::unsynced(Arc::clone(&engine)).unwrap(),
            engine,
            last_ts: AtomicU64::new(Timestamp::PER_MS),
            term: AtomicU64::new(1),
            delays: AtomicBool::new(false),
            delayed: Mutex::default(),
        });
        let kv = store.another_kv();
        (store, kv)
    }

    /// Returns the `Kv` of another leader of the same data.
    pub(super) fn another_kv(self: &Arc<Self>) -> Kv {
        Kv::new(Arc::clone(self) as _, Limits::default()).with_timestamps(Arc::clone(self) as _)
    }

    pub(super) fn ts(&self) -> u64 {
        self.last_ts.fetch_add(1, Relaxed) + 1
    }

    pub(super) fn pass_ms(&self, ms: u64) {
        self.last_ts.fetch_add(ms * Timestamp::PER_MS, Relaxed);
    }

    pub(super) fn finish_write(&self) {
        let changes = self.delayed.lock().take().unwrap();
        wait(self.inner.write(&Context::default(), changes)).unwrap();
    }
}

impl Timestamps for Clocked {
    fn next(&self) -> Pending<'_, Timestamp> {
        Box::pin(async { Ok(self.ts().into()) })
    }

    fn now_ms(&self) -> u64 {
        self.last_ts.load(Relaxed) / Timestamp::PER_MS
    }
}

impl Storage for Clocked {
    fn snapshot<'a>(&'a self, _: &'a Context) -> Pending<'a, Arc<dyn Reader>> {
        let region = Arc::new(Region::new(RegionId::new(0), "", ""));
        let snapshot = self.engine.snapshot().unwrap();
        let data = RegionSnapshot { region, term: self.term.load(Relaxed), snapshot };
        Box::pin(async { Ok(Arc::new(RegionReader::new(data)) as _) })
    }

    fn write<'a>(&'a self, context: &'a Context, mut changes: Changes) -> Pending<'a, ()> {
        changes.batch.map_keys(Cf::Lock, lock_key);
        if !self.delays.swap(false, Relaxed) {
            return self.inner.write(context, changes);
        }
        *self.delayed.lock() = Some(changes);
        Box::pin(std::future::pending())
    }

    fn still_leads(&self, _: RegionId, term_epoch: TermEpoch) -> bool {
        term_epoch.term == self.term.load(Relaxed)
    }

    fn raw_cf(&self, _: Cf) -> Option<Cf> {
        Some(Cf::Raw)
    }

    fn safe_point(&self) -> Timestamp {
        self.inner.safe_point()
    }

    fn raise_safe_point(&self, safe_point: Timestamp) -> Pending<'_, Timestamp> {
        self.inner.raise_safe_point(safe_point)
    }
}
