//! The simulated network, and the messages in transit.
//!
//! Each ordered pair of machines has its own link, because the links of real networks may fail in
//! only one direction. A link may lose, repeat and reorder messages. It may be *cut*, so that all
//! messages are lost, or *clogged*, so that all messages wait and arrive late. The network also
//! keeps a few old messages, which arrive long after they were sent.

use std::collections::VecDeque;

use raft::{Message, NodeId};
use util::Rng;

use super::machine::{MACHINES_MAX, slot};
use super::params::Params;

/// The maximum number of messages on one link. Further messages are lost, as in any transport with
/// a limit.
const LINK_MAX: usize = 96;

/// The maximum number of old messages that are kept.
const KEPT_MAX: usize = 32;

#[derive(Default)]
struct Link {
    queue: VecDeque<Message>,
    is_cut: bool,
    is_clogged: bool,
    /// The index of the link in `ready`.
    idx: Option<usize>,
}

/// All links.
pub(crate) struct Network {
    links: Vec<Link>,
    /// The links that can deliver a message now.
    ready: Vec<usize>,
    kept: Vec<Message>,
}

/// The fate of the next message.
pub(crate) enum Fate {
    /// The message arrives.
    Arrives(Message),
    /// The message is lost.
    Lost(Message),
}

impl Network {
    pub(crate) fn new() -> Self {
        let links = std::iter::repeat_with(Link::default).take(MACHINES_MAX * MACHINES_MAX);
        Network { links: links.collect(), ready: Vec::new(), kept: Vec::new() }
    }

    /// Adds `message` to its link.
    pub(crate) fn send(&mut self, message: Message) {
        let number = link(slot(message.from), slot(message.to));
        let link = &mut self.links[number];
        if link.is_cut {
            return;
        }
        if link.queue.len() >= LINK_MAX {
            link.queue.pop_front();
        }
        link.queue.push_back(message);
        self.settle(number);
    }

    /// Returns the next message of a random link.
    pub(crate) fn take(&mut self, rng: &mut Rng, params: &Params) -> Option<Fate> {
        let number = *rng.pick(&self.ready)?;
        let link = &mut self.links[number];
        let window = (link.queue.len() as u64).min(params.reorder_window);
        let idx = usize::try_from(rng.below(window)).expect("a window is small");
        let message = link.queue.remove(idx).expect("a ready link has messages");
        // One random number decides on loss and duplication, in hundredths of a percent.
        let dice = rng.below(10_000);
        let loss = dice / 100;
        let repeat = dice % 100;
        let is_lost = link.is_cut || loss < params.loss_percent;
        if !is_lost && repeat < params.duplicate_percent {
            link.queue.push_back(message.clone());
            if repeat.is_multiple_of(4) {
                self.keep(rng, message.clone());
            }
        }
        self.settle(number);
        Some(if is_lost { Fate::Lost(message) } else { Fate::Arrives(message) })
    }

    fn keep(&mut self, rng: &mut Rng, message: Message) {
        if self.kept.len() < KEPT_MAX {
            self.kept.push(message);
        } else {
            let idx = usize::try_from(rng.below(KEPT_MAX as u64)).expect("few are kept");
            self.kept[idx] = message;
        }
    }

    /// Returns a message that was already delivered some time ago.
    pub(crate) fn take_old(&mut self, rng: &mut Rng) -> Option<Message> {
        rng.pick(&self.kept).cloned()
    }

    /// Cuts or repairs the link from one machine to another.
    pub(crate) fn set_cut(&mut self, from: usize, to: usize, is_cut: bool) {
        self.links[link(from, to)].is_cut = is_cut;
    }

    /// Blocks or opens all links of a machine.
    pub(crate) fn set_clogged(&mut self, machine: usize, is_clogged: bool) {
        for other in 0..MACHINES_MAX {
            for number in [link(machine, other), link(other, machine)] {
                self.links[number].is_clogged = is_clogged;
                self.settle(number);
            }
        }
    }

    /// Repairs all links. Messages in transit stay in transit.
    pub(crate) fn heal(&mut self) {
        for number in 0..self.links.len() {
            self.links[number].is_cut = false;
            self.links[number].is_clogged = false;
            self.settle(number);
        }
    }

    /// Removes all messages to a machine that was stopped permanently.
    pub(crate) fn forget(&mut self, id: NodeId) {
        for other in 0..MACHINES_MAX {
            let number = link(other, slot(id));
            self.links[number].queue.clear();
            self.settle(number);
        }
    }

    /// Updates `ready` after a change of the link.
    fn settle(&mut self, number: usize) {
        let link = &mut self.links[number];
        let is_ready = !link.is_clogged && !link.queue.is_empty();
        match (is_ready, link.idx) {
            (true, None) => {
                link.idx = Some(self.ready.len());
                self.ready.push(number);
            }
            (false, Some(idx)) => {
                link.idx = None;
                self.ready.swap_remove(idx);
                if let Some(moved) = self.ready.get(idx) {
                    self.links[*moved].idx = Some(idx);
                }
            }
            (true, Some(_)) | (false, None) => {}
        }
    }
}

fn link(from: usize, to: usize) -> usize {
    from * MACHINES_MAX + to
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::Body;

    fn message(from: NodeId, to: NodeId, round: u64) -> Message {
        Message {
            from,
            to,
            term: 1,
            body: Body::HeartbeatResponse { round, is_installing: false, lease_duration: 0 },
        }
    }

    fn quiet() -> Params {
        let mut params = Params::draw(&mut Rng::new(1), 0);
        params.loss_percent = 0;
        params.duplicate_percent = 0;
        params.reorder_window = 1;
        params
    }

    fn take(network: &mut Network, params: &Params) -> Option<Message> {
        match network.take(&mut Rng::new(2), params)? {
            Fate::Arrives(message) => Some(message),
            Fate::Lost(_) => None,
        }
    }

    #[test]
    fn a_clogged_link_keeps_messages_and_a_cut_link_loses_them() {
        let mut network = Network::new();
        network.send(message(1, 2, 1));
        network.set_clogged(1, true);
        assert_eq!(take(&mut network, &quiet()), None);
        network.set_clogged(1, false);
        assert_eq!(take(&mut network, &quiet()), Some(message(1, 2, 1)));
        network.set_cut(0, 1, true);
        network.send(message(1, 2, 2));
        network.send(message(2, 1, 3));
        assert_eq!(take(&mut network, &quiet()), Some(message(2, 1, 3)));
        assert_eq!(take(&mut network, &quiet()), None);
    }

    #[test]
    fn a_duplicate_arrives_later() {
        let mut network = Network::new();
        network.send(message(1, 2, 1));
        let mut params = quiet();
        params.duplicate_percent = 100;
        assert_eq!(take(&mut network, &params), Some(message(1, 2, 1)));
        assert_eq!(take(&mut network, &quiet()), Some(message(1, 2, 1)));
        assert_eq!(take(&mut network, &quiet()), None);
    }

    #[test]
    fn a_link_has_a_limit() {
        let mut network = Network::new();
        (0..=LINK_MAX as u64).for_each(|round| network.send(message(1, 2, round)));
        assert_eq!(take(&mut network, &quiet()), Some(message(1, 2, 1)), "the oldest is lost");
    }
}
