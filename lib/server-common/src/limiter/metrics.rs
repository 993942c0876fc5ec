//! The metrics of the limits.

use util::metrics::{Counter, Gauge, Labelled, Registry, Unit};

use super::{Limiter, Pool, Resource};

/// The metrics of all limits, with the name of the limit as a label.
pub struct LimitMetrics {
    used: Labelled<Gauge>,
    max: Labelled<Gauge>,
    rejected: Labelled<Counter>,
}

impl LimitMetrics {
    /// Registers the metrics.
    pub fn new(registry: &Registry) -> Self {
        let gauge = |name, help| registry.family::<Gauge>(name, Unit::Count, help, "limit");
        let rejected = "Requests rejected because of a limit; connections ended because of one";
        LimitMetrics {
            used: gauge("limit_used", "What clients use of each limit, in bytes for memory"),
            max: gauge("limit_max", "Each limit, in bytes for memory"),
            rejected: registry.family::<Counter>("limit_rejected", Unit::Count, rejected, "limit"),
        }
    }

    /// Updates the metrics.
    pub fn measure(&self, limiter: &Limiter) {
        self.set("connections", &limiter.connections.pool);
        self.set("unidentified_connections", &limiter.connections.borrowed);
        for (name, resource) in [
            ("opened_calls", Resource::Opened),
            ("calls", Resource::Requests),
            ("streams", Resource::Streams),
            ("waits", Resource::Waits),
            ("memory", Resource::Memory),
            ("store_streams", Resource::VitalStreams),
            ("store_memory", Resource::VitalMemory),
        ] {
            self.set(name, limiter.pool(resource));
        }
    }

    fn set(&self, name: &'static str, pool: &Pool) {
        let number = |amount: usize| i64::try_from(amount).unwrap_or(i64::MAX);
        self.used.of(name).set(number(pool.taken()));
        self.max.of(name).set(number(pool.max()));
        let rejected = self.rejected.of(name);
        rejected.inc_by(pool.rejected().saturating_sub(rejected.get()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_has_its_metrics() {
        let registry = Registry::new("tinykv");
        let limiter = Limiter::new(1, 10);
        let metrics = LimitMetrics::new(&registry);
        let stream = limiter.acquire_stream(None).expect("below the limit");
        let permit = stream.acquire_request().expect("below the limit");
        assert!(permit.acquire_bytes(7) && stream.acquire_request().is_none());
        metrics.measure(&limiter);
        metrics.measure(&limiter);
        let text = registry.text();
        for line in [
            "tinykv_limit_used{limit=\"memory\"} 7\n",
            "tinykv_limit_max{limit=\"memory\"} 10\n",
            "tinykv_limit_rejected_total{limit=\"calls\"} 1\n",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }
}
