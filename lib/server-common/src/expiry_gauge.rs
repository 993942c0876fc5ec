//! The metric of the certificates of a server.

use security::{Expiry, Security};
use util::metrics::{Gauge, Registry, Unit};

/// Exports the certificate expiry as a metric.
pub struct ExpiryGauge {
    certificates: Vec<Security>,
    ends: Gauge,
}

impl ExpiryGauge {
    /// Declares the metric.
    pub fn new(security: Security, registry: &Registry) -> Self {
        const NAME: &str = "certificate_expiry_timestamp";
        let help =
            "When the certificate of this process expires, as a Unix timestamp; 0 without TLS";
        ExpiryGauge {
            certificates: vec![security],
            ends: registry.gauge(NAME, Unit::Seconds, help),
        }
    }

    /// Adds another certificate of the process. The metric shows the earliest expiry.
    #[must_use]
    pub fn and(mut self, security: Security) -> Self {
        self.certificates.push(security);
        self
    }

    fn expiry(&self) -> Option<Expiry> {
        self.certificates
            .iter()
            .filter_map(Security::expiry)
            .min_by_key(|expiry| expiry.timestamp())
    }

    /// The whole days until the certificate expires, for the status of a process. `None` without TLS.
    pub fn days(&self) -> Option<u64> {
        self.expiry().map(Expiry::days)
    }

    /// Brings the metric up to date.
    pub fn measure(&self) {
        let ends = self.expiry().map_or(0, Expiry::timestamp);
        self.ends.set(i64::try_from(ends).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_encryption_the_metric_is_zero() {
        let registry = Registry::new("tinykv");
        ExpiryGauge::new(Security::default(), &registry).measure();
        assert!(registry.text().contains("tinykv_certificate_expiry_timestamp_seconds 0\n"));
    }
}
