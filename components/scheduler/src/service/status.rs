//! The status of a scheduler on its status port.

use std::sync::Arc;

use proto::tinykvext::MemberState;
use serde_json::json;
use server_common::Diagnostics;
use server_common::ExpiryGauge;
use server_common::limiter::{LimitMetrics, Limiter};
use server_common::pages::{NotReady, StatusSource};

use crate::state::State;

/// The status of a scheduler.
pub(crate) struct SchedulerStatus {
    pub(crate) state: Arc<State>,
    pub(crate) limiter: Arc<Limiter>,
    pub(crate) certificate: ExpiryGauge,
    pub(crate) diagnostics: Diagnostics,
    pub(crate) metrics: LimitMetrics,
}

/// Updates the gauges of the cluster. They are zero on a follower, whose core is empty.
fn measure_cluster(state: &State) {
    let metrics = &state.metrics;
    let now = state.clock.now();
    metrics.leader.set(i64::from(state.membership.is_leader(now)));
    let statuses = state.membership.statuses();
    let members_down = statuses.iter().filter(|it| it.state() == MemberState::Down).count();
    let gc_config = *state.gc_config();
    let core = state.core();
    let cluster = &core.cluster;
    let members = || cluster.stores.members();
    let fewest = cluster.regions.fewest_replicas().unwrap_or(usize::MAX);
    let is_incomplete = cluster.meta.is_some() && !cluster.regions.covers_all_keys();
    let gateways = cluster.gateways.statuses(now);
    let gateways_down = gateways.iter().filter(|it| it.state() == MemberState::Down).count();
    let reports = gateways.iter().filter_map(|it| it.info.as_ref());
    for (gauge, count) in [
        (&metrics.gateways_down, gateways_down),
        (&metrics.gateways_impaired, reports.filter(|it| !it.problems.is_empty()).count()),
        (&metrics.regions, cluster.regions.len()),
        (&metrics.regions_incomplete, usize::from(is_incomplete)),
        (&metrics.stores, cluster.stores.len()),
        (&metrics.members_down, members_down),
        (&metrics.stores_down, members().filter(|store| store.is_disconnected(now)).count()),
        (&metrics.stores_full, members().filter(|store| !store.has_space()).count()),
        (&metrics.stores_stranded, core.coordinator.progress.obstacles().len()),
        (&metrics.gc_stuck, usize::from(cluster.gc_stall(&gc_config, now).is_some())),
        (&metrics.replicas_missing, cluster.replicas().saturating_sub(fewest)),
        (&metrics.operators, core.controller.iter().count()),
    ] {
        gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}

impl StatusSource for SchedulerStatus {
    fn status(&self) -> String {
        let state = &*self.state;
        let membership = &state.membership;
        let now = state.clock.now();
        let has_time = state.tso().is_open();
        let core = state.core();
        let status = json!({
            "name": membership.me().name,
            "cluster_id": state.cluster_id,
            "leads": membership.is_leader(now),
            "leader": membership.leader(now).map(|leader| leader.name),
            "timestamps": has_time,
            "bootstrapped": core.cluster.meta.is_some(),
            "stores": core.cluster.stores.len(),
            "regions": core.cluster.regions.len(),
            "operators": core.controller.iter().count(),
            "calls": self.limiter.requests(),
            "streams": self.limiter.streams(),
            "certificate_days": self.certificate.days(),
        });
        status.to_string()
    }

    /// Returns an error if no scheduler is the leader, because all requests fail then.
    fn readiness(&self) -> Result<(), NotReady> {
        self.state
            .membership
            .leader(self.state.clock.now())
            .map(drop)
            .ok_or(NotReady("no scheduler leads"))
    }

    fn measure(&self) {
        measure_cluster(&self.state);
        self.diagnostics.measure();
        self.certificate.measure();
        self.metrics.measure(&self.limiter);
    }
}
