//! Returns the old locks of a region, for clients that resolve them.

use bytes::Bytes;
use engine::KeyRange;
use proto::Timestamp;

use super::resolve_lock::find_locks;
use super::{Keys, Query, ReadPhase, View};
use crate::error::{Locked, Result};
use crate::limits::{Limits, ResponseSize};
use crate::pipeline::YieldNow;

/// Searches for the locks of transactions that started at or before a timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanLocks {
    /// The first user key. Empty means the start of the region.
    pub start: Bytes,
    /// The user key before which the search ends. Empty means the end of the region.
    pub end: Bytes,
    /// The maximum start timestamp.
    pub max_ts: Timestamp,
    /// The maximum number of locks. Zero means all.
    pub limit: usize,
}

/// A page of locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocksFound {
    /// The locks, in the order of their keys.
    pub locks: Vec<Locked>,
    /// The key at which the next request continues, or `None` at the end of the region.
    pub next: Option<Bytes>,
}

impl Query for ScanLocks {
    fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_start(&self.start)?;
        limits.check_start(&self.end)
    }

    /// GC deletes no locks.
    fn version(&self) -> Timestamp {
        Timestamp::MAX
    }

    /// An async commit may already have its commit timestamp, although a lock is not written yet.
    fn reads(&self) -> (Keys<'_>, Timestamp) {
        (Keys::Range(&self.start, &self.end), self.max_ts)
    }
}

impl ReadPhase for ScanLocks {
    type Output = LocksFound;

    /// Returns fewer locks than the limit only if there are no more. TiKV's clients rely on this before they advance the
    /// safe point.
    async fn execute(&self, view: &View<'_>) -> Result<LocksFound> {
        let limit = if self.limit == 0 { usize::MAX } else { self.limit };
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let mut locks = Vec::new();
        let mut start = self.start.clone();
        loop {
            let range = KeyRange::new(&start, &self.end);
            let found =
                find_locks(view, range, limit - locks.len(), |lock| lock.ts <= self.max_ts)?;
            for (key, lock) in found.locks {
                size.add(&key, &lock.primary)?;
                locks.push(Locked { key, lock });
            }
            match found.next {
                Some(next) if locks.len() < limit => start = next,
                next => return Ok(LocksFound { locks, next }),
            }
            YieldNow::default().await;
        }
    }
}
