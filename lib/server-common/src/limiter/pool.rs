//! A limited resource that all connections share, such as the memory for requests.
//!
//! A connection may take at most twice as much as it leaves to the others:
//!
//! ```text
//!   one greedy connection     ██████████████████████░░░░░░░░░░░    2/3, and 1/3 is free
//!   three of them             █████████▌█████████▌█████████▌░░░░   2/7 each, and 1/7 is free
//! ```
//!
//! So a new connection always gets a share, however many greedy ones there are. This needs no list of the
//! connections, only two counters: that of the pool and that of the connection. In addition, each connection is
//! guaranteed a small part, even if thousands of others have left almost nothing.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The memory that `has_room` expects a response to need, as a fraction `1 / ROOM` of the limit.
const ROOM: usize = 1024;

/// A resource with a limit.
#[derive(Debug)]
pub(super) struct Pool {
    taken: AtomicUsize,
    /// How often a request was rejected because of this limit.
    rejected: AtomicU64,
    max: usize,
    /// The minimum that each connection can take. `None` in a pool that is too small to be divided: there, the
    /// first connection may take everything.
    guaranteed: Option<usize>,
}

impl Pool {
    pub(super) fn new(max: usize, guaranteed: Option<usize>) -> Self {
        Pool { taken: AtomicUsize::new(0), rejected: AtomicU64::new(0), max, guaranteed }
    }

    pub(super) fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    pub(super) fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    pub(super) fn max(&self) -> usize {
        self.max
    }

    /// Returns how much a connection can take while no other one has anything.
    pub(super) fn share_max(&self) -> usize {
        if self.guaranteed.is_some() { self.max / 3 * 2 } else { self.max }
    }

    /// Counts a rejection that this pool did not decide itself.
    pub(super) fn count_rejection(&self) {
        self.rejected.fetch_add(1, Ordering::Relaxed);
    }

    /// Takes an amount for a connection, if the limit and the quota of the connection allow it. `own` is the
    /// connection's current usage. `reserve` is added to the limit.
    pub(super) fn take(&self, more: usize, own: Option<&AtomicUsize>, reserve: usize) -> bool {
        let sum = self.taken.fetch_add(more, Ordering::Relaxed).checked_add(more);
        let free = sum.and_then(|sum| self.max.saturating_add(reserve).checked_sub(sum));
        let own_sum = own.map(|own| own.fetch_add(more, Ordering::Relaxed).saturating_add(more));
        let fits = match (own_sum, self.guaranteed) {
            (Some(own), Some(guaranteed)) => {
                own <= guaranteed || free.is_some_and(|free| own / 2 <= free)
            }
            (Some(_), None) | (None, _) => free.is_some(),
        };
        if !fits {
            self.release(more, own);
            self.count_rejection();
        }
        fits
    }

    /// Returns whether a connection can probably take more. This is cheaper than failing after the work is done.
    pub(super) fn has_room(&self, own: Option<&AtomicUsize>) -> bool {
        let free = self.max.saturating_sub(self.taken());
        let room = self.max / ROOM;
        match (own, self.guaranteed) {
            (Some(own), Some(guaranteed)) => {
                let own = own.load(Ordering::Relaxed);
                own <= guaranteed || own / 2 + room <= free
            }
            (Some(_), None) | (None, _) => free >= room,
        }
    }

    /// Takes an amount regardless of the limit.
    pub(super) fn force(&self, more: usize, own: Option<&AtomicUsize>) {
        self.taken.fetch_add(more, Ordering::Relaxed);
        if let Some(own) = own {
            own.fetch_add(more, Ordering::Relaxed);
        }
    }

    pub(super) fn release(&self, amount: usize, own: Option<&AtomicUsize>) {
        self.taken.fetch_sub(amount, Ordering::Relaxed);
        if let Some(own) = own {
            own.fetch_sub(amount, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes as much as possible, one by one.
    fn fill(pool: &Pool, own: &AtomicUsize) -> usize {
        while pool.take(1, Some(own), 0) {}
        own.load(Ordering::Relaxed)
    }

    #[test]
    fn greedy_connections_leave_something_to_the_others() {
        let pool = Pool::new(9000, Some(4));
        let shares: [AtomicUsize; 10] = Default::default();
        let taken = shares.each_ref().map(|own| fill(&pool, own));
        assert_eq!(taken[0], pool.share_max());
        assert!(taken.is_sorted_by(|left, right| left >= right) && taken[9] >= 4, "{taken:?}");
        assert!(!pool.has_room(Some(&shares[0])) && pool.has_room(Some(&AtomicUsize::new(4))));
        assert!(pool.rejected() == 10 && !pool.take(usize::MAX, Some(&shares[0]), 0));
        let late = AtomicUsize::new(0);
        assert_eq!(fill(&pool, &late), 4, "the guaranteed part");
        for (own, taken) in shares.iter().zip(taken) {
            pool.release(taken, Some(own));
        }
        assert_eq!(pool.taken(), 4);
    }

    #[test]
    fn a_small_pool_is_not_divided() {
        let pool = Pool::new(3, None);
        let own = AtomicUsize::new(0);
        assert_eq!(fill(&pool, &own), 3);
        assert!(pool.take(1, None, 1) && !pool.take(1, None, 1), "one more is in reserve");
    }
}
