//! Returns the old locks of a region, for clients that resolve them.

use bytes::Bytes;
use engine::KeyRange;

use super::View;
use super::resolve_lock::find_locks;
use crate::error::{Locked, Result};
use crate::limits::{Limits, ResponseSize};
use crate::yield_now::YieldNow;

/// Searches for the locks of transactions that started at or before a timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanLocks {
    /// The first user key. Empty means the start of the region.
    pub start: Bytes,
    /// The user key before which the search ends. Empty means the end of the region.
    pub end: Bytes,
    /// The maximum start timestamp.
    pub max_ts: u64,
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

impl ScanLocks {
    pub(crate) fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_start(&self.start)?;
        limits.check_start(&self.end)
    }

    /// Returns fewer locks than the limit only if there are no more. TiKV's clients rely on this before they advance the
    /// safe point.
    pub(crate) async fn execute(&self, view: &View<'_>) -> Result<LocksFound> {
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
