//! The memory of a request, on both ports.
//!
//! All of it counts against `limits.bytes`, and against the share of the request's identity. It is charged in two places:
//!
//! ```text
//!   application ──► body ──► handler ──► client ──► stores
//!               ◄── response ◄──┘          └─ everything that is read or written: its budget
//!                     └─ Buffer, or the limiter's gRPC layer
//! ```
//!
//! A budget also keeps the permit of its request. A commit goes on in the background if its application disconnects, and without
//! that permit, one impatient application could start any number of them.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use server_common::limiter::Permit;
use tinykv_client::{Budget, MemoryQuota};
use util::memory::ParentLimit;

/// A body or a response of up to this size is not charged, so that no lack of memory hides the outcome of a write. The
/// limit on the number of requests bounds their sum.
pub(crate) const SMALL_BYTES: usize = 512;

/// Returns the budget of a request that ends soon.
///
/// The request keeps the most memory that it has used until it ends. So a transaction that has to repeat its reads, after a
/// conflict or after its commit, does not find that other requests have taken the memory in between.
pub(crate) fn request_budget(permit: Arc<Permit>) -> Budget {
    budget(KeepsPeak { permit, usage: Mutex::default() })
}

/// Returns the budget of an open transaction, or of a wait for a lock. These may last for minutes, so they release each piece
/// of data as soon as they drop it.
pub(crate) fn lasting_budget(stream: Arc<Permit>) -> Budget {
    budget(Lasting { memory: stream.for_memory(), _stream: stream })
}

fn budget(limit: impl ParentLimit + 'static) -> Budget {
    Budget::new(MemoryQuota::new(usize::MAX, Some(Box::new(limit))))
}

struct KeepsPeak {
    permit: Arc<Permit>,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    bytes: usize,
    peak: usize,
}

impl ParentLimit for KeepsPeak {
    fn acquire(&self, bytes: usize) -> bool {
        let mut usage = self.usage.lock();
        let wanted = usage.bytes + bytes;
        if !self.permit.acquire_bytes(wanted.saturating_sub(usage.peak)) {
            return false;
        }
        *usage = Usage { bytes: wanted, peak: usage.peak.max(wanted) };
        true
    }

    fn release(&self, bytes: usize) {
        self.usage.lock().bytes -= bytes;
    }
}

struct Lasting {
    memory: Permit,
    _stream: Arc<Permit>,
}

impl ParentLimit for Lasting {
    fn acquire(&self, bytes: usize) -> bool {
        self.memory.acquire_bytes(bytes)
    }

    fn release(&self, bytes: usize) {
        self.memory.release(bytes);
    }
}

/// A body or a response that is charged to a permit before it grows. JSON may be six times as large as its data.
pub(crate) struct Buffer<'a> {
    bytes: Vec<u8>,
    permit: &'a Permit,
}

impl<'a> Buffer<'a> {
    pub(crate) fn new(permit: &'a Permit) -> Self {
        Buffer { bytes: Vec::with_capacity(SMALL_BYTES), permit }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the content. The permit stays charged for it.
    pub(crate) fn into_bytes(mut self) -> bytes::Bytes {
        self.bytes.shrink_to_fit();
        self.bytes.into()
    }
}

impl io::Write for Buffer<'_> {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        let capacity = self.bytes.capacity();
        let needed = self.bytes.len() + more.len();
        if needed > capacity {
            // Doubling would charge up to twice the size of a large value.
            let wanted = needed.max(capacity + capacity / 4);
            if !self.permit.acquire_bytes(wanted - capacity) {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
            self.bytes.reserve_exact(wanted - self.bytes.len());
        }
        self.bytes.extend_from_slice(more);
        Ok(more.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use server_common::limiter::Limiter;

    use super::*;

    #[test]
    fn a_request_keeps_its_peak_and_its_slot_until_its_work_has_ended() {
        let limiter = Limiter::new(1, 100);
        let permit = limiter.admit_rpc(None).filter(Permit::acquire_slot).unwrap();
        let budget = request_budget(Arc::new(permit));
        drop(budget.charge(80).unwrap());
        assert!(!limiter.memory_permit(None).acquire_bytes(21), "the request may need it again");
        let kept = budget.charge(30).unwrap();
        assert!(budget.charge(71).is_err());

        drop(budget);
        assert_eq!((limiter.bytes(), limiter.requests()), (80, 1));
        drop(kept);
        assert_eq!((limiter.bytes(), limiter.requests()), (0, 0));
    }

    #[test]
    fn a_buffer_is_charged_before_it_grows() {
        let limiter = Limiter::new(1, 1000);
        let permit = limiter.admit_rpc(None).unwrap();
        let mut buffer = Buffer::new(&permit);
        buffer.write_all(&[0; SMALL_BYTES]).unwrap();
        assert_eq!(limiter.bytes(), 0);
        buffer.write_all(&[0; 1000]).unwrap();
        assert!(buffer.write_all(&[0]).is_err());
        assert_eq!((buffer.len(), limiter.bytes()), (SMALL_BYTES + 1000, 1000));
    }
}
