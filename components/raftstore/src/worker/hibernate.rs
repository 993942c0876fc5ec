//! Decides which peers get ticks, and wakes hibernated ones. `docs/internals/hibernation.md` explains the protocol.
//!
//! A peer that has changed counts as awake. The next tick hibernates it again if it is still idle. So other code need
//! not know which peers are hibernated.

use std::collections::BTreeSet;
use std::ops::Bound;

use proto::metapb::Peer as PeerRecord;
use proto::raft_serverpb::{RaftMessage, Signal};
use proto::{PeerId, RegionId, StoreId};

use super::peers::Peers;
use super::sweep::Sweeps;
use crate::context::{Context, Outgoing};
use crate::error::Result;
use crate::peer::Peer;
use crate::peer::ticks::PeerTick;

/// Maximum number of peers that a tick wakes without a request.
pub(crate) const WAKE_MAX: usize = 128;

/// Number of awake peers without a leader at which a tick wakes only one more. Elections that time out under
/// their own load would never end.
const LEADERLESS_MAX: usize = 1024;

/// Which peers of a store get ticks.
#[derive(Debug, Default)]
pub(super) struct Hibernation {
    /// The peers that the next tick visits.
    awake: BTreeSet<RegionId>,
    /// The peers that must wake, each with whether it leads. Followers come first: their regions have no leader.
    queue: BTreeSet<(bool, RegionId)>,
    /// The peers that were leaders at their last tick.
    leaders: BTreeSet<RegionId>,
    /// The peer that was last woken by the *patrol*, a slow round-robin check for removed peers.
    patrolled: Option<RegionId>,
    sweeps: Sweeps,
}

impl Hibernation {
    /// Lets most peers of a starting store wait in the queue, so that their elections do not all begin together.
    pub(super) fn start(&mut self, peers: &mut Peers, context: &Context, out: &mut Outgoing) {
        for peer in peers.iter_mut().skip(WAKE_MAX) {
            if peer.idle_index(context).is_some() {
                peer.hibernate(context, out);
                self.queue.insert((false, peer.region_id()));
            }
        }
        for (_, id) in &self.queue {
            peers.mark_clean(*id);
        }
    }

    pub(super) fn awake<'a>(&self, peers: &'a Peers) -> impl Iterator<Item = &'a Peer> {
        self.awake.iter().filter_map(|id| peers.get(*id))
    }

    pub(super) fn for_each_awake(&self, peers: &mut Peers, mut visit: impl FnMut(&mut Peer)) {
        for id in &self.awake {
            if let Some(peer) = peers.get_mut(*id) {
                visit(peer);
            }
        }
    }

    /// Returns the regions that this store leads, also the hibernated ones.
    pub(super) fn leaders(&self) -> &BTreeSet<RegionId> {
        &self.leaders
    }

    /// Returns whether peers are waiting to be woken.
    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn on_peer_removed(&mut self, id: RegionId) {
        self.leaders.remove(&id);
    }

    /// Lets the next tick visit the peers that have changed.
    pub(super) fn wake_dirty(&mut self, peers: &Peers) {
        self.awake.extend(peers.dirty());
    }

    /// Ticks the peers that must stay awake, and hibernates the others.
    pub(super) fn tick(
        &mut self,
        peers: &mut Peers,
        context: &mut Context,
        out: &mut Outgoing,
    ) -> Result<()> {
        self.queue_affected(peers, context);
        self.wake_queued(peers, context);
        self.patrol(peers, context);
        self.wake_dirty(peers);
        for id in std::mem::take(&mut self.awake) {
            let Some(peer) = peers.get_mut(id) else { continue };
            if context.ticks.hibernate_after.is_some() {
                // A hibernated peer gets no heartbeats, so it relies on the pings between stores to notice a failure.
                let own = context.store.get();
                for other in peer.region().peers.iter().filter(|other| other.store_id != own) {
                    context.liveness.watch(other.on_store());
                }
            }
            let hibernates = peer.may_hibernate(context);
            if hibernates {
                peer.hibernate(context, out);
            } else {
                peer.tick_awake(context, out)?;
            }
            if peer.is_leader() {
                self.leaders.insert(id);
            } else {
                self.leaders.remove(&id);
            }
            if !hibernates {
                peers.mark_dirty(id);
            }
        }
        self.wake_dirty(peers);
        for store in context.liveness.tick() {
            out.messages.push(signal(context.store, store, Signal::Ping));
        }
        Ok(())
    }

    /// Runs the periodic tasks of hibernated leaders that are due.
    pub(super) fn sweep(&mut self, peers: &mut Peers, context: &Context, out: &mut Outgoing) {
        let (is_urgent, tasks) = self.sweeps.tick(&self.leaders, context);
        for (task, due) in tasks {
            // A leader that is awake has its own timers, but lost heartbeats cannot wait for them.
            let includes_awake = is_urgent && task == PeerTick::Heartbeat;
            for id in due {
                let Some(peer) = peers.get_mut(id) else { continue };
                // A leader that waits to be woken may be deposed. Its heartbeat would replace that of its successor.
                if !(peer.is_hibernated() || includes_awake) || self.queue.contains(&(true, id)) {
                    continue;
                }
                peer.on_periodic_task(task, context, out);
                if peer.node.has_ready() {
                    peers.mark_dirty(id);
                }
            }
        }
    }

    /// Queues the hibernated peers of regions with a store that has stopped responding, or has returned.
    fn queue_affected(&mut self, peers: &Peers, context: &mut Context) {
        let changed = context.liveness.take_changed();
        if changed.is_empty() {
            return;
        }
        for peer in peers.iter().filter(|peer| peer.is_hibernated()) {
            if peer.region().peers.iter().any(|member| changed.contains(&member.on_store())) {
                self.queue.insert((peer.is_leader(), peer.region_id()));
            }
        }
    }

    fn wake_queued(&mut self, peers: &mut Peers, context: &Context) {
        if self.queue.is_empty() {
            return;
        }
        let leaderless = self.awake(peers).filter(|peer| peer.leader().is_none()).count();
        let mut room = LEADERLESS_MAX.saturating_sub(leaderless).clamp(1, WAKE_MAX);
        while room > 0
            && let Some((_, id)) = self.queue.pop_first()
        {
            // The store may have returned meanwhile, or another peer has become leader.
            if peers.get(id).is_some_and(|peer| !peer.may_hibernate(context)) {
                util::mark!("a peer wakes without a request");
                peers.mark_dirty(id);
                room -= 1;
            }
        }
    }

    /// Wakes one peer in each election timeout, because it may have missed all messages about its removal.
    /// Also ends the pings to stores that no longer share a region with this one.
    fn patrol(&mut self, peers: &mut Peers, context: &mut Context) {
        let now = context.liveness.now();
        let long = context.ticks.leader_missing;
        if now.is_multiple_of(long) {
            let members = peers.iter().flat_map(|peer| &peer.region().peers);
            context.liveness.watch_only(&members.map(PeerRecord::on_store).collect());
        }
        if !now.is_multiple_of(u64::from(context.config.election_ticks)) {
            return;
        }
        let after = self.patrolled.take().map_or(Bound::Unbounded, Bound::Excluded);
        let Some(peer) = peers.range((after, Bound::Unbounded)).next() else { return };
        let id = peer.region_id();
        self.patrolled = Some(id);
        if peer.hibernated_ticks(context) >= long {
            util::mark!("the patrol wakes a peer");
            wake(peers, id);
        }
    }
}

/// Wakes a peer, which then checks whether it is outdated.
pub(super) fn wake(peers: &mut Peers, id: RegionId) {
    if let Some(peer) = peers.get_mut(id) {
        peer.wake();
    }
    peers.mark_dirty(id);
}

/// Returns a message between two stores that belongs to no region.
pub(super) fn signal(from: StoreId, to: StoreId, signal: Signal) -> RaftMessage {
    RaftMessage {
        from_peer: Some(PeerRecord::new(PeerId::new(0), from)),
        to_peer: Some(PeerRecord::new(PeerId::new(0), to)),
        signal: signal.into(),
        ..RaftMessage::default()
    }
}
