//! The clock by which raw keys expire.
//!
//! It must never go back, or an expired key would return. So it has a window on disk, as timestamps have. But a new
//! leader does not continue from the end of that window, because these leads would add up. Its clock *stands* there
//! until the time has caught up.

use proto::schedulerpb::ExpiryTime;
use proto::tinykvext::TimeRecord;
use util::clock::Instant;

use super::TimeOfDay;
use crate::time::tso::ms;

const WINDOW_MS: u64 = 1000;

/// A new leader tells no time while the end of the last window is further ahead than this.
const EARLY_MAX_MS: u64 = 500;

/// The expiry clock of one leader.
#[derive(Debug, Default)]
pub struct ExpiryClock {
    /// A moment, and a time that had certainly been reached then.
    anchor: (Instant, u64),
    /// The last time that this leader has told, or that its predecessor may have.
    floor_ms: u64,
    /// The end of the window on disk.
    end_ms: u64,
}

impl ExpiryClock {
    pub(super) fn new(saved: &TimeRecord, time: TimeOfDay) -> Self {
        let end_ms = saved.expiry_end_ms;
        ExpiryClock { anchor: (time.now, saved.expiry_ms), floor_ms: end_ms, end_ms }
    }

    fn advance(&mut self, time: TimeOfDay) -> u64 {
        let (moment, then_ms) = self.anchor;
        let monotonic_ms = then_ms + ms(time.now.since(moment));
        let wall_ms = time.earliest().wall_ms;
        if wall_ms > monotonic_ms {
            self.anchor = (time.now, wall_ms);
        }
        wall_ms.max(monotonic_ms)
    }

    /// Returns the present time, and the end of a new window.
    pub(super) fn next_window(&mut self, time: TimeOfDay) -> (u64, u64) {
        let now_ms = self.advance(time);
        (now_ms, self.end_ms.max(now_ms + WINDOW_MS))
    }

    /// Extends the window, after its new end was saved.
    pub fn extended(&mut self, end_ms: u64) {
        self.end_ms = end_ms;
    }

    /// Returns the time, unless it could make a key expire early.
    pub fn read(&mut self, time: TimeOfDay) -> Option<ExpiryTime> {
        let (_, latest_ms) = time.bounds?;
        let now_ms = self.advance(time);
        if now_ms + EARLY_MAX_MS < self.floor_ms {
            return None;
        }
        // Threads may arrive in another order than they have read their clocks.
        self.floor_ms = now_ms.clamp(self.floor_ms, self.end_ms);
        Some(ExpiryTime {
            earliest_ms: self.floor_ms,
            latest_ms: latest_ms.max(now_ms).max(self.floor_ms),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::time::LeaderTime;

    proptest! {
        /// Each step lets some time pass, may elect a leader, and may save a record. One clock may be far behind.
        #[test]
        fn expiry_time_is_monotonic_and_never_early(steps in prop::collection::vec((0..700_u64, any::<[bool; 3]>()), 200)) {
            let mut true_ms = 1_000_000;
            let mut saved = TimeRecord::default();
            let mut leader = LeaderTime::default();
            let mut elected_ms = true_ms;
            let mut last_ms = 0;
            for (passed_ms, [elects, saves, is_behind]) in steps {
                true_ms += passed_ms;
                let bounds = Some((if is_behind { 1 } else { true_ms }, true_ms));
                let time = TimeOfDay { now: Instant::from_start(Duration::from_millis(true_ms)), bounds };
                if elects {
                    leader = LeaderTime::new(saved.clone(), time);
                    elected_ms = true_ms;
                }
                if elects || saves {
                    saved = leader.record(time);
                    leader.expiry.extended(saved.expiry_end_ms);
                }
                let Some(read) = leader.expiry.read(time) else {
                    prop_assert!(true_ms - elected_ms < WINDOW_MS - EARLY_MAX_MS);
                    continue;
                };
                prop_assert!((last_ms..=true_ms + EARLY_MAX_MS).contains(&read.earliest_ms));
                prop_assert!(read.latest_ms >= true_ms);
                last_ms = read.earliest_ms;
            }
        }
    }
}
