//! The store's part of a watch. `docs/use/watch.md` describes the protocol.
//!
//! A client reads the changes of its range at a new timestamp, which is an ordinary read ([`ScanChanges`]). This module
//! tells the client when to read ([`AwaitChanges`]), and makes the read cheap (`recent`). Waiters are only hints: a
//! lost wake-up delays a change until the client's next progress notification.

mod recent;
mod watched;

use std::time::Duration;

use bytes::Bytes;
use engine::{Cf, KeyRange};
use proto::RegionId;
use proto::Timestamp;
use proto::kvrpcpb::Context;

use self::recent::Candidates;
pub(crate) use self::watched::Watched;
use crate::budget::RequestContext;
use crate::error::{Abort, KeyError, Result};
use crate::mvcc::{encode_bound, encode_user_key};
use crate::pipeline::{Pipeline, Query as _, ReadPhase, View};
use crate::txn::{ChangesFound, ScanChanges};

/// Waits until a range of one region may have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AwaitChanges {
    /// The first user key.
    pub start: Bytes,
    /// The user key before which the range ends. Empty means the end of the region.
    pub end: Bytes,
    /// Changes at or before this timestamp are known.
    pub since: Timestamp,
    /// How long to wait.
    pub timeout: Duration,
}

/// Why a watch cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryLost {
    /// GC may have removed changes.
    #[error("its timestamp is below the safe point {0}")]
    SafePoint(Timestamp),
    /// A range delete leaves no record for each key.
    #[error("a range of keys was deleted at {0}")]
    RangeDelete(Timestamp),
}

/// The changes, unless some of them are gone.
pub type WatchPage = std::result::Result<ChangesFound, HistoryLost>;

/// Serves the requests of watches. [`Kv::watches`](crate::Kv::watches) returns it.
#[derive(Clone, Copy)]
pub struct Watches<'a> {
    pub(crate) pipeline: &'a Pipeline,
    pub(crate) watched: &'a Watched,
}

impl Watches<'_> {
    /// Returns a page of the changes that a watch needs.
    pub async fn changes<'a>(
        self,
        context: impl Into<RequestContext<'a>>,
        scan: ScanChanges,
    ) -> Result<WatchPage> {
        let context = context.into();
        scan.check(&self.pipeline.limits)?;
        let (keys, version) = scan.reads();
        self.pipeline.await_commits(context.region, keys, version).await?;
        let reader = match self.pipeline.snapshot_at(context.region, scan.since).await {
            Ok(reader) => reader,
            Err(error) => {
                let Some(KeyError::Abort(Abort::BelowSafePoint { safe_point, .. })) =
                    error.as_key_error()
                else {
                    return Err(error);
                };
                return Ok(Err(HistoryLost::SafePoint(*safe_point)));
            }
        };
        let region = RegionId::new(context.region.region_id);
        // A watch that is catching up sends no waits, and will need the index. This read does not.
        let _ = self.watched.open_index(region, reader.term_epoch(), &self.pipeline.oracle).await;
        let candidates = self.watched.candidates(region, reader.term_epoch(), &scan);
        Ok(self
            .pipeline
            .read_phase(WatchRead { scan, candidates }, &reader, context.budget)
            .await?
            .1)
    }

    /// Returns whether the range may have changed, or false after the timeout.
    pub async fn await_changes(self, context: &Context, request: AwaitChanges) -> Result<bool> {
        self.pipeline.limits.check_start(&request.start)?;
        self.pipeline.limits.check_start(&request.end)?;
        let term_epoch = self.pipeline.storage.snapshot(context).await?.term_epoch();
        let region = RegionId::new(context.region_id);
        self.watched.open_index(region, term_epoch, &self.pipeline.oracle).await?;
        let mut wait = self.watched.register(region, term_epoch, &request);
        // A lock that this snapshot misses finds the waiter.
        let reader = self.pipeline.storage.snapshot(context).await?;
        let AwaitChanges { start, end, since, .. } = request;
        let find_lock = move |view: &View<'_>| {
            Ok(view.reader.cursor(Cf::Lock, KeyRange::new(&start, &end))?.seek_to_first()?)
        };
        let has_lock = self.pipeline.look_up(&reader, find_lock).await?;
        drop(reader);
        wait.catch_up(since, has_lock);
        Ok((&mut wait.response).await.0)
    }
}

/// The read phase of a watch.
struct WatchRead {
    scan: ScanChanges,
    candidates: Candidates,
}

impl ReadPhase for WatchRead {
    type Output = WatchPage;

    async fn execute(&self, view: &View<'_>) -> Result<Self::Output> {
        let Candidates { keys, excludes_range_deletes } = &self.candidates;
        // The index is exact, but new in each term. The region's record survives, but may cover too much.
        if !excludes_range_deletes {
            let ScanChanges { start, end, .. } = &self.scan;
            let start = encode_user_key(start);
            let end = encode_bound(end);
            let deleted_at =
                Timestamp::new(view.reader.range_deletes()?.last_in(KeyRange::new(&start, &end)));
            if deleted_at > self.scan.since {
                return Ok(Err(HistoryLost::RangeDelete(deleted_at)));
            }
        }
        if keys.as_ref().is_some_and(|keys| !keys.is_empty()) {
            util::mark!("a watch reads only the keys of recent commits");
        }
        self.scan.search(view, keys.as_ref()).await.map(Ok)
    }
}
