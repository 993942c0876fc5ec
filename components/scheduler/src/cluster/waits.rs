//! Distributes the wait-for edges of each store to the other stores, for deadlock detection.
//!
//! Stores repeat their reports every 100 ms, so a new leader needs nothing from the old one.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::StoreId;
use proto::tinykvext::WaitFor;
use util::clock::Instant;

/// How long a report is valid. The stale edges of a failed store must not abort transactions.
const REPORT_LIFE_TIME: Duration = Duration::from_millis(500);

/// Maximum number of edges that are kept per report. A store has fewer waiters.
const WAITS_MAX: usize = 1024;

/// The latest wait-for edges of each store.
#[derive(Debug, Default)]
pub struct WaitForGraph(BTreeMap<StoreId, (Instant, Vec<WaitFor>)>);

impl WaitForGraph {
    /// Replaces the edges of a store, and returns those of all other stores.
    pub fn exchange(
        &mut self,
        store: StoreId,
        mut waits: Vec<WaitFor>,
        now: Instant,
    ) -> Vec<WaitFor> {
        self.0.retain(|id, (reported, _)| *id != store && now.since(*reported) < REPORT_LIFE_TIME);
        let others = self.0.values().flat_map(|(_, waits)| waits).copied().collect();
        waits.truncate(WAITS_MAX);
        waits.shrink_to_fit();
        self.0.insert(store, (now, waits));
        others
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_reaches_other_stores_until_it_is_replaced_or_old() {
        let mut waits = WaitForGraph::default();
        let start = Instant::from_start(Duration::ZERO);
        let wait = |waiter| WaitFor { waiter, holder: 9 };
        waits.exchange(StoreId::new(1), vec![wait(1); 5000], start);
        assert_eq!(waits.exchange(StoreId::new(2), vec![wait(2)], start).len(), WAITS_MAX);
        assert_eq!(waits.exchange(StoreId::new(1), vec![wait(3)], start), [wait(2)]);
        assert_eq!(waits.exchange(StoreId::new(3), Vec::new(), start), [wait(3), wait(2)]);
        assert!(waits.exchange(StoreId::new(3), Vec::new(), start + REPORT_LIFE_TIME).is_empty());
    }
}
