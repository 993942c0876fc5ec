//! Notices a region whose requests keep timing out.
//!
//! The probes of `status` show that the replicas of a region work. They do not show that clients are served, because a probe
//! does not wait in the queue of a hot key. A write that the [full queue](super::write_queue) rejects counts too, because its
//! timeout then passes in the client, between the retries.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use proto::tinykvext::{ProblemKind, ServerProblem};
use server_common::problem;
use util::clock::Instant;

/// A client that gives up sooner is impatient, which says nothing about the region.
const PATIENCE_MIN: Duration = Duration::from_secs(2);

/// A series of timeouts ends after this time without another one.
const GAP_MAX: Duration = Duration::from_secs(15);

/// A series is a problem once it has lasted this long. A failover or a burst causes a shorter one.
const DURATION_MIN: Duration = Duration::from_secs(30);

/// Limits the memory, because a client can name any region.
const REGIONS_MAX: usize = 1024;

/// The current series of timeouts of each region.
#[derive(Default)]
pub(crate) struct Timeouts(Mutex<BTreeMap<u64, Series>>);

struct Series {
    first: Instant,
    last: Instant,
}

impl Series {
    fn goes_on(&self, now: Instant) -> bool {
        now.since(self.last) < GAP_MAX
    }
}

impl Timeouts {
    /// Records a request whose client has stopped waiting for it after this time.
    pub(super) fn record(&self, region: u64, waited: Duration, now: Instant) {
        if waited >= PATIENCE_MIN {
            self.record_unserved(region, now);
        }
    }

    /// Records a request that the store was too slow for.
    pub(super) fn record_unserved(&self, region: u64, now: Instant) {
        let mut regions = self.0.lock();
        if let Some(series) = regions.get_mut(&region).filter(|series| series.goes_on(now)) {
            series.last = now;
            return;
        }
        regions.retain(|_, series| series.goes_on(now));
        if regions.len() < REGIONS_MAX {
            regions.insert(region, Series { first: now, last: now });
        }
    }

    /// Names a region whose requests have been timing out for long, if there is one.
    pub(crate) fn problem(&self, now: Instant) -> Option<ServerProblem> {
        let regions = self.0.lock();
        let (region, series) = regions.iter().find(|(_, series)| {
            series.goes_on(now) && series.last.since(series.first) >= DURATION_MIN
        })?;
        let seconds = now.since(series.first).as_secs();
        let text = format!("has not kept up with the requests to region {region} for {seconds} s");
        Some(problem(ProblemKind::RequestsTimeOut, text))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engine::{Layout, MemoryEngine};
    use proto::kvrpcpb::Context;
    use storage::{Kv, Limits, Standalone};
    use util::clock::{Clock as _, SystemClock};

    use super::*;
    use crate::service::Service;

    #[test]
    fn a_write_that_is_rejected_for_overload_begins_a_series() {
        let storage = Standalone::unsynced(Arc::new(MemoryEngine::new(Layout::Kv))).unwrap();
        let service = Service::detached(Arc::new(Kv::new(Arc::new(storage), Limits::default())));
        let context = Context { region_id: 7, ..Context::default() };
        let _large = service.admit_data(&context, 1 << 30).unwrap();
        assert!(service.admit_data(&context, 1).is_err());

        // These alone would be too short a series.
        let rejected = SystemClock.now();
        for seconds in [10, 20, 30] {
            service.timeouts.record_unserved(7, rejected + Duration::from_secs(seconds));
        }
        assert!(service.timeouts.problem(rejected + DURATION_MIN).is_some());
    }

    #[test]
    fn only_a_long_series_of_timeouts_in_one_region_is_a_problem() {
        let timeouts = Timeouts::default();
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        for second in (0..=60).step_by(10) {
            timeouts.record(1, Duration::from_millis(100), at(second));
            timeouts.record(2 + second % 20, Duration::from_secs(5), at(second));
            assert_eq!(timeouts.problem(at(second)), None, "impatient clients, and gaps");
        }
        for second in [100, 110, 120, 130] {
            assert_eq!(timeouts.problem(at(second)), None);
            timeouts.record(7, Duration::from_secs(5), at(second));
        }
        let text = timeouts.problem(at(140)).unwrap().text;
        assert_eq!(text, "has not kept up with the requests to region 7 for 40 s");
        assert_eq!(timeouts.problem(at(145)), None);
    }
}
