//! A pass over the locks of all regions. GC, range deletes and `tinykv-ctl locks` each decide what happens to a lock.
//!
//! A sweep has no side effects: its driver executes each [`Step`], and reports the result. It iterates by user key, so
//! splits and merges do not matter.

use std::collections::VecDeque;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::LockInfo;

/// The next step of a sweep.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// List a page of the locks up to [`Sweep::max_version`] from this key on, and call [`Sweep::scanned`].
    Scan(Bytes),
    /// Decide about this lock, and call [`Sweep::resolved`], [`Sweep::stay_below`] or [`Sweep::pass`].
    Visit(LockInfo),
    /// All locks up to [`Sweep::max_version`] were resolved or passed.
    Finished,
}

/// The progress of a sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of scanned pages. Most regions have one page.
    pub scans: u64,
    /// The number of resolved locks.
    pub locks: u64,
    /// The start timestamp of the oldest transaction that is alive.
    pub living: Option<Timestamp>,
}

/// See the [module](self).
#[derive(Clone, Debug)]
pub struct Sweep {
    max_version: Timestamp,
    /// The start of the current page.
    page: Option<Bytes>,
    /// The start of the next scan, or `None` after the last one.
    next: Option<Bytes>,
    /// The locks of the page that are still to be visited.
    locks: VecDeque<LockInfo>,
    progress: Progress,
}

impl Sweep {
    /// Begins a sweep over the locks of the transactions that started at or before `max_version`.
    pub fn new(max_version: Timestamp) -> Self {
        Sweep {
            max_version,
            page: None,
            next: Some(Bytes::new()),
            locks: VecDeque::new(),
            progress: Progress::default(),
        }
    }

    /// Returns the next step.
    pub fn step(&self) -> Step {
        match (self.locks.front(), &self.next) {
            _ if self.max_version.is_zero() => Step::Finished,
            (Some(lock), _) => Step::Visit(lock.clone()),
            (None, Some(start)) => Step::Scan(start.clone()),
            (None, None) => Step::Finished,
        }
    }

    /// Receives a page of locks. `next` is the start of the next page, and empty after the last region.
    pub fn scanned(&mut self, locks: Vec<LockInfo>, next: Bytes) {
        self.progress.scans += u64::from(self.next != self.page);
        self.page = self.next.take();
        self.next = Some(next).filter(|next| !next.is_empty());
        self.locks = locks.into();
    }

    /// Goes on to the next lock, whatever has become of this one.
    pub fn pass(&mut self) {
        self.locks.pop_front();
    }

    /// Records that this lock is resolved, and probably the others of its transaction in the page.
    pub fn resolved(&mut self, lock: &LockInfo) {
        let before = self.locks.len();
        self.locks.retain(|other| other.lock_version != lock.lock_version);
        self.progress.locks += (before - self.locks.len()) as u64;
        // The region may have split since the scan. So only another scan shows that the others are gone.
        self.next.clone_from(&self.page);
    }

    /// Leaves out the live transaction of this lock, and all that started later.
    pub fn stay_below(&mut self, lock: &LockInfo) {
        let start_ts = Timestamp::new(lock.lock_version);
        self.progress.living = Some(start_ts);
        self.max_version = self.max_version.min(start_ts.prev());
        self.locks.retain(|other| other.lock_version < lock.lock_version);
    }

    /// Records that a step has failed. After a visit the page is scanned again, because the lock may be gone by then.
    pub fn failed(&mut self) {
        if !self.locks.is_empty() {
            self.locks.clear();
            self.next.clone_from(&self.page);
        }
    }

    /// Returns the latest start timestamp that the sweep covers.
    pub fn max_version(&self) -> Timestamp {
        self.max_version
    }

    /// Returns the progress.
    pub fn progress(&self) -> Progress {
        self.progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(key: &'static str, lock_version: u64) -> LockInfo {
        LockInfo { key: key.into(), lock_version, ..LockInfo::default() }
    }

    #[test]
    fn a_page_is_scanned_again_after_a_lock_was_resolved() {
        let mut sweep = Sweep::new(Timestamp::new(50));
        assert_eq!(sweep.step(), Step::Scan("".into()));
        sweep.scanned(vec![lock("a", 9)], "m".into());
        sweep.pass();
        sweep.failed();
        assert_eq!(sweep.step(), Step::Scan("m".into()), "a failed scan is repeated");
        sweep.scanned(vec![lock("m", 10)], Bytes::new());
        sweep.failed();
        assert_eq!(sweep.step(), Step::Scan("m".into()), "a failed visit repeats its page");
        sweep.scanned(vec![lock("n", 11), lock("o", 12), lock("x", 11)], Bytes::new());
        for visited in [lock("n", 11), lock("o", 12)] {
            assert_eq!(sweep.step(), Step::Visit(visited.clone()));
            sweep.resolved(&visited);
        }
        assert_eq!(sweep.step(), Step::Scan("m".into()));
        sweep.scanned(vec![], Bytes::new());
        assert_eq!(sweep.step(), Step::Finished);
        assert_eq!(sweep.progress(), Progress { scans: 2, locks: 3, living: None });
    }

    #[test]
    fn a_sweep_stays_below_a_live_lock() {
        let mut sweep = Sweep::new(Timestamp::new(50));
        sweep.scanned(vec![lock("a", 40), lock("b", 45), lock("c", 0)], "m".into());
        sweep.stay_below(&lock("a", 40));
        assert_eq!(sweep.max_version(), Timestamp::new(39));
        assert_eq!(sweep.step(), Step::Visit(lock("c", 0)));
        sweep.stay_below(&lock("c", 0));
        assert_eq!((sweep.step(), sweep.max_version()), (Step::Finished, Timestamp::ZERO));
    }
}
