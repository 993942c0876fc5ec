//! Finds the timestamp of a time of day.

use std::time::{Duration, UNIX_EPOCH};

use proto::Timestamp;
use proto::tinykvext::TimeSpan;

use crate::error::{Error, Result};

/// Maximum number of spans. Most begin with an election.
const SPANS_MAX: usize = 32;

/// A new span begins if the lead changes by more than this. A burst of timestamps moves it less.
const TOLERANCE_MS: u64 = 60;

/// How far timestamps were ahead of the time of day.
#[derive(Debug, Default)]
pub struct History {
    spans: Vec<TimeSpan>,
    /// Whether the time of day was unknown after the last span.
    is_interrupted: bool,
}

impl History {
    pub(super) fn new(spans: Vec<TimeSpan>) -> Self {
        History { spans, is_interrupted: false }
    }

    pub(super) fn spans(&self) -> &[TimeSpan] {
        &self.spans
    }

    /// Records the physical part of the timestamps at a time of day, which is `None` if the clocks disagree.
    pub fn observe(&mut self, wall_ms: Option<u64>, physical_ms: u64) {
        let was_interrupted = std::mem::replace(&mut self.is_interrupted, wall_ms.is_none());
        let Some(wall_ms) = wall_ms else { return };
        let lead_ms = physical_ms.saturating_sub(wall_ms);
        // If the clocks were set back, a time of day means its last occurrence.
        self.spans.retain(|span| span.start_ms <= wall_ms);
        if let Some(last) = self.spans.last_mut() {
            if !was_interrupted && last.lead_ms.abs_diff(lead_ms) <= TOLERANCE_MS {
                last.end_ms = wall_ms;
                return;
            }
            last.end_ms = last.end_ms.min(wall_ms);
        }
        if self.spans.len() >= SPANS_MAX {
            self.spans.remove(0);
        }
        self.spans.push(TimeSpan { start_ms: wall_ms, end_ms: wall_ms, lead_ms });
    }

    /// Returns the first timestamp at a time of day.
    pub fn resolve(&self, wall_ms: u64) -> Result<u64> {
        let text = |ms| humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms));
        let reason = match (
            self.spans.iter().find(|span| wall_ms <= span.end_ms),
            self.spans.last(),
        ) {
            (Some(span), _) if span.start_ms <= wall_ms => {
                return Ok(Timestamp::from_physical_ms(wall_ms + span.lead_ms).get());
            }
            (Some(next), _) => format!(
                "the cluster has no record of that time; give a timestamp, or the next known time, which is {}",
                text(next.start_ms)
            ),
            (None, Some(last)) if !self.is_interrupted => {
                format!("that time is in the future; it is {} now", text(last.end_ms))
            }
            (None, _) => "the clocks of the machines disagree; give a timestamp instead".to_owned(),
        };
        Err(Error::invalid(reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_gets_the_lead_of_its_span_or_is_rejected() {
        let mut history = History::default();
        for (wall_ms, physical_ms) in [(1000, 1000), (2000, 2001), (3000, 9000), (4000, 10_000)] {
            history.observe(Some(wall_ms), physical_ms);
        }
        let physical = |history: &History, wall_ms| {
            history.resolve(wall_ms).ok().map(|ts| ts / Timestamp::PER_MS)
        };
        for (wall_ms, expected) in
            [(999, None), (1500, Some(1500)), (2500, None), (3500, Some(9500)), (4001, None)]
        {
            assert_eq!(physical(&history, wall_ms), expected, "{wall_ms}");
        }
        history.observe(Some(1200), 11_000);
        history.observe(Some(1600), 11_400);
        assert_eq!(physical(&history, 1500), Some(11_300), "the clocks were set back");
        history.observe(None, 11_500);
        history.observe(Some(1800), 11_600);
        assert_eq!(physical(&history, 1700), None);
    }
}
