//! The one place that knows how a server's disk is doing.
//!
//! ```text
//!   log writes, apply steps ──┐                  ┌──► the Raft loop rejects writes while one of them is stalled
//!                             ├─► DiskMonitor ───┼──► the server is unfit to lead if work is often late
//!   read and write probes ────┘                  └──► the watchdog ends a process that hangs
//! ```
//!
//! A thread marks each step where it executes that step, so the time that work spends in a queue does not count. The monitor
//! samples the marks at each tick. It counts ticks and not time, so a pause of the whole process does not look like a stall.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::progress::ProgressTracker;

/// How often a server samples its work.
pub const TICK: Duration = Duration::from_millis(50);

/// Even a modest disk writes this much. Under load the log writes grow, and that alone must not make them late.
const BYTES_PER_MS: usize = 10_000;

/// Something that waits for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// An iteration of the Raft loop, which may read old entries.
    RaftLoop,
    /// A synced write of the log.
    Log,
    /// A batch of the apply thread.
    Apply,
    /// A synced write of one page.
    WriteProbe,
    /// An uncached read of one page.
    ReadProbe,
}

impl Work {
    /// All kinds.
    pub const ALL: [Work; 5] =
        [Work::RaftLoop, Work::Log, Work::Apply, Work::WriteProbe, Work::ReadProbe];

    /// Returns after how long a step is late. The more a step depends on the load, the more time it gets.
    fn deadline(self, log_bytes: usize) -> Duration {
        Duration::from_millis(match self {
            Work::WriteProbe | Work::ReadProbe => 150,
            Work::Log => 500 + (log_bytes / BYTES_PER_MS) as u64,
            Work::RaftLoop | Work::Apply => 5000,
        })
    }
}

/// Watches the work of one server. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct DiskMonitor(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    trackers: [ProgressTracker; Work::ALL.len()],
    /// The size of the last log write.
    log_bytes: AtomicUsize,
    samples: Mutex<[Samples; Work::ALL.len()]>,
}

/// What the ticks have seen of one kind of work.
#[derive(Debug, Default)]
struct Samples {
    /// The step that was running at the last tick, and for how long it had been running then.
    step: Option<u64>,
    stalled: Duration,
    /// The part of `stalled` that has been added to `late`.
    counted: Duration,
    late: Duration,
}

impl DiskMonitor {
    /// Returns the tracker in which a thread marks the steps of this work.
    pub fn tracker(&self, work: Work) -> &ProgressTracker {
        &self.0.trackers[work as usize]
    }

    /// Begins a step of [`Work::Log`].
    pub fn begin_log_write(&self, bytes: usize) {
        self.0.log_bytes.store(bytes, Ordering::Relaxed);
        self.tracker(Work::Log).advance();
    }

    /// Samples all work. `period` is the time between two ticks.
    pub fn tick(&self, period: Duration) {
        let log_bytes = self.0.log_bytes.load(Ordering::Relaxed);
        for (work, samples) in Work::ALL.into_iter().zip(self.0.samples.lock().iter_mut()) {
            let step = self.tracker(work).running();
            if step.is_none() || step != samples.step {
                *samples = Samples { step, late: samples.late, ..Samples::default() };
                continue;
            }
            samples.stalled += period;
            // A late step counts from its beginning, because clients have waited all that time.
            if samples.stalled >= work.deadline(log_bytes) {
                samples.late += samples.stalled.saturating_sub(samples.counted);
                samples.counted = samples.stalled;
            }
        }
    }

    /// Returns for how long the current step of this work has been running.
    pub fn stalled(&self, work: Work) -> Duration {
        self.0.samples.lock()[work as usize].stalled
    }

    /// Returns how much time this work has spent in late steps since the last call.
    pub fn take_late(&self, work: Work) -> Duration {
        std::mem::take(&mut self.0.samples.lock()[work as usize].late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_write_is_late_only_if_it_is_slow_for_its_size() {
        for (bytes, ms, late_ms) in [(0, 450, 0), (0, 1500, 1500), (20 << 20, 1500, 0)] {
            let monitor = DiskMonitor::default();
            // The log is busy without a pause, as on a saturated store.
            for _ in 0..3 {
                monitor.begin_log_write(bytes);
                (0..=ms / TICK.as_millis()).for_each(|_| monitor.tick(TICK));
                assert_eq!(monitor.stalled(Work::Log).as_millis(), ms);
                monitor.tracker(Work::Log).advance();
            }
            monitor.tick(TICK);
            assert_eq!(monitor.stalled(Work::Log), Duration::ZERO);
            assert_eq!(monitor.take_late(Work::Log).as_millis(), 3 * late_ms);
            assert_eq!(Work::ALL.map(|work| monitor.take_late(work)), [Duration::ZERO; 5]);
        }
    }
}
