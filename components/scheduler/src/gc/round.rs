//! One round: resolves the old locks of all regions, and finds the next safe point.
//!
//! The commit record of a primary key determines the outcome of the other locks of its transaction. A store may delete
//! this record once the safe point has reached it. A lock that is still there would then be rolled back, although its
//! transaction is committed.
//!
//! ```text
//!   target 50     a: lock 10, committed at 12    commit the lock
//!                 m: lock 20, expired            roll it back
//!                 x: lock 40, alive              the safe point becomes 39
//! ```
//!
//! One pass is enough, although clients write locks meanwhile. A transaction takes its commit timestamp after its last
//! prewrite, and the target is older than the round. So a transaction whose lock the pass misses commits after the
//! target, and its record stays until a later round has seen the lock. An async commit takes its timestamps before it
//! writes its locks, but a scan waits for such writes.

use bytes::Bytes;
use proto::kvrpcpb::LockInfo;

/// The next step of a round. All keys are user keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// List locks in one region, and call [`Round::scanned`].
    ScanLocks {
        /// The first key.
        start: Bytes,
        /// The maximum start timestamp of the locks.
        max_version: u64,
    },
    /// Check the status of a transaction, and call [`Round::checked`].
    CheckStatus {
        /// The primary key.
        primary: Bytes,
        /// The start timestamp.
        lock_ts: u64,
        /// The timestamp that decides whether the lock has expired.
        current_ts: u64,
    },
    /// Resolve the locks of a transaction in one region, and call [`Round::resolved`].
    ResolveLock {
        /// A key of the region.
        key: Bytes,
        /// The start timestamp.
        lock_ts: u64,
        /// The commit timestamp, or zero for a rollback.
        commit_ts: u64,
    },
    /// The round is over. Raise the safe point to this timestamp, as far as the service safe points allow.
    Publish(u64),
}

/// The progress of a round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of pages that are free of old locks. Most regions have one page.
    pub scans: u64,
    /// The number of resolved locks.
    pub locks: u64,
    /// The start timestamp of the oldest transaction that is alive.
    pub living: Option<u64>,
}

/// A round. It iterates by key, so splits and merges do not matter.
#[derive(Clone, Debug)]
pub struct Round {
    target: u64,
    now: u64,
    /// The start of the page, or `None` after the last one.
    start: Option<Bytes>,
    /// The unresolved locks of the page.
    locks: Vec<LockInfo>,
    /// The outcome for the last of these locks.
    commit_ts: Option<u64>,
    progress: Progress,
}

impl Round {
    /// Starts a round. `now` is a timestamp that has already been issued.
    pub fn new(target: u64, now: u64) -> Self {
        Round {
            target: target.min(now),
            now,
            start: Some(Bytes::new()),
            locks: Vec::new(),
            commit_ts: None,
            progress: Progress::default(),
        }
    }

    /// Returns the next step.
    pub fn step(&self) -> Step {
        let Some(start) = self.start.clone().filter(|_| self.target > 0) else {
            return Step::Publish(self.target);
        };
        let Some(lock) = self.locks.last().cloned() else {
            return Step::ScanLocks { start, max_version: self.target };
        };
        let lock_ts = lock.lock_version;
        match self.commit_ts {
            None => Step::CheckStatus { primary: lock.primary_lock, lock_ts, current_ts: self.now },
            Some(commit_ts) => Step::ResolveLock { key: lock.key, lock_ts, commit_ts },
        }
    }

    /// Receives a page of locks. `next` is the start of the next page, and empty after the last region.
    pub fn scanned(&mut self, locks: Vec<LockInfo>, next: Bytes) {
        // A page with locks is scanned again, because its region may split before they are resolved.
        if locks.is_empty() {
            self.start = Some(next).filter(|next| !next.is_empty());
            self.progress.scans += 1;
        }
        self.locks = locks;
    }

    /// Receives the status of a transaction, which is alive if it has a time to live.
    pub fn checked(&mut self, lock_ttl: u64, commit_ts: u64) {
        if lock_ttl == 0 {
            self.commit_ts = Some(commit_ts);
        } else if let Some(living) = self.locks.pop() {
            self.progress.living = Some(living.lock_version);
            self.target = self.target.min(living.lock_version.saturating_sub(1));
            self.locks.retain(|lock| lock.lock_version <= self.target);
        }
    }

    /// Records that the locks of the transaction are resolved.
    pub fn resolved(&mut self) {
        let before = self.locks.len();
        let ended = self.locks.last().map(|lock| lock.lock_version);
        self.locks.retain(|lock| Some(lock.lock_version) != ended);
        self.progress.locks += (before - self.locks.len()) as u64;
        self.commit_ts = None;
    }

    /// Records that a step has failed. The round continues at the start of the page.
    pub fn failed(&mut self) {
        self.locks = Vec::new();
        self.commit_ts = None;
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
        LockInfo {
            key: key.into(),
            primary_lock: "p".into(),
            lock_version,
            lock_ttl: 1,
            ..LockInfo::default()
        }
    }

    fn scan(start: &'static str, max_version: u64) -> Step {
        Step::ScanLocks { start: start.into(), max_version }
    }

    #[test]
    fn a_round_leaves_a_page_only_when_it_has_no_old_locks() {
        let mut round = Round::new(99, 50);
        assert_eq!(round.step(), scan("", 50), "the target is not in the future");
        round.scanned(vec![], "m".into());
        round.scanned(vec![lock("m", 10)], Bytes::new());
        round.checked(0, 0);
        round.failed();
        assert_eq!(round.step(), scan("m", 50), "a retry must resume at the same page");
        round.scanned(vec![lock("n", 11), lock("x", 11)], Bytes::new());
        let check = Step::CheckStatus { primary: "p".into(), lock_ts: 11, current_ts: 50 };
        assert_eq!(round.step(), check);
        round.checked(0, 12);
        assert_eq!(round.step(), Step::ResolveLock { key: "x".into(), lock_ts: 11, commit_ts: 12 });
        round.resolved();
        assert_eq!(round.step(), scan("m", 50));
        round.scanned(vec![], Bytes::new());
        assert_eq!(round.step(), Step::Publish(50));
        assert_eq!(round.progress(), Progress { scans: 2, locks: 2, living: None });
    }

    #[test]
    fn round_stays_below_a_live_lock() {
        let mut round = Round::new(50, 60);
        round.scanned(vec![lock("a", 45), lock("b", 40)], Bytes::new());
        round.checked(3000, 0);
        assert_eq!(round.step(), scan("", 39));
        round.scanned(vec![lock("c", 0)], Bytes::new());
        round.checked(3000, 0);
        assert_eq!(round.step(), Step::Publish(0));
    }
}
