//! The GC safe point, and service safe points (`Hold` on the wire).

use std::time::Duration;

use proto::pdpb::UpdateServiceGcSafePointRequest;
use proto::pdpb::pd_client::PdClient;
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
        let sent = self.call("read the safe point", |mut leader| async move {
            let request = GcHeartbeatRequest { header: leader.header, stats: Some(stats) };
            leader.extension.gc_heartbeat(request).await
        });
        Ok(Timestamp::new(sent.await?.safe_point))
    }

    /// Returns the safe point, what blocks it, and the GC progress of the stores.
    pub async fn gc_status(&self) -> Result<GcStatusResponse> {
        let asked = self.call("get the GC status", |mut leader| async move {
            leader.extension.gc_status(GcStatusRequest { header: leader.header }).await
        });
        asked.await
    }

    /// Tells the scheduler that a backup is complete, for the alert on old backups.
    pub async fn report_backup(&self) -> Result<()> {
        let reported = self.call("report a backup", |mut leader| async move {
            leader.extension.report_backup(ReportBackupRequest { header: leader.header }).await
        });
        reported.await.map(drop)
    }

    /// Returns the service safe points of all clients, oldest timestamp first.
    pub async fn service_safe_points(&self) -> Result<Vec<Hold>> {
        let listed = self.call("list service safe points", |mut leader| async move {
            leader.extension.list_holds(ListHoldsRequest { header: leader.header }).await
        });
        Ok(listed.await?.holds)
    }

    /// Removes the service safe points with this name, of any owner. Only an administrator may do this.
    pub async fn remove_service_safe_point(&self, name: &str) -> Result<()> {
        let released = self.call("remove a service safe point", |mut leader| async move {
            let request = ReleaseHoldRequest { header: leader.header, name: name.to_owned() };
            leader.extension.release_hold(request).await
        });
        released.await.map(drop)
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
        let response = self.call("set a service safe point", |leader| async move {
            let request = UpdateServiceGcSafePointRequest {
                header: leader.header,
                service_id: name.to_owned().into(),
                ttl: i64::try_from(period.as_secs()).unwrap_or(i64::MAX),
                safe_point: at.get(),
            };
            PdClient::new(leader.channel).update_service_gc_safe_point(request).await
        });
        Ok(Timestamp::new(response.await?.min_safe_point))
    }
}
