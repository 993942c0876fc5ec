//! Holds of the safe point.

use std::time::Duration;

use proto::schedulerpb::ResponseHeader;
use proto::tinykvext::{
    Hold, HoldSafePointRequest, HoldSafePointResponse, ListHoldsRequest, ListHoldsResponse,
    ReleaseHoldRequest, ReleaseHoldResponse,
};

use super::{HasHeader, SchedulerClient};
use crate::error::Result;
use crate::timestamp::Timestamp;

impl HasHeader for HoldSafePointResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        self.header.as_ref()
    }
}

impl HasHeader for ListHoldsResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        self.header.as_ref()
    }
}

impl HasHeader for ReleaseHoldResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        self.header.as_ref()
    }
}

impl SchedulerClient {
    /// Returns the holds of all clients, the one with the oldest timestamp first.
    pub async fn holds(&self) -> Result<Vec<Hold>> {
        let listed = self.call_leader("list holds", |mut leader| async move {
            leader.extension.list_holds(ListHoldsRequest { header: leader.header }).await
        });
        Ok(listed.await?.holds)
    }

    /// Ends the holds with this name, of any owner. Only an administrator may do this.
    pub async fn release_hold(&self, name: &str) -> Result<()> {
        let released = self.call_leader("release a hold", |mut leader| async move {
            let request = ReleaseHoldRequest { header: leader.header, name: name.to_owned() };
            leader.extension.release_hold(request).await
        });
        released.await.map(drop)
    }

    /// Keeps the safe point from passing a timestamp for a while, at most a week, so that reads at this timestamp stay
    /// possible. The call replaces the caller's own hold with this name. Zero ends that hold.
    ///
    /// Returns the safe point. If it is after the timestamp, the call came too late, and holds nothing.
    pub async fn hold_safe_point(
        &self,
        name: &str,
        at: Timestamp,
        period: Duration,
    ) -> Result<Timestamp> {
        let held = self.call_leader("hold the safe point", |mut leader| async move {
            let (timestamp, seconds) = (at.get(), period.as_secs());
            let request = HoldSafePointRequest {
                header: leader.header,
                timestamp,
                seconds,
                name: name.to_owned(),
            };
            leader.extension.hold_safe_point(request).await
        });
        Ok(Timestamp::new(held.await?.safe_point))
    }
}
