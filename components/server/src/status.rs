//! Reports the state of a node on the status port and to gRPC health checks.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use engine::Engine;
use proto::tinykvext::ProblemKind;
use proto::tinykvpb::tiny_kv_server::SERVICE_NAME;
use raftstore::Router;
use security::Security;
use serde_json::json;
use server_common::ExpiryGauge;
use server_common::limiter::{LimitMetrics, Limiter};
use server_common::pages::{NotReady, StatusSource};
use server_common::{Diagnostics, Failure};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use util::clock::SystemClock;
use util::disk::DiskMonitor;
use util::metrics::{Gauge, Registry, Unit};
use util::shutdown::Stopping;

use crate::metrics::EngineMetrics;

/// How often the health status is updated.
const HEALTH_PERIOD: Duration = Duration::from_millis(100);

/// The part of the state that exists once the backend is open.
pub(crate) struct BackendStatus {
    /// The engines by name.
    pub(crate) engines: Vec<(&'static str, Arc<dyn Engine>)>,
    /// `None` on a standalone node.
    pub(crate) membership: Option<Membership>,
    /// The monitor of the work that all writes depend on.
    pub(crate) disk: DiskMonitor,
}

/// The membership in a cluster.
pub(crate) struct Membership {
    pub(crate) cluster: u64,
    pub(crate) router: Router,
}

/// The state of a node.
pub(crate) struct NodeStatus {
    address: String,
    stopping: Stopping,
    failure: Arc<Failure>,
    registry: Registry,
    limiter: Arc<Limiter>,
    certificate: ExpiryGauge,
    pub(crate) diagnostics: Diagnostics,
    requests: Gauge,
    bytes: Gauge,
    limits: LimitMetrics,
    backend: OnceLock<(BackendStatus, Vec<EngineMetrics>)>,
}

impl NodeStatus {
    /// Returns the state of a node without a backend.
    pub(crate) fn new(
        address: String,
        stopping: Stopping,
        failure: Arc<Failure>,
        limiter: Arc<Limiter>,
        security: &Security,
        registry: &Registry,
    ) -> Self {
        let requests = registry.gauge("requests_in_flight", Unit::Count, "Requests in progress");
        let bytes = registry.gauge("calls_held", Unit::Bytes, "Bytes of requests in progress");
        let limits = LimitMetrics::new(registry);
        let backend = OnceLock::new();
        let own = [ProblemKind::ReplicasDamaged, ProblemKind::RequestsTimeOut];
        let problems = [&own[..], &fitness::PROBLEMS].concat();
        let diagnostics = Diagnostics::new(Arc::new(SystemClock), &problems, registry);
        diagnostics.watch_certificate(security.clone());
        NodeStatus {
            address,
            stopping,
            failure,
            registry: registry.clone(),
            limiter,
            certificate: ExpiryGauge::new(security.clone(), registry),
            diagnostics,
            requests,
            bytes,
            limits,
            backend,
        }
    }

    /// Adds the backend.
    pub(crate) fn set_backend(&self, backend: BackendStatus) {
        let gauges =
            backend.engines.iter().map(|(name, _)| EngineMetrics::new(&self.registry, name));
        let gauges = gauges.collect();
        assert!(self.backend.set((backend, gauges)).is_ok(), "the backend is set only once");
    }

    fn membership(&self) -> Option<&Membership> {
        self.backend.get()?.0.membership.as_ref()
    }

    /// Updates the status of gRPC health checks until the future is dropped.
    pub(crate) async fn report(self: Arc<Self>, health: HealthReporter) {
        let mut period = tokio::time::interval(HEALTH_PERIOD);
        let mut was_ready = None;
        loop {
            period.tick().await;
            let is_ready = self.readiness().is_ok();
            if was_ready.replace(is_ready) == Some(is_ready) {
                continue;
            }
            let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
            for service in ["", SERVICE_NAME] {
                health.set_service_status(service, status).await;
            }
        }
    }
}

impl StatusSource for NodeStatus {
    fn status(&self) -> String {
        let delegates =
            self.membership().map_or_default(|membership| membership.router.delegates());
        let leads =
            delegates.iter().filter(|delegate| delegate.leader == Some(delegate.peer)).count();
        let store = self.membership().map(|membership| {
            json!({
                "cluster": membership.cluster,
                "store": membership.router.store().get(),
                "regions": delegates.len(),
                "leaders": leads,
                "waiting": membership.router.waiting(),
            })
        });
        let status = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "address": self.address,
            "ready": self.readiness().is_ok(),
            "waits_for": self.readiness().err().map(|reason| reason.0),
            "calls": self.limiter.requests(),
            "certificate_days": self.certificate.days(),
            "member": store,
        });
        status.to_string()
    }

    fn readiness(&self) -> Result<(), NotReady> {
        if self.stopping.is_asked() {
            return Err(NotReady("the store is stopping"));
        }
        if self.backend.get().is_none() {
            return Err(NotReady("the store has not joined its cluster yet"));
        }
        if self.membership().is_some_and(|membership| !membership.router.is_caught_up()) {
            return Err(NotReady("some regions have no leader, or many entries to apply"));
        }
        Ok(())
    }

    fn failure(&self) -> Option<&str> {
        self.failure.reason().map(|error| error.reason.as_str())
    }

    fn measure(&self) {
        let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        self.requests.set(number(self.limiter.requests()));
        self.bytes.set(number(self.limiter.bytes()));
        self.diagnostics.measure();
        self.certificate.measure();
        self.limits.measure(&self.limiter);
        let Some((backend, gauges)) = self.backend.get() else { return };
        for ((_, engine), gauges) in backend.engines.iter().zip(gauges) {
            gauges.measure(&**engine);
        }
    }
}
