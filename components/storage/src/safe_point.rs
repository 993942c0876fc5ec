//! The safe point of a store. It is on disk, and never decreases.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use engine::{Cf, Durability, Engine, WriteBatch};

use crate::error::{Error, Result};

/// The key of the safe point in the column family `local`, which clients cannot name. All local
/// keys start with this byte.
const KEY: &[u8] = b"\x01gc-safe-point";

/// How far a safe point may be ahead of the clock of this machine, which may be wrong.
const AHEAD_MAX: Duration = Duration::from_hours(24);

/// The number of low bits in a timestamp that are a counter. The other bits are milliseconds since
/// 1970.
const LOGICAL_BITS: u32 = 18;

/// Fails if a safe point is far ahead of `wall`, the wall-clock time of this machine. A safe point
/// never decreases, so a wrong one would prevent all writes forever.
pub fn check_safe_point(safe_point: u64, wall: Duration) -> Result<()> {
    let physical = Duration::from_millis(safe_point >> LOGICAL_BITS);
    if physical <= wall + AHEAD_MAX {
        return Ok(());
    }
    let text = "lies more than a day ahead of the clock of this machine";
    Err(Error::invalid(format!("the safe point {safe_point} {text}")))
}

/// The safe point of a store.
pub(crate) struct SafePoint {
    engine: Arc<dyn Engine>,
    now: AtomicU64,
    /// Held while the safe point is raised, so that a lower one does not overwrite a higher one.
    raising: Mutex<()>,
}

impl SafePoint {
    /// Reads the safe point from disk. It is zero if there is none.
    pub(crate) fn load(engine: Arc<dyn Engine>) -> Result<Self> {
        let now = match engine.get(Cf::Local, KEY)? {
            None => 0,
            Some(record) => match <[u8; 8]>::try_from(record.as_ref()) {
                Ok(bytes) => u64::from_be_bytes(bytes),
                Err(_) => return Err(Error::corrupt("safe point", "it does not have eight bytes")),
            },
        };
        Ok(SafePoint { engine, now: AtomicU64::new(now), raising: Mutex::new(()) })
    }

    pub(crate) fn get(&self) -> u64 {
        self.now.load(Ordering::SeqCst)
    }

    /// Raises the safe point, if the new one is higher, and returns the current one.
    pub(crate) fn raise(&self, safe_point: u64) -> Result<u64> {
        let raising = self.raising.lock().expect("no thread panics while it raises the safe point");
        if safe_point > self.get() {
            let mut batch = WriteBatch::new();
            batch.put(Cf::Local, KEY, safe_point.to_be_bytes().to_vec());
            let written = self.engine.write(&batch, Durability::Synced);
            // After a failed write, the engine refuses all calls. So the error is the same as for
            // later calls.
            written.map_err(|error| Error::stopped(&error.to_string()))?;
            self.now.store(safe_point, Ordering::SeqCst);
        }
        drop(raising);
        Ok(self.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_safe_point_may_not_lie_days_ahead() {
        let wall = Duration::from_secs(1_000_000_000);
        let at = |time: Duration| u64::try_from(time.as_millis()).unwrap() << LOGICAL_BITS;
        for fine in [0, 7, at(wall), at(wall + AHEAD_MAX)] {
            assert!(check_safe_point(fine, wall).is_ok(), "{fine}");
        }
        for future in [at(wall + AHEAD_MAX + Duration::from_millis(1)), u64::MAX] {
            let refused = check_safe_point(future, wall);
            assert!(matches!(refused, Err(Error::Invalid(_))), "{future}");
        }
    }
}
