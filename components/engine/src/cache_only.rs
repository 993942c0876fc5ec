//! Reads for a thread that must not wait for the disk.
//!
//! The mode is thread-local, so the code between the caller and the engine need not know of it.

use std::cell::Cell;

thread_local! {
    /// Within [`cache_only`]: whether a read has missed the cache.
    pub(crate) static HAS_MISSED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Runs `work`, in which snapshots and their new cursors fail instead of reading a file. Returns `None` if that has
/// happened. The caller then retries the work on a thread that may block.
pub fn cache_only<T>(work: impl FnOnce() -> T) -> Option<T> {
    let _outer = OuterMode(HAS_MISSED.replace(Some(false)));
    let result = work();
    (HAS_MISSED.get() == Some(false)).then_some(result)
}

/// Restores the previous mode when dropped, also after a panic.
struct OuterMode(Option<bool>);

impl Drop for OuterMode {
    fn drop(&mut self) {
        HAS_MISSED.set(self.0);
    }
}
