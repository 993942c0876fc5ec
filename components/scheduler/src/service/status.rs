//! The status of a scheduler on its status port.

use std::sync::Arc;

use proto::schedulerpb::Member;
use security::ExpiryMeter;
use server_common::limiter::LimitMeters;
use server_common::pages::{NotReady, StatusSource};

use crate::service::limits::CallLimits;
use crate::state::State;

/// The status of a scheduler.
pub struct SchedulerStatus {
    state: Arc<State>,
    limits: CallLimits,
    certificate: ExpiryMeter,
    meters: LimitMeters,
}

impl SchedulerStatus {
    /// Returns the status of a scheduler.
    pub fn new(
        state: Arc<State>,
        limits: CallLimits,
        certificate: ExpiryMeter,
        meters: LimitMeters,
    ) -> Self {
        SchedulerStatus { state, limits, certificate, meters }
    }
}

impl StatusSource for SchedulerStatus {
    fn status(&self) -> String {
        let state = &*self.state;
        let membership = &state.membership;
        let name = |member: Option<Member>| {
            member.map_or("null".to_owned(), |member| format!("{:?}", member.name))
        };
        let now = state.clock.now();
        let has_time = state.tso().is_open();
        let core = state.core();
        format!(
            "{{\"name\": {}, \"cluster_id\": {}, \"leads\": {}, \"leader\": {}, \
             \"timestamps\": {has_time}, \"bootstrapped\": {}, \"stores\": {}, \"regions\": {}, \
             \"plans\": {}, \"calls\": {}, \"streams\": {}, \"certificate_days\": {}}}",
            name(Some(membership.me().clone())),
            state.cluster_id,
            membership.is_leader(now),
            name(membership.leader()),
            core.cluster.meta.is_some(),
            core.cluster.stores.len(),
            core.cluster.regions.len(),
            core.controller.iter().count(),
            self.limits.limiter.calls(),
            self.limits.limiter.streams(),
            self.certificate.days().map_or("null".to_owned(), |days| days.to_string()),
        )
    }

    /// Returns an error if no scheduler is the leader, because all calls fail then.
    fn readiness(&self) -> Result<(), NotReady> {
        self.state.membership.leader().map(drop).ok_or(NotReady("no scheduler leads"))
    }

    fn measure(&self) {
        self.certificate.measure();
        self.meters.measure(&self.limits.limiter);
        let leases = usize::try_from(self.state.meters.leases.get()).unwrap_or(0);
        self.meters.set_usage("leases", leases, self.limits.leases);
    }
}
