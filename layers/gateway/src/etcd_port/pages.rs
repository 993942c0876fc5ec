//! The pages that etcd has beside its API: version, health and metrics.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use etcd_layer::Layer;
use serde_json::json;
use server_common::limiter::{LimitMetrics, Limiter};
use tokio::time::timeout;
use util::metrics::{self, Counter, Gauge, Registry, Unit};

use super::VERSION;

/// A gateway that cannot read within this time is unhealthy.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

struct Pages {
    layer: Layer,
    registry: Registry,
    limiter: Arc<Limiter>,
    limits: LimitMetrics,
    leases: Gauge,
    expired: Counter,
}

pub(super) fn routes(layer: Layer, registry: Registry, limiter: Arc<Limiter>) -> Router {
    let expired = "Leases that this gateway has expired";
    let pages = Pages {
        layer,
        limiter,
        limits: LimitMetrics::new(&registry),
        leases: registry.gauge("etcd_leases", Unit::Count, "Leases in the cluster"),
        expired: registry.counter("etcd_expired_leases", Unit::Count, expired),
        registry,
    };
    let version = json!({ "etcdserver": VERSION, "etcdcluster": VERSION });
    Router::new()
        .route("/version", get(Json(version)))
        .route("/livez", get("ok\n"))
        .route("/readyz", get(health))
        .route("/health", get(health))
        .route("/metrics", get(text))
        .with_state(Arc::new(pages))
}

async fn health(State(pages): State<Arc<Pages>>) -> Response {
    let reason = match timeout(HEALTH_TIMEOUT, pages.layer.status()).await {
        Ok(Ok(_)) => return Json(json!({ "health": "true", "reason": "" })).into_response(),
        Ok(Err(error)) => error.hidden_cause().unwrap_or_else(|| error.to_string()),
        Err(_) => "the cluster does not respond".to_owned(),
    };
    let body = Json(json!({ "health": "false", "reason": reason }));
    (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
}

async fn text(State(pages): State<Arc<Pages>>) -> Response {
    let number = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    let stats = pages.layer.stats();
    pages.leases.set(number(stats.leases));
    pages.expired.inc_by(stats.expired.saturating_sub(pages.expired.get()));
    pages.limits.measure(&pages.limiter);
    ([(CONTENT_TYPE, metrics::CONTENT_TYPE)], pages.registry.text()).into_response()
}
