//! Measures the longest time in which no client of a load gets a response.
//!
//! ```text
//!   responses to all clients   | ||| || |                     || |||| |
//!                              begin     '---- the gap ------'        end
//! ```

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use util::Rng;
use util::clock::{Clock, Instant};

use bench::system::{Done, Failure, Perform};
use bench::workload::Operation;

/// Records the responses to clients from now on. Clones share the record.
#[derive(Clone)]
pub(super) struct Progress {
    clock: Arc<dyn Clock>,
    responses: Arc<Mutex<Responses>>,
}

impl Progress {
    /// Creates a record that ends after this time.
    pub(super) fn new(clock: &Arc<dyn Clock>, length: Duration) -> Self {
        let begin = clock.now();
        let responses = Responses::between(begin, begin + length);
        Progress { clock: Arc::clone(clock), responses: Arc::new(Mutex::new(responses)) }
    }

    /// Wraps clients, so that their responses are recorded.
    pub(super) fn over<S>(&self, clients: Vec<S>) -> Vec<Recorded<S>> {
        let recorded = |session| Recorded { session, progress: self.clone() };
        clients.into_iter().map(recorded).collect()
    }

    /// Returns the longest time without a response. The record must have ended.
    pub(super) fn longest_gap(&self) -> Duration {
        self.lock().longest_gap()
    }

    fn lock(&self) -> MutexGuard<'_, Responses> {
        self.responses.lock()
    }
}

/// A client whose responses are recorded.
pub(super) struct Recorded<S> {
    session: S,
    progress: Progress,
}

impl<S: Perform> Perform for Recorded<S> {
    async fn perform(&mut self, operation: Operation, rng: &mut Rng) -> Result<Done, Failure> {
        let done = self.session.perform(operation, rng).await;
        if done.is_ok() {
            let now = self.progress.clock.now();
            self.progress.lock().record(now);
        }
        done
    }
}

/// The longest gap between two responses.
#[derive(Clone, Debug)]
struct Responses {
    last: Instant,
    longest: Duration,
    end: Instant,
}

impl Responses {
    fn between(begin: Instant, end: Instant) -> Self {
        Responses { last: begin, longest: Duration::ZERO, end }
    }

    /// Responses after the end are late ones, and close no gap.
    fn record(&mut self, now: Instant) {
        let now = now.min(self.end);
        self.longest = self.longest.max(now.since(self.last));
        self.last = self.last.max(now);
    }

    fn longest_gap(&mut self) -> Duration {
        self.record(self.end);
        self.longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_may_be_at_the_beginning_or_the_end() {
        let at = |ms| Instant::from_start(Duration::from_millis(ms));
        let cases: [(&[u64], u64); 6] = [
            (&[1100, 1200, 2700, 2800, 3900], 1500),
            (&[1900, 2700, 3800], 1100),
            (&[1100, 1200], 2800),
            (&[2500, 3900], 1500),
            (&[], 3000),
            // Only late responses come after the end.
            (&[2000, 3000, 3900, 6000, 9000], 1000),
        ];
        for (times, expected) in cases {
            let mut responses = Responses::between(at(1000), at(4000));
            for time in times {
                responses.record(at(*time));
            }
            assert_eq!(responses.longest_gap(), Duration::from_millis(expected), "{times:?}");
        }
    }
}
