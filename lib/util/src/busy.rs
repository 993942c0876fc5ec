//! Measures how busy a loop is.
//!
//! A loop works, waits for the disk, or waits for work. If it works or syncs almost all the time,
//! the loop limits the throughput of the store, and its queue will grow soon. This metric shows it
//! minutes before the latencies do.
//!
//! The owner of the loop reports when the activity changes, with a time that it has already read:
//!
//! ```text
//! working   ████      ██            the sum of seconds for each activity; its rate
//! syncing       ███                 over any period is the share in this period
//! waiting          ███  ████
//! ```
//!
//! In addition to the sums, a gauge shows the shares of the last second, for a dashboard without a
//! history.

use std::time::Duration;

use crate::clock::Instant;
use crate::metrics::{FloatCounter, FloatGauge, Registry, Unit};

/// The current activity of a loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// It waits for work: its queues are empty.
    Waiting,
    /// It computes.
    Working,
    /// It waits for a sync.
    Syncing,
}

impl Activity {
    const ALL: [Activity; 3] = [Activity::Waiting, Activity::Working, Activity::Syncing];

    const fn as_str(self) -> &'static str {
        match self {
            Activity::Waiting => "waiting",
            Activity::Working => "working",
            Activity::Syncing => "syncing",
        }
    }
}

/// The shortest time over which shares are computed.
const WINDOW: Duration = Duration::from_secs(1);

/// Measures one loop.
#[derive(Debug)]
pub struct Busy {
    activity: Activity,
    since: Instant,
    window_start: Instant,
    metrics: [ActivityMetrics; 3],
}

/// The metrics of one activity.
#[derive(Debug)]
struct ActivityMetrics {
    total: FloatCounter,
    share: FloatGauge,
    in_window: Duration,
}

impl Busy {
    /// Creates the metrics of a loop that starts to wait at `now`. Their names start with `name`.
    pub fn new(registry: &Registry, name: &str, now: Instant) -> Self {
        let registry = registry.within(name);
        let help = "Time that the loop spent on each activity";
        let totals = registry.family::<FloatCounter>("time", Unit::Seconds, help, "activity");
        let help = "Share of each activity in the last second";
        let shares = registry.family::<FloatGauge>("share", Unit::Ratio, help, "activity");
        let metrics = Activity::ALL.map(|activity| ActivityMetrics {
            total: totals.of(activity.as_str()),
            share: shares.of(activity.as_str()),
            in_window: Duration::ZERO,
        });
        Busy { activity: Activity::Waiting, since: now, window_start: now, metrics }
    }

    /// Reports that the loop starts `activity` at `now`. If the activity is the same as before,
    /// this only updates the metrics.
    pub fn begin(&mut self, activity: Activity, now: Instant) {
        let spent = now.since(self.since);
        let metrics = &mut self.metrics[self.activity as usize];
        metrics.total.inc_by(spent.as_secs_f64());
        metrics.in_window += spent;
        self.activity = activity;
        self.since = now;

        let window = now.since(self.window_start);
        if window >= WINDOW {
            for metrics in &mut self.metrics {
                metrics.share.set(metrics.in_window.as_secs_f64() / window.as_secs_f64());
                metrics.in_window = Duration::ZERO;
            }
            self.window_start = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_and_share_are_recorded_per_activity() {
        let at = |ms| Instant::from_start(Duration::from_millis(ms));
        let registry = Registry::new("tinykv");
        let mut busy = Busy::new(&registry, "raft_loop", at(1000));
        let shows = |line: &str| {
            let text = registry.text();
            assert!(text.contains(&format!("tinykv_raft_loop_{line}\n")), "{line}\n{text}");
        };
        busy.begin(Activity::Working, at(1250));
        busy.begin(Activity::Syncing, at(1500));
        shows("time_seconds_total{activity=\"waiting\"} 0.25");
        shows("time_seconds_total{activity=\"working\"} 0.25");
        shows("share_ratio{activity=\"working\"} 0.0");

        busy.begin(Activity::Waiting, at(3000));
        shows("time_seconds_total{activity=\"syncing\"} 1.5");
        shows("share_ratio{activity=\"working\"} 0.125");
        shows("share_ratio{activity=\"syncing\"} 0.75");

        busy.begin(Activity::Waiting, at(4000));
        shows("share_ratio{activity=\"waiting\"} 1.0");
        shows("share_ratio{activity=\"syncing\"} 0.0");
    }
}
