//! Ticks for the peers that are awake, and waking the others. `docs/hibernation.md` explains the protocol.
//!
//! Whatever changes a peer also puts it among the awake ones. The next tick takes it out again if it may still
//! sleep. So other code need not know which peers sleep.

use std::collections::BTreeSet;
use std::ops::Bound;

use proto::metapb::{Peer as PeerRecord, Region};
use proto::raft_serverpb::{RaftMessage, Signal};
use proto::{PeerId, RegionId, StoreId};

use super::raft::RaftWorker;
use crate::error::Result;
use crate::peer::Peer;
use crate::peer::stale::{self, Verdict};

/// Maximum number of peers that a tick wakes without a request.
pub(crate) const WAKE_MAX: usize = 128;

/// Number of awake peers without a leader at which a tick wakes only one more. Elections that time out under
/// their own load would never end.
const LEADERLESS_MAX: usize = 1024;

/// Which peers of a store get ticks.
#[derive(Debug, Default)]
pub(super) struct Hibernation {
    /// The peers that the next tick visits.
    pub(super) awake: BTreeSet<RegionId>,
    /// The peers that must wake, each with whether it leads. Followers come first: their regions have no leader.
    pub(super) queue: BTreeSet<(bool, RegionId)>,
    /// The peers that were leaders at their last tick.
    pub(super) leaders: BTreeSet<RegionId>,
    /// The peer that the patrol has visited last.
    patrolled: Option<RegionId>,
}

impl RaftWorker {
    /// Returns the regions whose peers sleep.
    pub fn hibernated(&self) -> Vec<RegionId> {
        self.peers.values().filter(|peer| peer.is_hibernated()).map(Peer::region_id).collect()
    }

    pub(super) fn awake_peers(&self) -> impl Iterator<Item = &Peer> {
        self.hibernation.awake.iter().filter_map(|id| self.peers.get(id))
    }

    pub(super) fn for_awake_peers(&mut self, mut visit: impl FnMut(&mut Peer)) {
        for id in &self.hibernation.awake {
            if let Some(peer) = self.peers.get_mut(id) {
                visit(peer);
            }
        }
    }

    /// Lets the next tick visit the peers that have changed.
    pub(super) fn wake_dirty(&mut self) {
        self.hibernation.awake.extend(&self.dirty);
    }

    /// Lets most peers of a store that starts wait in the queue.
    pub(super) fn start_hibernated(&mut self) {
        for (id, peer) in self.peers.iter_mut().skip(WAKE_MAX) {
            if peer.idle_index(&self.context).is_some() {
                peer.hibernate(&self.context, &mut self.out);
                self.dirty.remove(id);
                self.hibernation.queue.insert((false, *id));
            }
        }
    }

    /// Counts a tick for the peers that may not sleep.
    pub(super) fn tick_peers(&mut self) -> Result<()> {
        self.queue_hibernated();
        self.wake_queued();
        self.patrol();
        self.wake_dirty();
        for id in std::mem::take(&mut self.hibernation.awake) {
            let Some(peer) = self.peers.get_mut(&id) else { continue };
            if self.context.ticks.hibernate_after.is_some() {
                let own = self.context.store.get();
                for other in peer.region().peers.iter().filter(|other| other.store_id != own) {
                    self.context.liveness.watch(other.store_id);
                }
            }
            if peer.may_hibernate(&self.context) {
                peer.hibernate(&self.context, &mut self.out);
            } else {
                peer.tick_awake(&self.context, &mut self.out)?;
                self.dirty.insert(id);
            }
            if peer.is_leader() {
                self.hibernation.leaders.insert(id);
            } else {
                self.hibernation.leaders.remove(&id);
            }
        }
        self.wake_dirty();
        for store in self.context.liveness.tick() {
            self.send_signal(store, Signal::Ping);
        }
        Ok(())
    }

    /// Finds the peers that must wake, if a store has fallen silent or has returned.
    fn queue_hibernated(&mut self) {
        let changed = self.context.liveness.take_changed();
        if changed.is_empty() {
            return;
        }
        for (id, peer) in self.peers.iter().filter(|(_, peer)| peer.is_hibernated()) {
            if peer.region().peers.iter().any(|member| changed.contains(&member.store_id)) {
                self.hibernation.queue.insert((peer.is_leader(), *id));
            }
        }
    }

    fn wake_queued(&mut self) {
        if self.hibernation.queue.is_empty() {
            return;
        }
        let leaderless = self.awake_peers().filter(|peer| peer.leader().is_none()).count();
        let mut room = LEADERLESS_MAX.saturating_sub(leaderless).clamp(1, WAKE_MAX);
        while room > 0
            && let Some((_, id)) = self.hibernation.queue.pop_first()
        {
            // The store may have returned meanwhile, or another peer has become leader.
            if self.peers.get(&id).is_some_and(|peer| !peer.may_hibernate(&self.context)) {
                util::mark!("a peer wakes without a request");
                self.dirty.insert(id);
                room -= 1;
            }
        }
    }

    /// Wakes one peer in each election timeout, because it may have missed all messages about its removal.
    /// Also ends the pings to stores that no longer share a region with this one.
    fn patrol(&mut self) {
        let now = self.context.liveness.now();
        let long = self.context.ticks.leader_missing;
        if now.is_multiple_of(long) {
            let members = self.peers.values().flat_map(|peer| &peer.region().peers);
            self.context.liveness.watch_only(&members.map(|member| member.store_id).collect());
        }
        if !now.is_multiple_of(u64::from(self.context.config.election_ticks)) {
            return;
        }
        let after = self.hibernation.patrolled.take().map_or(Bound::Unbounded, Bound::Excluded);
        let Some((id, peer)) = self.peers.range_mut((after, Bound::Unbounded)).next() else {
            return;
        };
        self.hibernation.patrolled = Some(*id);
        if peer.hibernated_ticks(&self.context) >= long {
            util::mark!("the patrol wakes a peer");
            peer.wake();
            self.dirty.insert(*id);
        }
    }

    /// Wakes the peers in a range that another region claims, because they may be outdated.
    pub(super) fn wake_range(&mut self, start: &[u8], end: &[u8]) {
        for id in self.index.overlapping(start, end).map(Region::region_id) {
            self.peers.entry(id).and_modify(Peer::wake);
            self.dirty.insert(id);
        }
    }

    /// Records what a message says about its store. Returns whether the message was only a signal.
    pub(super) fn on_signal(&mut self, envelope: &RaftMessage) -> Result<bool> {
        let (Some(from), Some(to)) = (envelope.from_peer, envelope.to_peer) else {
            return Ok(false);
        };
        if to.store_id != self.context.store.get() || from.store_id == 0 {
            return Ok(false);
        }
        self.context.liveness.heard(from.store_id);
        self.slow_disk.heard(from.store_id, envelope.is_from_slow_store);
        match envelope.signal() {
            Signal::NoSignal => return Ok(false),
            Signal::Ping => self.send_signal(from.store_id, Signal::Pong),
            Signal::Pong => {}
            Signal::WakeUp => self.on_wake_up(envelope, from)?,
        }
        Ok(true)
    }

    fn on_wake_up(&mut self, envelope: &RaftMessage, from: PeerRecord) -> Result<()> {
        let id = RegionId::new(envelope.region_id);
        let Some(peer) = self.peers.get_mut(&id) else { return Ok(()) };
        if peer.region().peers.contains(&from) {
            peer.on_wake_up(&self.context, from.id)?;
            self.dirty.insert(id);
        } else if stale::check_message(envelope, peer.region(), peer.own(), true)
            == Verdict::StaleSender
        {
            // A removed learner requests no votes, so this is how it learns of its removal.
            let epoch = peer.region().epoch();
            self.send_tombstone(envelope, epoch);
        }
        Ok(())
    }

    fn send_signal(&mut self, store: u64, signal: Signal) {
        self.out.messages.push(RaftMessage {
            from_peer: Some(PeerRecord::new(PeerId::new(0), self.context.store)),
            to_peer: Some(PeerRecord::new(PeerId::new(0), StoreId::new(store))),
            signal: signal.into(),
            ..RaftMessage::default()
        });
    }
}
