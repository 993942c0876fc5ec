//! An allocator that counts the allocations of each thread, and uses the allocator of the system.

#![expect(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// Each thread has its own counter, so that other threads do not affect the count.
    static COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Returns the number of allocations of this thread so far.
pub(crate) fn count() -> u64 {
    COUNT.get()
}

fn one_more() {
    // The counter of a thread that is ending no longer exists, and is not needed.
    let _ = COUNT.try_with(|count| count.set(count.get() + 1));
}

/// The allocator; see the [module](self).
pub(crate) struct Counting;

// SAFETY: every call is forwarded unchanged, so the guarantees of the system's allocator apply.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        one_more();
        // SAFETY: the caller has the same obligations.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        // SAFETY: the caller has the same obligations.
        unsafe { System.dealloc(place, layout) }
    }

    unsafe fn realloc(&self, place: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        one_more();
        // SAFETY: the caller has the same obligations.
        unsafe { System.realloc(place, layout, size) }
    }
}
