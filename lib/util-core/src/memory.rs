//! A limit for memory that several owners share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The larger limit of which a [`MemoryQuota`] is a part.
pub trait ParentLimit: Send + Sync {
    /// Acquires bytes, if the limit allows it.
    fn acquire(&self, bytes: usize) -> bool;
    /// Releases acquired bytes.
    fn release(&self, bytes: usize);
}

/// A limit and its usage.
pub struct MemoryQuota {
    max: usize,
    used: AtomicUsize,
    parent: Option<Box<dyn ParentLimit>>,
}

impl MemoryQuota {
    /// Returns a quota of `max` bytes, which also count against `parent`.
    pub fn new(max: usize, parent: Option<Box<dyn ParentLimit>>) -> Arc<Self> {
        Arc::new(MemoryQuota { max, used: AtomicUsize::new(0), parent })
    }

    /// Returns the limit.
    pub fn capacity(&self) -> usize {
        self.max
    }

    /// Returns the sum of all charges.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Returns an empty charge.
    pub fn charge(self: &Arc<Self>) -> Charge {
        Charge { quota: Arc::clone(self), bytes: 0 }
    }
}

/// Data together with what accounts for it, such as a [`Charge`]. As the owner of a shared buffer, it keeps the charge until
/// the last reference to the data is dropped.
pub struct Charged<D, C> {
    data: D,
    _charge: C,
}

impl<D, C> Charged<D, C> {
    /// Ties a charge to its data.
    pub fn new(data: D, charge: C) -> Self {
        Charged { data, _charge: charge }
    }
}

impl<D: AsRef<[u8]>, C> AsRef<[u8]> for Charged<D, C> {
    fn as_ref(&self) -> &[u8] {
        self.data.as_ref()
    }
}

/// Bytes of a quota. Dropping it releases them.
pub struct Charge {
    quota: Arc<MemoryQuota>,
    bytes: usize,
}

impl Charge {
    /// Grows to at least this size, if the limits allow it.
    #[must_use]
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes {
            return true;
        }
        let MemoryQuota { max, used, parent } = &*self.quota;
        let more = bytes - self.bytes;
        let add = |used: usize| used.checked_add(more).filter(|sum| sum <= max);
        if used.try_update(Relaxed, Relaxed, add).is_err() {
            return false;
        }
        if parent.as_ref().is_some_and(|parent| !parent.acquire(more)) {
            used.fetch_sub(more, Relaxed);
            return false;
        }
        self.bytes = bytes;
        true
    }

    /// Releases what exceeds this size.
    pub fn shrink_to(&mut self, bytes: usize) {
        drop(self.split_off(self.bytes.saturating_sub(bytes)));
    }

    /// Moves some of the bytes into a charge of their own.
    #[must_use]
    pub fn split_off(&mut self, bytes: usize) -> Charge {
        self.bytes -= bytes;
        Charge { quota: Arc::clone(&self.quota), bytes }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.quota.used.fetch_sub(self.bytes, Relaxed);
        if let Some(parent) = &self.quota.parent {
            parent.release(self.bytes);
        }
    }
}
