//! Makes sure that the stores still have an old state.
//!
//! Stores reject a read below the safe point. But a range delete and a `recover` remove old versions without a trace in the
//! response: an old scan just finds fewer keys. So whoever acts on such a scan must check the history after reading it.

use std::ops::Range;

use rpc::Cluster as _;
use rpc::keys::{encode, encode_end};
use tinykv_client::{Client, KeyRange, Timestamp};
use util::clock::{Clock as _, SystemClock};

use crate::cluster::Source;
use crate::pages::Pages;
use crate::{Error, Kind, Result};

/// The beginning of the year 2020, in milliseconds since the Unix epoch. No cluster has older data.
const YEAR_2020_MS: u64 = 1_577_836_800_000;

/// The versions from a timestamp on.
#[derive(Clone)]
pub(crate) struct History {
    pub(crate) client: Client,
    pub(crate) since: Timestamp,
    /// What the user can do if they are gone.
    pub(crate) advice: &'static str,
}

impl History {
    /// Fails if the safe point that the scheduler has returned is past the history.
    pub(crate) fn check_safe_point(&self, safe_point: Timestamp) -> Result<()> {
        if safe_point <= self.since {
            return Ok(());
        }
        Err(self.lost(&format!("the garbage collection has reached {safe_point}")))
    }

    /// Fails unless a time that the user has chosen has a state. A restore brings no history along, so a restored cluster
    /// looks empty at all timestamps of its predecessor.
    pub(crate) async fn check_choice(&self, keys: &KeyRange) -> Result<()> {
        self.check(keys).await?;
        // The keys themselves come first, so that the rest of the cluster usually need not be readable.
        if self.had_any_key(keys).await? || self.had_any_key(&KeyRange::from(..)).await? {
            return Ok(());
        }
        Err(self.lost("this cluster had no transactional keys at all, as before a restore"))
    }

    /// Reads as the command itself will, so it waits for a locked key or a missing leader, and skips the restore marker.
    async fn had_any_key(&self, keys: &KeyRange) -> Result<bool> {
        let source = Source::new(&self.client, Kind::Transactional, self.since);
        let mut pages = Pages::new(source, (keys.start.clone(), keys.end.clone()), 1);
        while let Some(page) = pages.next().await? {
            if !page.pairs.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Fails if a range delete or a recovery may have removed versions of these keys.
    pub(crate) async fn check(&self, keys: &KeyRange) -> Result<()> {
        let admin = self.client.admin();
        let losses = admin.losses_between(encode(&keys.start), &encode_end(&keys.end)).await?;
        let deleted_at = Timestamp::new(losses.range_deleted_at);
        // The regions may have lost other keys. Finding that out costs another pass over the range.
        let snapshot = self.client.snapshot(self.since);
        if self.since < deleted_at && snapshot.has_range_delete(keys.clone()).await? {
            return Err(self.lost(&format!(
                "a range with some of these keys may have been deleted, at {deleted_at} or before"
            )));
        }
        if losses.recovery == 0 {
            return Ok(());
        }
        // A generation is the second in which its recovery ran.
        let recovered_ms = (losses.recovery + 1).saturating_mul(1000);
        let now_ms = u64::try_from(SystemClock.wall().as_millis()).unwrap_or(u64::MAX);
        let timestamp_at = |ms| async move { self.client.scheduler().timestamp_at(ms).await.ok() };
        if is_issued_in(self.since, recovered_ms..now_ms, timestamp_at).await {
            return Ok(());
        }
        Err(self.lost("the cluster was recovered since then"))
    }

    fn lost(&self, reason: &str) -> Error {
        Error::rejected(
            format!("the state at {} is not available: {reason}", self.since),
            self.advice,
        )
    }
}

/// Returns whether a past timestamp was certainly issued after the beginning of a period, in milliseconds since 1970.
///
/// Timestamps may be far ahead of the clock, so only the scheduler can compare the two. But it was probably down during a
/// recovery, and does not know that time. So this searches for a later time that it knows, and that is still early enough.
async fn is_issued_in<F: Future<Output = Option<Timestamp>>>(
    timestamp: Timestamp,
    mut period: Range<u64>,
    timestamp_at: impl Fn(u64) -> F,
) -> bool {
    // Timestamps are never behind the clock.
    period.end = period.end.min(timestamp.physical_ms());
    while !period.is_empty() {
        let middle = period.start.midpoint(period.end);
        match timestamp_at(middle).await {
            Some(known) if known <= timestamp => return true,
            Some(_) => period.end = middle,
            None => period.start = middle + 1,
        }
    }
    false
}

/// Fails unless a number that the user has given can be a past timestamp.
pub(crate) fn check_timestamp(at: Timestamp, now: Timestamp) -> Result<()> {
    if at.physical_ms() < YEAR_2020_MS {
        let what = format!("the number {at} is not a recent timestamp");
        return Err(Error::rejected(
            what,
            "write a time such as 2026-01-31T14:00:00Z, or an age such as 5m",
        ));
    }
    if at > now {
        let what = format!("the timestamp {at} is in the future; it is {now} now");
        return Err(Error::rejected(what, "choose an earlier one"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_timestamp_that_is_ahead_of_the_clock_is_not_taken_for_a_later_one() {
        // The scheduler is down from 1000 to 8000, and the recovery runs at 2000.
        for lead in [0, 3_600_000] {
            let at = |ms| Timestamp::from_physical_ms(ms + lead);
            let timestamp_at =
                |ms| std::future::ready((!(1000..8000).contains(&ms)).then(|| at(ms)));
            for (ms, is_after) in [(500, false), (999, false), (8001, true), (9999, true)] {
                assert_eq!(
                    is_issued_in(at(ms), 2000..10_000, timestamp_at).await,
                    is_after,
                    "{lead} {ms}"
                );
            }
        }
    }
}
