//! The network between the stores.
//!
//! Each ordered pair of stores has its own link, because the links of real networks may fail in
//! only one direction. A message is lost if its link is cut when the message is sent or when it
//! arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::raft_serverpb::RaftMessage;
use util::Rng;

use super::ends;
use super::settings::{Settings, draw};

/// All links.
#[derive(Debug, Default)]
pub struct Network {
    cut: BTreeSet<(u64, u64)>,
    /// The probability of a loss in addition to that of the settings, in thousandths.
    added_loss: u64,
    /// The arrival time of the last message on each link, if messages must keep their order.
    last: BTreeMap<(u64, u64), Duration>,
}

impl Network {
    /// Cuts or repairs the link from one store to another.
    pub fn set_cut(&mut self, from: u64, to: u64, is_cut: bool) {
        if is_cut {
            self.cut.insert((from, to));
        } else {
            self.cut.remove(&(from, to));
        }
    }

    /// Cuts all links between two groups of stores.
    pub fn partition(&mut self, one: &[u64], other: &[u64]) {
        for (from, to) in one.iter().flat_map(|from| other.iter().map(move |to| (*from, *to))) {
            self.set_cut(from, to, true);
            self.set_cut(to, from, true);
        }
    }

    /// Repairs all links, and ends the loss of [`Network::add_loss`].
    pub fn heal(&mut self) {
        self.cut.clear();
        self.added_loss = 0;
    }

    /// Also drops this many thousandths of the messages that would otherwise arrive.
    pub fn add_loss(&mut self, per_mille: u64) {
        self.added_loss += (1000 - self.added_loss) * per_mille / 1000;
    }

    /// Decides whether a message that is sent now is dropped by a cut or by the added loss.
    pub fn drops(&self, message: &RaftMessage, rng: &mut Rng) -> bool {
        self.cut.contains(&ends(message))
            || (self.added_loss > 0 && rng.chance(self.added_loss, 1000))
    }

    /// Returns whether the link from one store to another is cut.
    pub fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Returns the arrival times of a message that is sent now. The list is empty if the message is
    /// lost.
    pub(crate) fn arrivals(
        &mut self,
        message: &RaftMessage,
        settings: &Settings,
        now: Duration,
        rng: &mut Rng,
    ) -> Vec<Duration> {
        let link = ends(message);
        if self.drops(message, rng) || rng.chance(settings.loss, 1000) {
            return Vec::new();
        }
        let mut arrivals = vec![now + draw(rng, &settings.latency)];
        if !settings.is_reordering {
            let last = self.last.entry(link).or_default();
            arrivals[0] = arrivals[0].max(*last);
            *last = arrivals[0];
        }
        if rng.chance(settings.duplicates, 1000) {
            arrivals.push(arrivals[0] + draw(rng, &settings.latency) * 4);
        }
        if rng.chance(settings.stragglers, 1000) {
            arrivals.push(now + draw(rng, &(Duration::ZERO..Duration::from_secs(30))));
        }
        arrivals
    }
}

#[cfg(test)]
mod tests {
    use proto::metapb::Peer;

    use super::*;

    #[test]
    fn cuts_are_directed_and_losses_add_up() {
        let message = |from, to| RaftMessage {
            from_peer: Some(Peer { id: from, store_id: from }),
            to_peer: Some(Peer { id: to, store_id: to }),
            ..RaftMessage::default()
        };
        let settings = Settings::calm(raftstore::Config::default());
        let mut network = Network::default();
        let mut rng = Rng::new(1);
        let mut arrives = |network: &mut Network, from, to| {
            let now = Duration::ZERO;
            !network.arrivals(&message(from, to), &settings, now, &mut rng).is_empty()
        };
        network.set_cut(1, 2, true);
        assert!(!arrives(&mut network, 1, 2) && arrives(&mut network, 2, 1));
        network.partition(&[1], &[3]);
        assert!(!arrives(&mut network, 1, 3) && !arrives(&mut network, 3, 1));
        network.heal();
        assert!(arrives(&mut network, 1, 2) && arrives(&mut network, 1, 3));
        network.add_loss(100);
        network.add_loss(100);
        let lost = (0..10_000).filter(|_| !arrives(&mut network, 1, 2)).count();
        assert!((1_750..2_050).contains(&lost), "{lost}");
    }
}
