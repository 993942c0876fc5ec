//! The time that the leases have waited, for a gateway that starts. This module has no I/O.
//!
//! Without it, a lease that is longer than the uptime of each gateway would never expire. There is one checkpoint for all
//! leases, so its cost does not grow with their number.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use tinykv_client::Timestamp;

/// Old marks are thinned out, until a renewal between two of them loses this fraction of its wait.
const PRECISION: u32 = 8;

/// At least this much [available time](super::deadlines::Deadlines) has passed since a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    since: Timestamp,
    waited: Duration,
}

/// Marks, the oldest first.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Checkpoint(Vec<Mark>);

impl Checkpoint {
    pub(super) fn decode(mut value: Bytes) -> Self {
        let mut marks = Vec::new();
        while let (Ok(since), Ok(millis)) = (value.try_get_u64(), value.try_get_u64()) {
            let waited = Duration::from_millis(millis);
            marks.push(Mark { since: Timestamp::new(since), waited });
        }
        Checkpoint(marks)
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut value = Vec::new();
        for Mark { since, waited } in &self.0 {
            value.put_u64(since.get());
            value.put_u64(u64::try_from(waited.as_millis()).unwrap_or(u64::MAX));
        }
        value.into()
    }

    /// Returns a lower bound of the available time since a renewal.
    pub(super) fn waited_since(&self, renewal: Timestamp) -> Duration {
        let later = self.0.iter().find(|mark| mark.since >= renewal);
        later.map_or(Duration::ZERO, |mark| mark.waited)
    }

    /// Adds available time, which has ended after the timestamp `now`. No lease has a renewal before `oldest`.
    pub(super) fn advance(&mut self, elapsed: Duration, now: Timestamp, oldest: Timestamp) {
        let mut marks = std::mem::take(&mut self.0);
        marks.retain(|mark| mark.since >= oldest);
        for Mark { since, waited } in marks {
            let waited = waited + elapsed;
            if let [.., before, _] = self.0[..]
                && before.waited.saturating_sub(waited) <= waited / PRECISION
            {
                self.0.pop();
            }
            self.0.push(Mark { since, waited });
        }
        self.0.push(Mark { since: now, waited: Duration::ZERO });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the checkpoint after a step of a second at each of the timestamps from 1 to `now`.
    fn checkpoint(now: u64, oldest: u64) -> Checkpoint {
        let mut checkpoint = Checkpoint::default();
        for at in 1..=now {
            checkpoint.advance(SECOND, Timestamp::new(at), Timestamp::new(oldest));
        }
        Checkpoint::decode(checkpoint.encode())
    }

    #[test]
    fn a_wait_is_never_overestimated_and_loses_at_most_an_eighth() {
        let now = 20_000;
        let checkpoint = checkpoint(now, 0);
        assert!(checkpoint.0.len() < 150, "{} marks", checkpoint.0.len());
        for renewal in 1..=now {
            let waited = checkpoint.waited_since(Timestamp::new(renewal)).as_secs();
            let truth = now - renewal;
            assert!((truth - truth / 8..=truth).contains(&waited), "{waited} of {truth}");
        }
        assert_eq!(checkpoint.waited_since(Timestamp::new(now + 1)), Duration::ZERO);
    }

    #[test]
    fn marks_before_all_renewals_are_dropped() {
        let checkpoint = checkpoint(100, 98);
        assert_eq!(checkpoint.0.len(), 3);
        assert_eq!(checkpoint.waited_since(Timestamp::new(98)), 2 * SECOND);
    }
}
