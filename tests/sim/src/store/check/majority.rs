//! The scheduler removes a peer only if the region keeps a working majority.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::metapb::{Peer, Region};

use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "no removal costs a region its majority",
    source: "the invariants in components/scheduler/src/schedule/controller.rs",
};

/// The last time at which each store was running.
#[derive(Debug, Default)]
pub(crate) struct Majority {
    seen: BTreeMap<u64, Duration>,
}

impl Majority {
    /// Records that the store is running.
    pub(crate) fn record_alive(&mut self, store: u64, now: Duration) {
        self.seen.insert(store, now);
    }

    /// Checks a command of the scheduler that removes `gone`. The scheduler cannot detect a failure
    /// immediately, so a store counts as running if it ran within `recovery_timeout`. A peer counts only if it
    /// has data, which it does not lose again.
    pub(crate) fn check(
        &self,
        (region, gone): (&Region, &Peer),
        (now, grace_period): (Duration, Duration),
        has_data: impl Fn(&Peer) -> Verdict<bool>,
    ) -> Verdict {
        let left: Vec<&Peer> = region.voters().filter(|peer| peer.id != gone.id).collect();
        let mut well = Vec::new();
        for peer in &left {
            let is_up =
                self.seen.get(&peer.store_id).is_some_and(|seen| *seen + grace_period >= now);
            if is_up && has_data(peer)? {
                well.push(peer.id);
            }
        }
        PROPERTY.require(region.is_learner(gone.id) || well.len() > left.len() / 2, || {
            format!(
                "without {gone:?}, only the peers {well:?} of {left:?} work in region {}",
                region.id
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_remaining_peers_must_both_be_up_and_initialized() {
        let peers: Vec<Peer> = (1..=3).map(|id| Peer { id, store_id: id }).collect();
        let region = Region::new(1.into(), "", "").with_peers(peers.iter().copied());
        let [second, grace_period] = [1, 5].map(Duration::from_secs);
        let mut checks = Majority::default();
        (1..=3).for_each(|store| checks.record_alive(store, second));
        checks.record_alive(3, 9 * second);
        let check = |now: u32, empty: u64| {
            let has_data = |peer: &Peer| Ok(peer.id != empty);
            checks.check((&region, &peers[0]), (now * second, grace_period), has_data).is_ok()
        };
        assert!(check(6, 0), "store 2 failed just now");
        assert!(!check(7, 0), "store 2 has been down for long");
        assert!(!check(6, 3), "the new peer has no data yet");
        assert!(check(6, 1), "the removed peer needs no data");
    }
}
