//! When a peer may hibernate. A hibernated peer gets no ticks, and handles everything else as usual, so Raft does not
//! know of hibernation. `docs/internals/hibernation.md` explains the protocol.
//!
//! ```text
//!   leader    no requests ── heartbeat, sleep_index 7 ──┐        ┌──► all have agreed: hibernates
//!   follower                       has applied entry 7 ─┴─ response, sleep_index 7; hibernates
//! ```

use std::collections::BTreeSet;

use proto::eraftpb::{Message, MessageType};
use proto::metapb::Peer as PeerRecord;
use proto::raft_serverpb::{RaftMessage, Signal};
use raft::NodeId;
use raft::{Body, FollowerStatus, Role};

use super::propose::is_responsive;
use super::{Peer, at, wants_vote};
use crate::context::{Context, Outgoing};
use crate::error::Result;

/// The hibernation state of a peer. Times are ticks of the store.
#[derive(Debug, Default)]
pub(crate) struct HibernationState {
    is_hibernated: bool,
    /// The last index of the log at which this leader offers to hibernate, or this follower has agreed.
    index: Option<u64>,
    /// The followers that have agreed.
    agreed: BTreeSet<NodeId>,
    /// The time of the last request.
    used_at: u64,
    /// The router's count of the region's reads at the last tick.
    reads: u64,
    /// The time of the last tick or message. The peer has missed all later ticks.
    active_at: u64,
    /// The time of the last message from a leader, or of the last attempt to wake one.
    contact_at: u64,
}

impl HibernationState {
    pub(super) fn new(now: u64) -> Self {
        HibernationState {
            used_at: now,
            active_at: now,
            contact_at: now,
            ..HibernationState::default()
        }
    }

    /// Returns the `sleep_index` for the envelope of a message.
    pub(super) fn index_for(&self, body: &Body) -> u64 {
        let is_heartbeat = matches!(body, Body::Heartbeat { .. } | Body::HeartbeatResponse { .. });
        self.index.filter(|_| is_heartbeat).unwrap_or(0)
    }
}

impl Peer {
    pub(crate) fn is_hibernated(&self) -> bool {
        self.hibernation.is_hibernated
    }

    /// Returns the last index of the log if the peer hibernates, and nothing has woken it since the last tick.
    pub(super) fn hibernated_index(&self) -> Option<u64> {
        self.hibernation.index.filter(|_| self.hibernation.is_hibernated)
    }

    /// Returns the number of ticks that the peer has missed.
    pub(crate) fn hibernated_ticks(&self, context: &Context) -> u64 {
        context.liveness.now().saturating_sub(self.hibernation.active_at)
    }

    /// Ends the agreement to hibernate. The caller marks the peer as changed.
    pub(crate) fn wake(&mut self) {
        self.hibernation.index = None;
        self.hibernation.agreed.clear();
    }

    /// Wakes the peer for a command. A leader then stays awake for `hibernate-after`.
    pub(crate) fn stay_awake(&mut self, context: &Context) {
        self.wake();
        self.hibernation.used_at = context.liveness.now();
    }

    /// Returns the last index of the log, if the peer has no work in progress. Promotions and replacements need ticks.
    pub(crate) fn idle_index(&self, context: &Context) -> Option<u64> {
        let log = self.node.raft().log();
        let is_idle = context.ticks.hibernate_after.is_some()
            && self.stage.is_active()
            && log.applied().min(log.stabled()) == log.last_index()
            && self.waiting() == 0
            && self.region().merge.is_none()
            && !self.region().is_changing_peers()
            && !self.storage().has_snapshot();
        is_idle.then(|| log.last_index())
    }

    /// Returns whether the peer needs no ticks.
    pub(crate) fn may_hibernate(&self, context: &Context) -> bool {
        if self.hibernation.index.is_none() || self.hibernation.index != self.idle_index(context) {
            return false;
        }
        let is_live = |peer: PeerRecord| context.liveness.is_live(peer.on_store());
        if !self.is_leader() {
            return self.leader().is_some_and(is_live);
        }
        let is_present = |id: NodeId| self.find(id).is_some_and(is_live);
        let needs_nothing = |follower: &FollowerStatus| {
            if is_present(follower.id) {
                self.hibernation.agreed.contains(&follower.id)
            } else {
                // Otherwise the leader would later consider this follower a good transferee.
                !is_responsive(context, follower)
            }
        };
        let voters = self.node.raft().voters();
        let has_quorum = voters.iter().filter(|id| is_present(**id)).count() > voters.len() / 2;
        has_quorum && self.node.status().followers.iter().all(needs_nothing)
    }

    /// Records that the peer gets no more ticks.
    pub(crate) fn hibernate(&mut self, context: &Context, out: &mut Outgoing) {
        if !std::mem::replace(&mut self.hibernation.is_hibernated, true) {
            util::mark!("a peer hibernates");
            self.node.limit_cache(0);
            self.send_heartbeat(context, out);
        }
    }

    /// Counts a tick of a peer that may not hibernate.
    pub(crate) fn tick_awake(&mut self, context: &Context, out: &mut Outgoing) -> Result<()> {
        let now = context.liveness.now();
        self.replay_missed_ticks(context, None)?;
        self.hibernation.is_hibernated = false;
        self.hibernation.active_at = now + 1;
        self.tick(context, out)?;
        let Some(hibernate_after) = context.ticks.hibernate_after else { return Ok(()) };
        if !self.is_leader() {
            self.wake_leader(context, out);
            return Ok(());
        }
        // Reads under the lease bypass the peer. If it hibernated despite them, its lease would end, and they would wait.
        let reads = context.router.reads(self.region_id());
        if reads != self.hibernation.reads {
            self.hibernation.reads = reads;
            self.hibernation.used_at = now;
        }
        let index =
            self.idle_index(context).filter(|_| now - self.hibernation.used_at >= hibernate_after);
        if index != self.hibernation.index {
            self.wake();
            self.hibernation.index = index;
        }
        // A follower on an unresponsive store must agree again when the store returns.
        for peer in &self.node.storage().region().peers {
            if !context.liveness.is_live(peer.on_store()) {
                self.hibernation.agreed.remove(&peer.id);
            }
        }
        Ok(())
    }

    /// Asks for heartbeats if they are overdue. A campaign would wake the leader too, but it could also
    /// replace the leader.
    fn wake_leader(&mut self, context: &Context, out: &mut Outgoing) {
        let now = context.liveness.now();
        let is_overdue =
            now - self.hibernation.contact_at > u64::from(context.config.heartbeat_ticks);
        let is_follower = matches!(self.node.raft().role(), Role::Follower(_));
        if !is_overdue || !is_follower || !self.stage.takes_messages() {
            return;
        }
        self.hibernation.contact_at = now;
        let region = self.region();
        let leader = self.leader();
        let others = region.peers.iter().filter(|peer| **peer != self.own);
        for to in others.filter(|peer| leader.is_none_or(|leader| leader == **peer)) {
            out.messages.push(RaftMessage {
                region_id: region.id,
                from_peer: Some(self.own),
                to_peer: Some(*to),
                region_epoch: region.region_epoch,
                signal: Signal::WakeUp.into(),
                ..RaftMessage::default()
            });
        }
    }

    /// Handles the wake-up signal of a peer that receives no messages from a leader.
    pub(crate) fn on_wake_up(&mut self, context: &Context, from: NodeId) -> Result<()> {
        self.replay_missed_ticks(context, Some(from))?;
        self.wake();
        Ok(())
    }

    /// Makes or ends the agreement to hibernate, before Raft handles a message.
    pub(crate) fn negotiate_hibernation(
        &mut self,
        context: &Context,
        message: &Message,
        sleep_index: u64,
    ) -> Result<()> {
        self.replay_missed_ticks(context, wants_vote(message).then_some(message.from))?;
        if matches!(message.msg_type(), MessageType::MsgHeartbeat | MessageType::MsgAppend) {
            self.hibernation.contact_at = context.liveness.now();
        }
        let agrees = sleep_index != 0
            && message.term == self.term()
            && self.idle_index(context) == Some(sleep_index);
        if agrees && message.msg_type() == MessageType::MsgHeartbeat {
            self.hibernation.index = Some(sleep_index);
        } else if !self.is_leader() || message.term > self.term() {
            self.wake();
        } else if agrees && self.region().peers.iter().any(|peer| peer.id == message.from) {
            self.hibernation.agreed.insert(message.from);
        } else {
            self.hibernation.agreed.remove(&message.from);
        }
        Ok(())
    }

    /// Gives a follower the ticks that it has missed since its leader was last known to be alive, so that hibernation
    /// does not delay an election. `leaderless` is a peer that has just shown that it does not lead.
    fn replay_missed_ticks(&mut self, context: &Context, leaderless: Option<NodeId>) -> Result<()> {
        // These ticks have really passed since this peer last supported a lease.
        let missed = self.hibernated_ticks(context).min(context.config.election_ticks.into());
        self.hibernation.active_at = context.liveness.now();
        if missed == 0 || self.is_leader() || !self.stage.takes_messages() {
            return Ok(());
        }
        let leader = self.leader().filter(|leader| Some(leader.id) != leaderless);
        let idle = leader.map_or(missed, |leader| context.liveness.idle_ticks(leader.on_store()));
        for _ in 0..missed.min(idle) {
            util::mark!("a follower makes up a tick after its hibernation");
            self.node.tick().map_err(at(self.region_id()))?;
        }
        Ok(())
    }
}
