//! Moves the leaders away from a store that is unfit or almost full.
//!
//! Such a store still sends heartbeats, which prevent an election, so it has to transfer its leaders itself. The server
//! decides whether the store is fit (`docs/operate/fitness.md`). Each Raft message carries that verdict, so that the transfers
//! need no scheduler, from which the store may be cut off.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use proto::metapb::Peer as PeerRecord;
use proto::raft_serverpb::{Fitness, RaftMessage};
use proto::{RegionId, StoreId};
use util::disk::Work;

use super::peers::Peers;
use crate::context::Context;
use crate::error::RegionError;
use crate::message::{Admin, Command};

/// Maximum number of leader transfers that begin at one tick.
const TRANSFERS_MAX: usize = 128;

/// A log write hangs, and is not just slow, after this many election timeouts.
const HUNG_AFTER_ELECTIONS: u32 = 5;

/// The fitness of this store and of the others.
#[derive(Debug, Default)]
pub(super) struct Eviction {
    own: Fitness,
    is_almost_full: bool,
    is_drained: bool,
    /// The other stores that are not fit. One that is almost full or drained counts as suspect.
    others: BTreeMap<StoreId, Fitness>,
    /// The regions with a recent transfer. One that fails stops writes, so the next one must not follow immediately.
    transferred: BTreeSet<RegionId>,
    transferred_ticks: u32,
}

impl Eviction {
    /// Counts a tick. Returns whether the state of this store has changed, which the scheduler must learn.
    pub(super) fn tick(&mut self, context: &Context) -> bool {
        self.transferred_ticks += 1;
        if self.transferred_ticks / 2 >= context.config.election_ticks {
            self.transferred_ticks = 0;
            self.transferred.clear();
        }
        let before = (self.own, self.is_almost_full);
        self.own = context.router.fitness();
        self.is_almost_full = context.router.almost_full().load(Ordering::Relaxed);
        self.is_drained = context.router.is_drained();
        before != (self.own, self.is_almost_full)
    }

    pub(super) fn own(&self) -> Fitness {
        self.own
    }

    pub(super) fn is_fit(&self) -> bool {
        self.own == Fitness::Fit
    }

    fn wants_no_leaders(&self) -> bool {
        self.own >= Fitness::Suspect || self.is_almost_full || self.is_drained
    }

    fn fitness_of(&self, peer: PeerRecord) -> Fitness {
        self.others.get(&peer.on_store()).copied().unwrap_or_default()
    }

    /// Adds the state of this store to an outgoing message.
    pub(super) fn stamp(&self, message: &mut RaftMessage) {
        message.is_from_slow_store = self.wants_no_leaders();
        message.set_fitness(self.own);
    }

    /// Records the state of the store that has sent a message.
    pub(super) fn on_message(&mut self, store: StoreId, message: &RaftMessage) {
        let at_best = if message.is_from_slow_store { Fitness::Suspect } else { Fitness::Fit };
        let fitness = message.fitness().max(at_best);
        if fitness == Fitness::Fit {
            self.others.remove(&store);
        } else {
            self.others.insert(store, fitness);
        }
    }

    /// Rejects the commands that the scheduler would not have sent if its knowledge of the stores were current.
    pub(super) fn admit(&self, command: &Command) -> Result<(), RegionError> {
        if let Command::Admin(Admin::TransferLeader { to }) = command
            && self.fitness_of(*to) == Fitness::Unfit
            && !self.wants_no_leaders()
        {
            return Err(RegionError::Busy("the transferee is unfit to lead"));
        }
        // A merge waits for all its stores while the source serves nothing.
        if let Command::Admin(Admin::PrepareMerge { target }) = command {
            let is_slow = |peer: &PeerRecord| self.fitness_of(*peer) >= Fitness::Suspect;
            if self.wants_no_leaders() || target.peers.iter().any(is_slow) {
                return Err(RegionError::Busy(
                    "a merge needs all stores, and one is unfit or full",
                ));
            }
        }
        Ok(())
    }

    /// Transfers leaders to other stores, if this one is unfit or almost full. `leaders` are all regions that it leads.
    pub(super) fn evict_leaders(
        &mut self,
        peers: &mut Peers,
        leaders: &BTreeSet<RegionId>,
        context: &Context,
    ) {
        if self.own != Fitness::Unfit && !self.is_almost_full {
            return;
        }
        // A leader that still serves gives way only to a better store. If its log hangs, any store is better.
        let election_timeout = context.config.tick.get() * context.config.election_ticks;
        let successors: &[Fitness] =
            if context.disk.stalled(Work::Log) < election_timeout * HUNG_AFTER_ELECTIONS {
                &[Fitness::Fit, Fitness::Recovering]
            } else {
                &[Fitness::Fit, Fitness::Recovering, Fitness::Suspect, Fitness::Unfit]
            };
        let limit = self.transferred.len() + TRANSFERS_MAX;
        for &id in leaders {
            if self.transferred.len() < limit
                && let Some(peer) = peers.get_mut(id).filter(|peer| peer.is_leader())
                && let Some(to) = successors.iter().find_map(|&wanted| {
                    peer.best_transferee(context, |to| self.fitness_of(to) == wanted)
                })
                && self.transferred.insert(id)
            {
                util::mark!("an unfit store gives a leader away");
                peer.stay_awake(context);
                peer.propose_own(context, Admin::TransferLeader { to });
                peers.mark_dirty(id);
            }
        }
    }
}
