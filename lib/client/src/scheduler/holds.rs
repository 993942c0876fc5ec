//! Holds of the safe point.

use std::time::Duration;

use proto::schedulerpb::ResponseHeader;
use proto::tinykvext::{HoldSafePointRequest, HoldSafePointResponse};

use super::{HasHeader, SchedulerClient};
use crate::error::Result;
use crate::timestamp::Timestamp;

impl HasHeader for HoldSafePointResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        self.header.as_ref()
    }
}

impl SchedulerClient {
    /// Keeps the safe point from passing a timestamp for a while, at most a week, so that reads at this timestamp stay
    /// possible. Zero ends the hold.
    ///
    /// Returns the safe point. If it is after the timestamp, the call came too late, and holds nothing.
    pub async fn hold_safe_point(&self, at: Timestamp, period: Duration) -> Result<Timestamp> {
        let held = self.call_leader("hold the safe point", |mut leader| async move {
            let (timestamp, seconds) = (at.get(), period.as_secs());
            let request = HoldSafePointRequest { header: leader.header, timestamp, seconds };
            leader.extension.hold_safe_point(request).await
        });
        Ok(Timestamp::new(held.await?.safe_point))
    }
}
