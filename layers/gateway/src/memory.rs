//! The memory of a request, on both ports.
//!
//! All of it counts against `limits.bytes`, and against the share of the request's identity. It is charged in two places:
//!
//! ```text
//!   application ──► body ──► handler ──► client ──► stores
//!               ◄── response ◄──┘          └─ everything that is read or written: RequestMemory
//!                     └─ Buffer, or the limiter's gRPC layer
//! ```

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use server_common::limiter::Permit;
use tinykv_client::{Budget, MemoryQuota};
use util::memory::ParentLimit;

/// A body or a response of up to this size is not charged, so that no lack of memory hides the outcome of a write. The
/// limit on the number of requests bounds their sum.
pub(crate) const SMALL_BYTES: usize = 512;

/// The budget of a request that ends soon.
///
/// The request keeps the most memory that it has used until it ends. So a transaction that has to repeat its reads, after a
/// conflict or after its commit, does not find that other requests have taken the memory in between.
pub(crate) struct RequestMemory(Arc<Account>);

struct Account {
    permit: Permit,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    bytes: usize,
    /// Whether the request has ended. Its response, or a commit in the background, may still hold data.
    has_ended: bool,
}

impl RequestMemory {
    /// Returns the memory of a request, and the budget for its client. `permit` must hold nothing else.
    pub(crate) fn new(permit: Permit) -> (Self, Budget) {
        let account = Arc::new(Account { permit, usage: Mutex::default() });
        let parent = Box::new(SharedAccount(Arc::clone(&account)));
        (RequestMemory(account), Budget::new(MemoryQuota::new(usize::MAX, Some(parent))))
    }

    /// Ends the request, and lets the permit of its RPC keep the memory until the response is encoded.
    pub(crate) fn hand_over(self, rpc: &Permit) {
        let _usage = self.0.usage.lock();
        rpc.take_over(&self.0.permit);
    }
}

impl Drop for RequestMemory {
    fn drop(&mut self) {
        let mut usage = self.0.usage.lock();
        usage.has_ended = true;
        self.0.release_unused(&usage);
    }
}

impl Account {
    fn release_unused(&self, usage: &Usage) {
        let unused = self.permit.bytes().saturating_sub(usage.bytes);
        if unused > 0 {
            self.permit.release(unused);
        }
    }
}

struct SharedAccount(Arc<Account>);

impl ParentLimit for SharedAccount {
    fn acquire(&self, bytes: usize) -> bool {
        let Account { permit, usage } = &*self.0;
        let mut usage = usage.lock();
        let missing = (usage.bytes + bytes).saturating_sub(permit.bytes());
        if !permit.acquire_bytes(missing) {
            return false;
        }
        usage.bytes += bytes;
        true
    }

    fn release(&self, bytes: usize) {
        let mut usage = self.0.usage.lock();
        usage.bytes -= bytes;
        if usage.has_ended {
            self.0.release_unused(&usage);
        }
    }
}

/// Returns the budget of an open transaction, or of a wait for a lock. These may last for minutes, so they release each piece
/// of data as soon as they drop it.
pub(crate) fn lasting_budget(permit: &Permit) -> Budget {
    Budget::new(MemoryQuota::new(usize::MAX, Some(Box::new(permit.for_memory()))))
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
    fn a_request_keeps_its_peak_until_it_ends() {
        let limiter = Limiter::new(1, 100);
        let rpc = limiter.admit_rpc(None).unwrap();
        let (memory, budget) = RequestMemory::new(rpc.for_memory());
        drop(budget.charge(80).unwrap());
        assert!(!rpc.acquire_bytes(21), "others cannot take what the request may need again");
        let kept = budget.charge(30).unwrap();
        assert!(budget.charge(71).is_err());
        assert_eq!(limiter.bytes(), 80);

        drop(memory);
        assert_eq!(limiter.bytes(), 30);
        drop(kept);
        assert_eq!(limiter.bytes(), 0);
    }

    #[test]
    fn memory_that_is_handed_over_is_released_once() {
        let limiter = Limiter::new(1, 100);
        let rpc = limiter.admit_rpc(None).unwrap();
        let (memory, budget) = RequestMemory::new(rpc.for_memory());
        let response = budget.charge(80).unwrap();
        memory.hand_over(&rpc);
        drop(response);
        assert_eq!((rpc.bytes(), limiter.bytes()), (80, 80));
        drop(rpc);
        assert_eq!(limiter.bytes(), 0);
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
