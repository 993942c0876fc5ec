//! A storage on one engine, without replication and regions.
//!
//! It ignores the context of requests, because all keys are in one region. A write is acknowledged
//! in one of two ways. Either the engine has written it, so it survives a crash of the process, but
//! perhaps not a power failure. Or it is durable: then a [`GroupWriter`] syncs once for all writes
//! that arrived during the last sync. So no thread of the server waits for the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use engine::{Cf, Cursor, Durability, Engine, KeyRange, Snapshot, WriteBatch};
use proto::Timestamp;
use proto::kvrpcpb::Context;
use util::reply::{Abandoned, Reply};
use util::worker::{Runner, Tasks};

use crate::backend::safe_point::SafePoint;
use crate::backend::{Changes, Pending, Reader, Storage, TermEpoch};
use crate::error::{Error, RegionError, Result};
use crate::phases::RequestPhase;

/// The maximum size of the writes in one sync. Further writes are in the next one.
const GROUP_BYTES_MAX: usize = 8 << 20;

/// The maximum size of all writes that wait for a sync. Further writes are rejected as busy.
const WAITING_BYTES_MAX: usize = 128 << 20;

/// A storage on a single engine.
pub struct Standalone {
    engine: Arc<dyn Engine>,
    writer: Option<Tasks<WriteTask>>,
    /// The size of the writes that wait for a sync.
    waiting_bytes: Arc<AtomicUsize>,
    safe_point: SafePoint,
}

impl Standalone {
    /// Creates a storage that does not sync its writes.
    pub fn unsynced(engine: Arc<dyn Engine>) -> Result<Self> {
        Self::open(engine, None)
    }

    /// Creates a storage that acknowledges a write when it is durable. `writer` is the queue of a
    /// [`GroupWriter`] on the same engine. If the queue is full, a write is rejected as busy.
    pub fn synced(engine: Arc<dyn Engine>, writer: Tasks<WriteTask>) -> Result<Self> {
        Self::open(engine, Some(writer))
    }

    /// Creates an empty storage in memory.
    #[cfg(any(test, feature = "testing"))]
    pub fn in_memory() -> Self {
        Self::unsynced(Arc::new(engine::MemoryEngine::new(engine::Layout::Kv)))
            .expect("an empty engine has no corrupt safe point")
    }

    fn open(engine: Arc<dyn Engine>, writer: Option<Tasks<WriteTask>>) -> Result<Self> {
        let safe_point = SafePoint::load(Arc::clone(&engine))?;
        Ok(Standalone { engine, writer, waiting_bytes: Arc::default(), safe_point })
    }

    fn enqueue(&self, writer: &Tasks<WriteTask>, changes: Changes) -> Pending<'static, ()> {
        let bytes = changes.batch.size_bytes();
        if bytes > WAITING_BYTES_MAX {
            // The write exceeds the total limit, so a retry cannot succeed.
            let reason = format!("{bytes} bytes are too many for one write");
            return Box::pin(std::future::ready(Err(Error::invalid(reason))));
        }
        let Some(queued_bytes) = QueuedBytes::take(&self.waiting_bytes, bytes) else {
            util::mark!("too many bytes wait for the disk");
            let busy = RegionError::Busy("too many bytes wait for the disk").into();
            return Box::pin(std::future::ready(Err(busy)));
        };
        let (reply, response) = Reply::new();
        match writer.try_send(WriteTask { changes, reply, queued_bytes }) {
            Ok(()) => Box::pin(async { response.await.0 }),
            Err(rejected) => {
                let error = if rejected.is_full() {
                    RegionError::Busy("too many writes wait for the disk").into()
                } else {
                    Error::stopped("its writer has ended")
                };
                // No code waits for the reply in the rejected task, because this call returns the
                // error.
                drop(rejected);
                Box::pin(std::future::ready(Err(error)))
            }
        }
    }
}

impl Storage for Standalone {
    fn snapshot<'a>(&'a self, _context: &'a Context) -> Pending<'a, Arc<dyn Reader>> {
        RequestPhase::Read.begin();
        let snapshot = self.engine.snapshot().map_err(Error::from);
        let reader = snapshot.map(|snapshot| Arc::new(EngineReader(snapshot)) as Arc<dyn Reader>);
        Box::pin(std::future::ready(reader))
    }

    fn write<'a>(&'a self, _context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        RequestPhase::Write.begin();
        changes.assert_sound();
        if let Some(writer) = &self.writer {
            return self.enqueue(writer, changes);
        }
        let written = self.engine.write(&changes.batch, Durability::Unsynced);
        // After a failed write, the engine rejects all calls. So the error is the same as for later
        // calls.
        let written = written.map_err(|error| Error::stopped(&error));
        Box::pin(std::future::ready(written))
    }

    fn raw_cf(&self, named: Cf) -> Option<Cf> {
        Cf::TXN.contains(&named).then_some(named)
    }

    fn safe_point(&self) -> Timestamp {
        self.safe_point.get()
    }

    fn raise_safe_point(&self, safe_point: Timestamp) -> Pending<'_, Timestamp> {
        Box::pin(std::future::ready(self.safe_point.raise(safe_point)))
    }
}

/// A snapshot of the engine for commands.
struct EngineReader(Arc<dyn Snapshot>);

impl Reader for EngineReader {
    fn term_epoch(&self) -> TermEpoch {
        TermEpoch::NONE
    }

    fn check(&self, _region_key: &[u8]) -> Result<()> {
        Ok(())
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.0.get(cf, key)?)
    }

    fn get_many(&self, cf: Cf, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        Ok(self.0.get_many(cf, keys)?)
    }

    fn cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>> {
        Ok(self.0.cursor(cf, range)?)
    }
}

/// A write in the queue.
#[derive(Debug)]
pub struct WriteTask {
    changes: Changes,
    reply: Reply<Written>,
    queued_bytes: QueuedBytes,
}

/// The size of a waiting write. Dropping it releases the bytes.
#[derive(Debug)]
struct QueuedBytes {
    taken: Arc<AtomicUsize>,
    bytes: usize,
}

impl QueuedBytes {
    /// Takes the bytes, if the limit permits it.
    fn take(taken: &Arc<AtomicUsize>, bytes: usize) -> Option<QueuedBytes> {
        let before = taken.fetch_add(bytes, Ordering::SeqCst);
        // Dropping this releases the bytes if they exceed the limit.
        let queued_bytes = QueuedBytes { taken: Arc::clone(taken), bytes };
        (before + bytes <= WAITING_BYTES_MAX).then_some(queued_bytes)
    }
}

impl Drop for QueuedBytes {
    fn drop(&mut self) {
        self.taken.fetch_sub(self.bytes, Ordering::SeqCst);
    }
}

/// The outcome of a write.
#[derive(Debug)]
pub struct Written(Result<()>);

impl Abandoned for Written {
    fn abandoned() -> Self {
        Written(Err(RegionError::StaleCommand.into()))
    }
}

/// Writes all waiting changes with one sync.
pub struct GroupWriter {
    engine: Arc<dyn Engine>,
    batch: WriteBatch,
    /// The replies for the batch, with the latches and the bytes that are held until it is written.
    waiting: Vec<(Reply<Written>, Option<crate::pipeline::latches::LatchGuard>, QueuedBytes)>,
}

impl GroupWriter {
    /// Creates a writer without work.
    pub fn new(engine: Arc<dyn Engine>) -> Self {
        GroupWriter { engine, batch: WriteBatch::new(), waiting: Vec::new() }
    }
}

impl Runner for GroupWriter {
    type Task = WriteTask;

    fn run(&mut self, task: WriteTask) {
        let WriteTask { changes, reply, queued_bytes } = task;
        self.batch.append(changes.batch);
        self.waiting.push((reply, changes.latches, queued_bytes));
        if self.batch.size_bytes() > GROUP_BYTES_MAX {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if self.waiting.is_empty() {
            return;
        }
        let written = self.engine.write(&self.batch, Durability::Synced);
        self.batch.clear();
        for (reply, latches, queued_bytes) in self.waiting.drain(..) {
            drop((latches, queued_bytes));
            reply.respond(Written(written.as_ref().copied().map_err(Error::stopped)));
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::Layout;
    use util::worker::Inline;

    use super::*;

    fn put(bytes: usize) -> Changes {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, &b"key"[..], vec![0; bytes]);
        Changes::blind(batch)
    }

    /// Returns the outcome of a write, if it is known already.
    fn respond<T>(mut write: Pending<'_, T>) -> Option<Result<T>> {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        match write.as_mut().poll(&mut context) {
            std::task::Poll::Ready(response) => Some(response),
            std::task::Poll::Pending => None,
        }
    }

    #[test]
    fn writes_that_wait_are_limited_by_their_bytes() {
        let engine: Arc<dyn Engine> = Arc::new(engine::MemoryEngine::new(Layout::Kv));
        let (tasks, mut writer) = Inline::new(100, GroupWriter::new(Arc::clone(&engine)));
        let storage = Standalone::synced(engine, tasks).unwrap();
        let context = Context::default();
        let half = || put(WAITING_BYTES_MAX / 2 - 100);
        assert!(respond(storage.write(&context, half())).is_none(), "the write must be queued");
        assert!(respond(storage.write(&context, half())).is_none(), "the write must be queued");
        let rejected = respond(storage.write(&context, put(1000))).unwrap().unwrap_err();
        assert!(rejected.to_string().contains("busy"), "{rejected}");
        assert_eq!(util::mark::hits("too many bytes wait for the disk"), 1);
        writer.run_all();
        assert!(respond(storage.write(&context, half())).is_none(), "there is room again");
        let never = respond(storage.write(&context, put(WAITING_BYTES_MAX))).unwrap().unwrap_err();
        assert!(matches!(never, Error::Invalid(_)), "{never}");
    }

    #[test]
    fn failed_safe_point_write_poisons_the_engine() {
        let faults = engine::Faults::none();
        let engine = Arc::new(engine::Faulty::new(Layout::Kv, Arc::clone(&faults)));
        let storage = Standalone::unsynced(engine).unwrap();
        faults.fail_sync_after(0);
        let error = respond(storage.raise_safe_point(7.into())).unwrap().unwrap_err();
        assert!(matches!(&error, Error::Engine(error) if error.is_poisoned()), "{error}");
        assert_eq!(storage.safe_point(), Timestamp::ZERO);
    }
}
