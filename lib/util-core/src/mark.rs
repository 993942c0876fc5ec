//! Coverage marks: names for branches of production code, so that a test can check that it reaches
//! one.
//!
//! A test for a rare branch can pass without reaching this branch: the setup has changed, and
//! another branch returns the same result. Therefore the branch has a mark,
//!
//! ```
//! # fn reject() {}
//! # let log_is_behind = true;
//! if log_is_behind {
//!     util_core::mark!("vote rejected: log behind");
//!     reject();
//! }
//! ```
//!
//! and the test checks it: `assert_eq!(mark::hits("vote rejected: log behind"), 1)`. A text search
//! for the name also finds the tests of a branch.
//!
//! Outside the tests of its own crate, a mark expands to nothing. With the feature `marks` it
//! always counts, and the simulation shows which marks no seed has reached. Each thread has its own
//! counters, because tests run in parallel.

use std::cell::RefCell;
use std::collections::BTreeMap;

thread_local! {
    static HITS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// Counts that a test has reached this branch; see [the module](mod@crate::mark).
#[cfg(not(feature = "marks"))]
#[macro_export]
macro_rules! mark {
    ($name:literal) => {{
        #[cfg(test)]
        $crate::mark::hit($name);
    }};
}

/// Counts that a test has reached this branch; see [the module](mod@crate::mark).
#[cfg(feature = "marks")]
#[macro_export]
macro_rules! mark {
    ($name:literal) => {{ $crate::mark::hit($name) }};
}

/// Counts a mark. Only [`mark!`](crate::mark!) calls this.
#[doc(hidden)]
pub fn hit(name: &'static str) {
    HITS.with_borrow_mut(|hits| *hits.entry(name).or_default() += 1);
}

/// Returns how often this thread has reached the mark `name` since its start, or since [`reset`].
pub fn hits(name: &str) -> u64 {
    HITS.with_borrow(|hits| hits.get(name).copied().unwrap_or(0))
}

/// Returns the counters of this thread, and sets them to zero.
pub fn take() -> BTreeMap<&'static str, u64> {
    HITS.take()
}

/// Adds the counters of another thread.
pub fn add(others: BTreeMap<&'static str, u64>) {
    HITS.with_borrow_mut(|hits| {
        for (name, count) in others {
            *hits.entry(name).or_default() += count;
        }
    });
}

/// Sets the counters of this thread to zero, for a test with several cases.
pub fn reset() {
    HITS.with_borrow_mut(BTreeMap::clear);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn halve(number: u64) -> u64 {
        if number % 2 == 1 {
            crate::mark!("halved an odd number");
        }
        number / 2
    }

    #[test]
    fn a_mark_counts_per_name_and_thread_until_reset() {
        reset();
        halve(4);
        assert_eq!(hits("halved an odd number"), 0);
        halve(5);
        halve(7);
        assert_eq!(hits("halved an odd number"), 2);
        assert_eq!(hits("another name"), 0);
        let counted = take();
        assert_eq!(hits("halved an odd number"), 0);
        add(counted.clone());
        add(counted);
        assert_eq!(hits("halved an odd number"), 4);
        reset();
        assert_eq!(hits("halved an odd number"), 0);
    }
}
