//! The scheduler's clock, as a store sees it.
//!
//! Clients choose the timestamps and the time to live of their locks. Two limits keep a faulty client from blocking a
//! key for ever:
//!
//! - A write at a future timestamp is rejected. Its record would conflict with all transactions until that time.
//! - A lock expires at most [`Limits::lock_ttl_ms`](crate::Limits::lock_ttl_ms) after its last request or heartbeat.
//!
//! A standalone node has no scheduler, and so neither limit.

use std::sync::Arc;

use proto::Timestamp;
use proto::schedulerpb::ExpiryTime;

use crate::backend::Pending;
use crate::error::{Error, Result};
use crate::limits::Limits;
use crate::phases::RequestPhase;

/// The margin while the scheduler is unreachable. A partitioned store must still commit in two phases.
const AHEAD_UNVERIFIED_MAX_MS: u64 = 10 * 60 * 1000;

/// The source of timestamps.
pub trait Timestamps: Send + Sync {
    /// Returns a timestamp that is greater than all that anybody has received before this call. Readers wait
    /// meanwhile, so the call must fail soon if the scheduler is unreachable.
    fn next(&self) -> Pending<'_, Timestamp>;

    /// Like [`next`](Self::next), for several timestamps in ascending order.
    fn next_many(&self, count: usize) -> Pending<'_, Vec<Timestamp>> {
        Box::pin(async move {
            let mut timestamps = Vec::with_capacity(count);
            for _ in 0..count {
                timestamps.push(self.next().await?);
            }
            Ok(timestamps)
        })
    }

    /// Estimates the physical part of the next timestamp, without a request.
    fn now_ms(&self) -> u64;

    /// Like [`next`](Self::next), for the clock by which raw keys expire. Timestamps will do if they never run ahead.
    fn expiry_time(&self) -> Pending<'_, ExpiryTime> {
        Box::pin(async {
            let now_ms = self.next().await?.physical_ms();
            Ok(ExpiryTime { earliest_ms: now_ms, latest_ms: now_ms })
        })
    }

    /// Estimates that clock, without a request.
    fn expiry_estimate_ms(&self) -> u64 {
        self.now_ms()
    }
}

/// The timestamps of a store, if it has any.
#[derive(Default)]
pub(crate) struct Oracle(Option<Arc<dyn Timestamps>>);

impl Oracle {
    pub(crate) fn new(timestamps: Arc<dyn Timestamps>) -> Self {
        Oracle(Some(timestamps))
    }

    /// Returns a new timestamp, or `fallback` on a standalone node.
    pub(crate) async fn next_or(&self, fallback: Timestamp) -> Result<Timestamp> {
        if self.0.is_some() { self.next().await } else { Ok(fallback) }
    }

    /// Returns a new timestamp.
    pub(crate) async fn next(&self) -> Result<Timestamp> {
        self.source()?.next().await
    }

    /// Returns new timestamps in ascending order.
    pub(crate) async fn next_many(&self, count: usize) -> Result<Vec<Timestamp>> {
        self.source()?.next_many(count).await
    }

    fn source(&self) -> Result<&dyn Timestamps> {
        RequestPhase::Timestamp.begin();
        let why = "a standalone node has no timestamps; commit in two phases";
        self.0.as_deref().ok_or_else(|| Error::invalid(why))
    }

    /// Returns the time by which raw keys expire.
    pub(crate) async fn expiry_time(&self) -> Result<ExpiryTime> {
        RequestPhase::Timestamp.begin();
        let why = "a standalone node has no clock for a time to live";
        self.0.as_ref().ok_or_else(|| Error::invalid(why))?.expiry_time().await
    }

    /// Estimates that time without a request. A standalone node has none.
    pub(crate) fn expiry_estimate_ms(&self) -> u64 {
        self.0.as_ref().map_or(0, |timestamps| timestamps.expiry_estimate_ms())
    }

    /// Fails if the scheduler cannot have issued `ts`.
    pub(crate) async fn check_issued(&self, ts: Timestamp) -> Result<()> {
        let Some(timestamps) = &self.0 else { return Ok(()) };
        let ahead_ms = ts.physical_ms().saturating_sub(timestamps.now_ms());
        if ahead_ms <= Timestamp::AHEAD_MAX_MS {
            return Ok(());
        }
        // The estimate is wrong if the scheduler's clock has jumped, so the store asks the scheduler
        // before it rejects the timestamp.
        match self.next().await {
            Ok(now) if ts.physical_ms() <= now.physical_ms() + Timestamp::AHEAD_MAX_MS => Ok(()),
            Ok(now) => {
                util::mark!("a timestamp is in the future");
                Err(Error::invalid(format!(
                    "timestamp {ts} is in the future, it is {now} now; take timestamps from the scheduler"
                )))
            }
            // A store that cannot reach the scheduler must still commit in two phases.
            Err(_) if ahead_ms <= AHEAD_UNVERIFIED_MAX_MS => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the time to live that a lock gets if its client asks for `ttl`.
    pub(crate) fn limit_ttl(&self, limits: &Limits, start_ts: Timestamp, ttl: u64) -> u64 {
        let Some(timestamps) = &self.0 else { return ttl };
        // A time to live counts from the start of the transaction, but the limit counts from now.
        let age_ms = timestamps.now_ms().saturating_sub(start_ts.physical_ms());
        ttl.min(age_ms + limits.lock_ttl_ms)
    }
}
