//! Reads, writes and their latency in the last hour.
//!
//! ```text
//!   counters of each store ──every 10 s──► delta since the last response ──► a point of the charts
//! ```
//!
//! - A store that does not respond adds nothing to a point. Its next response counts as an average since its last one.
//! - If no store responds, the point has no data, and the charts have a gap.
//! - The memory is limited: [`POINTS_MAX`] points, and the last response of each store.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proto::StoreId;
use proto::tinykvext::StoreLoadResponse;
use serde::Serialize;
use util::clock::Instant;
use util::metrics::Counts;

use super::parts::Parts;

/// The time from one point to the next.
pub(super) const PERIOD: Duration = Duration::from_secs(10);

/// Maximum number of points: one hour.
const POINTS_MAX: usize = 360;

/// The latency percentile.
const PERCENT: u64 = 99;

/// The requests that a store has executed since it started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    reads: Counts,
    writes: Counts,
}

/// The load during one period.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
struct Load {
    /// Reads per second.
    reads: f64,
    /// Writes per second.
    writes: f64,
    /// The 99th percentile of the latency of reads in microseconds. `None` without reads.
    read_latency: Option<u64>,
    /// The 99th percentile of the latency of writes in microseconds. `None` without writes.
    write_latency: Option<u64>,
}

/// A point of the charts.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Point {
    /// Milliseconds since the Unix epoch.
    at: u64,
    /// The load of all stores that responded. `None` if no store did.
    load: Option<Load>,
}

/// The load of the last hour.
#[derive(Default)]
pub(super) struct History {
    points: VecDeque<Point>,
    /// The number of the first point.
    first: u64,
    /// The last response of each store.
    last: BTreeMap<StoreId, (Instant, Counters)>,
    /// The load of each store that responded, during the last period.
    stores: BTreeMap<StoreId, Load>,
}

impl From<StoreLoadResponse> for Counters {
    fn from(response: StoreLoadResponse) -> Self {
        let [reads, writes] =
            [response.reads, response.writes].map(|counts| Counts::from_slice(&counts));
        Counters { reads, writes }
    }
}

impl Counters {
    fn since(self, earlier: &Counters) -> Counters {
        let reads = self.reads.since(&earlier.reads);
        let writes = self.writes.since(&earlier.writes);
        Counters { reads, writes }
    }

    fn load(&self, reads: f64, writes: f64) -> Load {
        let latency = |counts: &Counts| {
            let micros = counts.percentile(PERCENT)?.as_micros();
            u64::try_from(micros).ok()
        };
        let read_latency = latency(&self.reads);
        let write_latency = latency(&self.writes);
        Load { reads, writes, read_latency, write_latency }
    }
}

impl History {
    /// Adds a point. `responses` has all stores of the cluster, each with its response and its time, if any.
    pub(super) fn add(
        &mut self,
        wall: Duration,
        responses: BTreeMap<StoreId, Option<(Instant, Counters)>>,
    ) {
        self.last.retain(|store, _| responses.contains_key(store));
        self.stores.clear();
        let is_first = self.last.is_empty();
        let mut all = Counters::default();
        let mut reads = 0.0;
        let mut writes = 0.0;
        for (store, response) in responses {
            let Some((now, requests)) = response else { continue };
            // The first response of a store is only a baseline.
            let Some((before, earlier)) = self.last.insert(store, (now, requests)) else {
                continue;
            };
            let new = requests.since(&earlier);
            let rate = |counts: &Counts| round(per_second(counts.total(), now.since(before)));
            let load = new.load(rate(&new.reads), rate(&new.writes));
            all.reads += new.reads;
            all.writes += new.writes;
            reads += load.reads;
            writes += load.writes;
            self.stores.insert(store, load);
        }
        if is_first {
            return;
        }
        let at = u64::try_from(wall.as_millis()).unwrap_or(u64::MAX);
        let load = (!self.stores.is_empty()).then(|| all.load(reads, writes));
        self.points.push_back(Point { at, load });
        if self.points.len() > POINTS_MAX {
            self.points.pop_front();
            self.first += 1;
        }
    }

    /// Adds the points, and the load of each store, to the state of the pages.
    pub(super) fn put(&self, parts: &mut Parts) {
        for (number, point) in (self.first..).zip(&self.points) {
            parts.put(format!("point/{number}"), point);
        }
        for (store, load) in &self.stores {
            parts.put(format!("load/{store}"), load);
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "nobody makes 2^53 requests in a period")]
pub(super) fn per_second(requests: u64, passed: Duration) -> f64 {
    // Without the lower bound, two responses at the same instant would give an infinite rate.
    requests as f64 / passed.as_secs_f64().max(1.0)
}

/// Rounds a rate for display.
pub(super) fn round(rate: f64) -> f64 {
    (rate * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads and writes per second.
    type Rates = [f64; 2];

    fn rates(load: &Load) -> Rates {
        [load.reads, load.writes]
    }

    /// Adds the responses of stores: reads of up to 10 µs, and writes of up to 20 µs. Returns the rates of the last
    /// point.
    fn add(history: &mut History, second: u64, responses: &[Option<[u64; 2]>]) -> Option<Rates> {
        let now = Instant::from_start(Duration::from_secs(second));
        let respond = |[reads, writes]: [u64; 2]| {
            let reads = vec![reads];
            let writes = vec![0, writes];
            let response = StoreLoadResponse { reads, writes, ..StoreLoadResponse::default() };
            (now, response.into())
        };
        let responses = responses.iter().map(|requests| requests.map(respond));
        history.add(Duration::ZERO, (1..).map(StoreId::new).zip(responses).collect());
        history.points.back()?.load.as_ref().map(rates)
    }

    fn rates_of_stores(history: &History) -> Vec<(u64, Rates)> {
        history.stores.iter().map(|(store, load)| (store.get(), rates(load))).collect()
    }

    #[test]
    fn rate_is_the_delta_since_the_last_response() {
        let mut history = History::default();
        assert_eq!(add(&mut history, 5, &[Some([1000, 1000]), Some([0, 0])]), None);
        assert_eq!(history.points.len(), 0, "the first response is only a baseline");
        let second = add(&mut history, 15, &[Some([1100, 1000]), Some([20, 1])]);
        assert_eq!(second, Some([12.0, 0.1]));
        assert_eq!(rates_of_stores(&history), [(1, [10.0, 0.0]), (2, [2.0, 0.1])]);
        let load = history.points[0].load.as_ref().expect("both stores responded");
        assert_eq!((load.read_latency, load.write_latency), (Some(9), Some(20)));
        let third = add(&mut history, 25, &[Some([1100, 1000]), Some([20, 1])]);
        assert_eq!(third, Some([0.0, 0.0]));
        assert_eq!(history.points[1].load.as_ref().and_then(|load| load.read_latency), None);
    }

    #[test]
    fn a_store_that_restarts_has_no_negative_rate() {
        let mut history = History::default();
        add(&mut history, 0, &[Some([1000, 1000])]);
        assert_eq!(add(&mut history, 10, &[Some([50, 0])]), Some([5.0, 0.0]));
    }

    #[test]
    fn unresponsive_store_leaves_a_gap() {
        let mut history = History::default();
        add(&mut history, 0, &[Some([0, 0]), Some([0, 0])]);
        assert_eq!(add(&mut history, 10, &[Some([100, 0]), None]), Some([10.0, 0.0]));
        assert_eq!(rates_of_stores(&history), [(1, [10.0, 0.0])]);
        assert_eq!(add(&mut history, 20, &[None, None]), None);
        assert_eq!((history.points.len(), rates_of_stores(&history)), (2, vec![]));
        let back = add(&mut history, 30, &[Some([300, 0]), Some([600, 0])]);
        assert_eq!(back, Some([30.0, 0.0]), "the average of the time without responses");
    }

    #[test]
    fn the_history_ends_after_an_hour() {
        let mut history = History::default();
        for number in 0..1000 {
            add(&mut history, 10 * number, &[Some([0, 0])]);
        }
        assert_eq!((history.points.len(), history.first), (POINTS_MAX, 999 - 360));
        // Removed stores are forgotten, too.
        add(&mut history, 10_000, &[]);
        assert!(history.last.is_empty());
    }
}
