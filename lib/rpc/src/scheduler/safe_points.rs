//! The GC safe point, and service safe points (`Hold` on the wire).

use std::time::Duration;

use proto::pdpb::UpdateServiceGcSafePointRequest;
use proto::tinykvext::{
    GcHeartbeatRequest, GcStats, GcStatusRequest, GcStatusResponse, Hold, ListHoldsRequest,
    ReleaseHoldRequest, ReportBackupRequest,
};

use super::SchedulerClient;
use crate::error::Result;
use proto::Timestamp;

impl SchedulerClient {
    /// Reports a store's GC progress, and returns the safe point.
    pub async fn gc_heartbeat(&self, stats: GcStats) -> Result<Timestamp> {
        let request = GcHeartbeatRequest { header: None, stats: Some(stats) };
        let sent = self.call("read the safe point").gc_heartbeat(request);
        Ok(Timestamp::new(sent.await?.safe_point))
    }

    /// Returns the safe point, what blocks it, and the GC progress of the stores.
    pub async fn gc_status(&self) -> Result<GcStatusResponse> {
        let request = GcStatusRequest { header: None };
        self.call("get the GC status").gc_status(request).await
    }

    /// Tells the scheduler that a backup is complete, for the alert on old backups.
    pub async fn report_backup(&self) -> Result<()> {
        let request = ReportBackupRequest { header: None };
        self.call("report a backup").report_backup(request).await.map(drop)
    }

    /// Returns the service safe points of all clients, oldest timestamp first.
    pub async fn service_safe_points(&self) -> Result<Vec<Hold>> {
        let request = ListHoldsRequest { header: None };
        let listed = self.call("list service safe points").list_holds(request);
        Ok(listed.await?.holds)
    }

    /// Removes the service safe points with this name, of any owner. Only an administrator may do this.
    pub async fn remove_service_safe_point(&self, name: &str) -> Result<()> {
        let request = ReleaseHoldRequest { header: None, name: name.to_owned() };
        self.call("remove a service safe point").release_hold(request).await.map(drop)
    }

    /// Registers a service safe point with a TTL of at most a week, so that reads at this timestamp stay possible. It
    /// replaces the caller's own service safe point with this name. Zero removes it.
    ///
    /// Returns the GC safe point. If that is after the timestamp, the request came too late and has no effect.
    pub async fn set_service_safe_point(
        &self,
        name: &str,
        at: Timestamp,
        period: Duration,
    ) -> Result<Timestamp> {
        let request = UpdateServiceGcSafePointRequest {
            header: None,
            service_id: name.to_owned().into(),
            ttl: i64::try_from(period.as_secs()).unwrap_or(i64::MAX),
            safe_point: at.get(),
        };
        let response = self.call("set a service safe point").update_service_gc_safe_point(request);
        Ok(Timestamp::new(response.await?.min_safe_point))
    }
}
