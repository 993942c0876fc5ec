//! The safe point of a standalone storage. It is on disk, and never decreases.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine::{Cf, Durability, Engine, WriteBatch};
use parking_lot::Mutex;
use proto::Timestamp;

use crate::error::{Error, Result};

/// The safe point of a standalone storage.
pub(crate) struct SafePoint {
    engine: Arc<dyn Engine>,
    now: AtomicU64,
    /// Held while the safe point is raised, so that a lower one does not overwrite a higher one.
    raising: Mutex<()>,
}

impl SafePoint {
    /// Reads the safe point from disk. It is zero if there is none.
    pub(crate) fn load(engine: Arc<dyn Engine>) -> Result<Self> {
        let now = match engine.get(Cf::Local, raftstore::keys::SAFE_POINT)? {
            None => 0,
            Some(record) => match <[u8; 8]>::try_from(record.as_ref()) {
                Ok(bytes) => u64::from_be_bytes(bytes),
                Err(_) => return Err(Error::corrupt("safe point", "it does not have eight bytes")),
            },
        };
        Ok(SafePoint { engine, now: AtomicU64::new(now), raising: Mutex::new(()) })
    }

    pub(crate) fn get(&self) -> Timestamp {
        self.now.load(Ordering::SeqCst).into()
    }

    /// Raises the safe point, if the new one is higher, and returns the current one.
    pub(crate) fn raise(&self, safe_point: Timestamp) -> Result<Timestamp> {
        let raising = self.raising.lock();
        if safe_point > self.get() {
            let mut batch = WriteBatch::new();
            raftstore::safe_point::put(&mut batch, safe_point);
            let written = self.engine.write(&batch, Durability::Synced);
            // After a failed write, the engine rejects all calls. So the error is the same as for
            // later calls.
            written.map_err(|error| Error::stopped(&error))?;
            self.now.store(safe_point.get(), Ordering::SeqCst);
        }
        drop(raising);
        Ok(self.get())
    }
}
