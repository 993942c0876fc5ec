//! Decides which leases have expired. This module has no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_client::Timestamp;

/// The most that one step adds to the time. The rest was an outage, a pause of this process, or a jump of its clock.
pub(super) const STEP_MAX: Duration = Duration::from_millis(500);

/// Covers the rounding of the TTL in the response to a keep-alive.
const GRACE: Duration = Duration::from_millis(500);

/// The timeout of an attempt to revoke a lease, and the pause after a failed one. Both double with each failure, so that a
/// large lease gets the time that it needs, and a blocked one leaves time to the others.
const PATIENCE_MIN: Duration = Duration::from_secs(5);
const PATIENCE_MAX: Duration = Duration::from_hours(1);
const PAUSE_MAX: Duration = Duration::from_mins(1);

/// The last renewal of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Renewal {
    pub(super) lease: i64,
    pub(super) version: Timestamp,
    /// Zero if the lease is closed.
    pub(super) ttl: Duration,
}

#[derive(Clone, Copy)]
struct Wait {
    renewal: Renewal,
    deadline: Duration,
    patience: Duration,
}

/// The deadlines of all leases, in *available time*: the time during which this process could read the renewals.
#[derive(Default)]
pub(super) struct Deadlines {
    available: Duration,
    /// The renewals are known up to this timestamp.
    known_until: Timestamp,
    leases: BTreeMap<i64, Wait>,
    /// The leases by their deadline, except for those that are being revoked.
    queue: BTreeSet<(Duration, i64)>,
}

impl Deadlines {
    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }

    /// Returns the available time so far, and a timestamp that is before all further available time.
    pub(super) fn now(&self) -> (Duration, Timestamp) {
        (self.available, self.known_until)
    }

    pub(super) fn oldest_renewal(&self) -> Option<Timestamp> {
        self.leases.values().map(|wait| wait.renewal.version).min()
    }

    /// Starts the wait for a lease, unless this renewal is known.
    pub(super) fn renew(&mut self, renewal: Renewal) {
        self.resume(renewal, Duration::ZERO);
    }

    /// The same for a renewal for which other processes have `waited` already.
    pub(super) fn resume(&mut self, renewal: Renewal, waited: Duration) {
        if !self.is_known(renewal) {
            // The current step may have begun before the renewal.
            let left = STEP_MAX + (renewal.ttl + GRACE).saturating_sub(waited);
            // Whoever has closed a lease is probably still revoking it.
            let left = if renewal.ttl.is_zero() { PATIENCE_MIN } else { left };
            self.schedule(renewal, left, PATIENCE_MIN);
        }
    }

    pub(super) fn remove(&mut self, lease: i64) {
        if let Some(Wait { deadline, .. }) = self.leases.remove(&lease) {
            self.queue.remove(&(deadline, lease));
        }
    }

    /// Removes the leases that a scan has not found.
    pub(super) fn retain(&mut self, found: &BTreeSet<i64>) {
        self.leases.retain(|lease, _| found.contains(lease));
        self.queue.retain(|(_, lease)| found.contains(lease));
    }

    /// Ends a step that has taken this long, and has read the renewals up to a timestamp.
    pub(super) fn step(&mut self, elapsed: Duration, known_until: Timestamp) {
        self.available += elapsed.min(STEP_MAX);
        self.known_until = known_until;
    }

    /// Returns an expired lease, and the timeout for its revoke. It is not returned again before [`retry`](Self::retry).
    pub(super) fn pop_expired(&mut self) -> Option<(Renewal, Duration)> {
        while self.queue.first()?.0 <= self.available {
            let (_, lease) = self.queue.pop_first()?;
            let Wait { renewal, patience, .. } = self.leases[&lease];
            let age_ms =
                self.known_until.physical_ms().saturating_sub(renewal.version.physical_ms());
            let missing = (renewal.ttl + GRACE).saturating_sub(Duration::from_millis(age_ms));
            if missing.is_zero() {
                return Some((renewal, patience));
            }
            self.schedule(renewal, missing, patience);
        }
        None
    }

    /// Schedules another attempt after a failed revoke, unless the lease has changed since. The pause also lets the holder
    /// renew, whose own writes have probably failed, too.
    pub(super) fn retry(&mut self, renewal: Renewal) {
        if self.is_known(renewal) {
            let patience = self.leases[&renewal.lease].patience;
            self.schedule(renewal, patience.min(PAUSE_MAX), PATIENCE_MAX.min(2 * patience));
        }
    }

    /// Replaces a renewal with what a revoke has found instead, unless it has changed since.
    pub(super) fn correct(&mut self, renewal: Renewal, found: Option<Renewal>) {
        if self.is_known(renewal) {
            self.remove(renewal.lease);
            if let Some(found) = found {
                self.renew(found);
            }
        }
    }

    fn is_known(&self, renewal: Renewal) -> bool {
        self.leases.get(&renewal.lease).is_some_and(|wait| wait.renewal == renewal)
    }

    fn schedule(&mut self, renewal: Renewal, after: Duration, patience: Duration) {
        self.remove(renewal.lease);
        let deadline = self.available + after;
        self.leases.insert(renewal.lease, Wait { renewal, deadline, patience });
        self.queue.insert((deadline, renewal.lease));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RENEWAL: Renewal =
        Renewal { lease: 7, version: Timestamp::ZERO, ttl: Duration::from_secs(10) };

    /// Returns the number of steps until the lease expires, if each takes this long on the two clocks.
    fn steps(deadlines: &mut Deadlines, local_ms: u64, cluster_ms: u64) -> u64 {
        let expires = |step: &u64| {
            let now = Timestamp::from_physical_ms(step * cluster_ms);
            deadlines.step(Duration::from_millis(local_ms), now);
            deadlines.pop_expired().is_some()
        };
        (1..1000).find(expires).expect("the lease expires")
    }

    fn with_lease() -> Deadlines {
        let mut deadlines = Deadlines::default();
        deadlines.renew(RENEWAL);
        deadlines
    }

    #[test]
    fn a_lease_expires_a_second_after_its_ttl() {
        assert_eq!(steps(&mut with_lease(), 250, 250), 44);
    }

    #[test]
    fn a_jump_of_the_timestamps_expires_nothing() {
        assert_eq!(steps(&mut with_lease(), 250, 3_600_000), 44);
    }

    #[test]
    fn a_fast_local_clock_expires_nothing() {
        assert!(steps(&mut with_lease(), 500, 100) >= 100);
    }

    #[test]
    fn an_outage_counts_as_one_step() {
        assert_eq!(steps(&mut with_lease(), 60_000, 60_000), 22);
    }

    #[test]
    fn only_a_new_renewal_restarts_the_wait() {
        for (version, left) in [(0, 24), (1, 44)] {
            let mut deadlines = with_lease();
            (0..20).for_each(|_| deadlines.step(Duration::from_millis(250), Timestamp::ZERO));
            deadlines.renew(Renewal { version: Timestamp::new(version), ..RENEWAL });
            assert_eq!(steps(&mut deadlines, 250, 3_600_000), left);
        }
    }

    #[test]
    fn a_resumed_wait_is_shorter() {
        let mut deadlines = Deadlines::default();
        deadlines.resume(RENEWAL, Duration::from_secs(6));
        assert_eq!(steps(&mut deadlines, 250, 3_600_000), 20);
    }

    #[test]
    fn a_failed_revoke_is_retried_unless_the_lease_is_gone() {
        let mut deadlines = with_lease();
        steps(&mut deadlines, 250, 250);
        assert_eq!(deadlines.pop_expired(), None);
        for pause in [20, 40] {
            deadlines.retry(RENEWAL);
            assert_eq!(steps(&mut deadlines, 250, 3_600_000), pause);
        }
        deadlines.remove(RENEWAL.lease);
        deadlines.retry(RENEWAL);
        assert_eq!(deadlines.len(), 0);
    }
}
