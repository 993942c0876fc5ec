//! Measures how busy a store is: the CPU time that it uses, relative to the CPU time that it may use.

use std::time::Duration;

use proto::schedulerpb::CpuUsage;
use rustix::time::{ClockId, clock_gettime};
use util::clock::{Clock as _, Instant, SystemClock};

/// A store has one raft thread and one apply thread. When these are saturated, the whole process uses two or three cores. So
/// further cores do not count, or a store on a large machine would never look busy.
const USEFUL_CORES_MAX: usize = 3;

/// Heartbeats that have waited for the scheduler follow each other closely, and such a short time would show only noise.
const INTERVAL_MIN: Duration = Duration::from_millis(250);

pub(crate) struct CpuMeter {
    cores: usize,
    /// The start of the current interval, and the CPU time of the process until then.
    began: (Instant, Duration),
    last: Option<CpuUsage>,
}

impl CpuMeter {
    pub(crate) fn new(cores: usize) -> Self {
        CpuMeter { cores, began: (SystemClock.now(), cpu_time()), last: None }
    }

    /// Returns the usage since the previous call.
    pub(crate) fn measure(&mut self) -> Option<CpuUsage> {
        let (began_at, used_before) = self.began;
        let now = SystemClock.now();
        let elapsed = now.since(began_at);
        if elapsed >= INTERVAL_MIN {
            let used = cpu_time();
            // The quota of a container can change while it runs.
            let millicores = millicores(self.cores, server_common::cpu_quota());
            self.last = Some(usage(used.saturating_sub(used_before), elapsed, millicores));
            self.began = (now, used);
        }
        self.last
    }
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

fn millicores(cores: usize, quota: Option<u32>) -> u32 {
    let useful = u32::try_from(cores.min(USEFUL_CORES_MAX) * 1000).expect("it is small");
    quota.unwrap_or(useful).clamp(1, useful)
}

fn usage(used: Duration, elapsed: Duration, millicores: u32) -> CpuUsage {
    let allowed = elapsed * millicores / 1000;
    let percent = used.as_micros() * 100 / allowed.as_micros();
    CpuUsage { millicores, percent: u32::try_from(percent).unwrap_or(u32::MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usage_is_relative_to_what_the_store_can_use() {
        for (cores, quota, percent) in [(2, None, 5), (1, Some(125), 80), (64, Some(8000), 3)] {
            let millicores = millicores(cores, quota);
            let found = usage(Duration::from_secs(1), Duration::from_secs(10), millicores);
            assert_eq!(found.percent, percent, "{cores} cores, {quota:?}");
        }
    }
}
