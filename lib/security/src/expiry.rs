//! Certificate expiry, and the warning before it.

use std::time::Duration;

use crate::explain::rounded;

const DAY: Duration = Duration::from_hours(24);

/// A certificate that expires within this duration causes a warning.
const WARNING_DISTANCE: Duration = Duration::from_hours(30 * 24);

/// How often the warning is logged.
pub(crate) const WARNING_PERIOD: Duration = DAY;

/// When the certificate of a process expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    ends: Duration,
    now: Duration,
}

impl Expiry {
    pub(crate) fn new(ends: Duration, now: Duration) -> Self {
        Expiry { ends, now }
    }

    /// The expiry as a Unix timestamp, which Prometheus can compare with `time()`.
    pub fn timestamp(self) -> u64 {
        self.ends.as_secs()
    }

    /// The time that is left. Zero if the certificate has expired.
    pub fn left(self) -> Duration {
        self.ends.saturating_sub(self.now)
    }

    /// The whole days that are left.
    pub fn days(self) -> u64 {
        self.left().as_secs() / DAY.as_secs()
    }

    /// The warning for an administrator if the certificate expires within 30 days.
    pub fn warning(self) -> Option<String> {
        let left = rounded(self.left());
        if self.left().is_zero() {
            return Some("it has expired, so every new connection is rejected".to_owned());
        }
        (self.left() < WARNING_DISTANCE).then(|| {
            format!("it expires in {left}; the process takes up a new one without a restart")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_thirty_days_are_a_warning() {
        let expiry = |left: Duration| Expiry::new(DAY * 100 + left, DAY * 100);
        assert_eq!((expiry(DAY * 30).warning(), expiry(DAY * 30).days()), (None, 30));
        let warning = expiry(DAY * 29 + DAY / 2).warning().unwrap();
        assert!(warning.starts_with("it expires in 29 days;"), "{warning}");
        let expired = Expiry::new(DAY, DAY * 2);
        assert_eq!((expired.left(), expired.days()), (Duration::ZERO, 0));
        assert!(expired.warning().unwrap().starts_with("it has expired"));
    }
}
