//! The timestamp step of a command, between its read phase and its write.
//!
//! Each function first [publishes](super::latches) the latches, and only then asks the scheduler. A reader that came
//! before already had its timestamp, so it reads below the new one. A later reader waits for the outcome of the write.

use bytes::Bytes;
use proto::RegionId;
use proto::Timestamp;

use super::LatchGuard;
use super::timestamps::Oracle;
use crate::backend::{Changes, Reader, Storage};
use crate::budget::Budget;
use crate::error::Result;
use crate::limits::Limits;

/// What a [`Decision`](super::Decision) can access.
pub struct Writer<'a> {
    pub(crate) reader: &'a dyn Reader,
    pub(crate) limits: &'a Limits,
    pub(crate) budget: &'a dyn Budget,
    pub(super) region: RegionId,
    pub(super) latches: &'a LatchGuard,
    pub(super) oracle: &'a Oracle,
    pub(super) storage: &'a dyn Storage,
    /// The coming write, still without its batch.
    pub(crate) changes: Changes,
}

impl Writer<'_> {
    /// Returns a commit timestamp for a transaction.
    pub(crate) async fn commit_ts(&self, start_ts: Timestamp) -> Result<Timestamp> {
        self.latches.publish(self.region, start_ts);
        self.oracle.next().await
    }

    /// Returns ascending commit timestamps. It then releases the latches of the keys that are only read, because all later
    /// writers of these commit later.
    pub(crate) async fn commit_timestamps(
        &self,
        start_ts: Timestamp,
        count: usize,
        is_written: impl Fn(&Bytes) -> bool,
    ) -> Result<Vec<Timestamp>> {
        let unwritten = self.latches.publish_written(self.region, start_ts, is_written);
        let timestamps = self.oracle.next_many(count).await?;
        self.latches.release(unwritten);
        Ok(timestamps)
    }

    /// Returns the time by which raw keys expire.
    pub(crate) async fn expiry_time(&self) -> Result<u64> {
        self.latches.publish(self.region, Timestamp::ZERO);
        Ok(self.oracle.expiry_time().await?.earliest_ms)
    }

    /// Returns a timestamp for a write that belongs to no transaction, or `fallback` on a node without a scheduler.
    pub(crate) async fn write_ts(&self, fallback: Timestamp) -> Result<Timestamp> {
        self.latches.publish(self.region, Timestamp::ZERO);
        self.oracle.next_or(fallback).await
    }

    pub(crate) fn safe_point(&self) -> Timestamp {
        self.storage.safe_point()
    }
}
