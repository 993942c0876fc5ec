//! Slow disk detection and leader eviction.
//!
//! A slow follower delays no client. A slow leader commits through its followers, but it responds only after it has
//! synced and applied an entry itself. And its heartbeats prevent an election. So it must transfer its leadership.
//!
//! A tick is *stuck* if a log write, or a step of the apply worker, has been running since the tick before. The store
//! counts ticks and not time, so that a pause of the whole process does not look like a slow disk.
//!
//! | the store is | when | what it does |
//! |---|---|---|
//! | *stalled* | one step has taken half an election timeout | rejects writes as busy |
//! | *slow* | more than a fifth of the ticks have been stuck for a while | transfers its leaders, and gets no others |
//! | *almost full* | the server reports it | transfers its leaders, also the hibernated ones, and gets no others |

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use proto::metapb::Peer as PeerRecord;
use proto::raft_serverpb::RaftMessage;
use proto::{RegionId, StoreId};
use slog::{info, warn};
use util::progress::StallDetector;

use super::peers::Peers;
use crate::context::{Context, DiskProgress, Outgoing};
use crate::error::RegionError;
use crate::message::{Admin, Command};

/// The score increment of a stuck tick. Any other tick subtracts one. A hung disk is slow after one election timeout.
const STUCK_WEIGHT: u32 = 4;

/// The highest score, in election timeouts. A store is slow until its score is zero.
const RECOVERY_TIMEOUTS: u32 = 10;

/// Maximum number of leader transfers that begin at one tick.
const TRANSFERS_MAX: usize = 128;

/// Maximum size of the next log write. Beyond it, the store rejects writes and drops appends.
const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// The disk health of this store, and of other stores.
#[derive(Debug, Default)]
pub(super) struct SlowDisk {
    log: StallDetector,
    apply: StallDetector,
    score: u32,
    is_stalled: bool,
    is_slow: bool,
    is_almost_full: bool,
    /// Other stores that are slow or almost full. If all are, leaders stay where they are.
    slow_stores: BTreeSet<StoreId>,
    /// The regions with a recent transfer. One that fails stops writes, so the next one must not follow immediately.
    transferred: BTreeSet<RegionId>,
    transferred_ticks: u32,
}

impl SlowDisk {
    /// Counts a tick. Returns whether the state of the disks has changed, which the scheduler must learn.
    pub(super) fn tick(&mut self, context: &Context) -> bool {
        let was_slow = self.is_slow;
        let DiskProgress { log, apply } = &context.disk_progress;
        self.update_score(log.running(), apply.running(), context.config.election_ticks);
        match (was_slow, self.is_slow) {
            (false, true) => warn!(context.log, "a disk is slow, the store evicts its leaders"),
            (true, false) => info!(context.log, "the disks are fast again"),
            (false, false) | (true, true) => {}
        }
        let was_almost_full = self.is_almost_full;
        self.is_almost_full = context.router.almost_full().load(Ordering::Relaxed);
        was_slow != self.is_slow || was_almost_full != self.is_almost_full
    }

    fn update_score(&mut self, log: Option<u64>, apply: Option<u64>, election_ticks: u32) {
        let stuck = self.log.tick(log).max(self.apply.tick(apply));
        self.is_stalled = stuck >= election_ticks.div_ceil(2);
        let score =
            if stuck > 0 { self.score + STUCK_WEIGHT } else { self.score.saturating_sub(1) };
        self.score = score.min(election_ticks.saturating_mul(RECOVERY_TIMEOUTS));
        self.is_slow = score / STUCK_WEIGHT >= election_ticks || (self.is_slow && score > 0);
        self.transferred_ticks += 1;
        if self.transferred_ticks / 2 >= election_ticks {
            self.transferred_ticks = 0;
            self.transferred.clear();
        }
    }

    pub(super) fn is_slow(&self) -> bool {
        self.is_slow
    }

    pub(super) fn wants_no_leaders(&self) -> bool {
        self.is_slow || self.is_almost_full
    }

    /// Records whether the sender of a message is slow.
    pub(super) fn on_message(&mut self, store: StoreId, is_slow: bool) {
        if is_slow {
            self.slow_stores.insert(store);
        } else {
            self.slow_stores.remove(&store);
        }
    }

    /// Rejects a write that would wait for long. Its client may safely repeat it, unlike after a timeout.
    pub(super) fn admit(&self, command: &Command, out: &Outgoing) -> Result<(), RegionError> {
        let must_wait = self.is_stalled || out.batch.size_bytes() > BACKLOG_BYTES_MAX;
        if must_wait && matches!(command, Command::Write(_)) {
            util::mark!("a write is rejected because a disk stalls");
            return Err(RegionError::Busy("a disk of the store does not keep up"));
        }
        // A merge waits for all its stores while the source serves nothing. The scheduler's knowledge may be old.
        if let Command::Admin(Admin::PrepareMerge { target }) = command {
            let is_slow = |peer: &PeerRecord| self.slow_stores.contains(&peer.on_store());
            if must_wait || self.wants_no_leaders() || target.peers.iter().any(is_slow) {
                return Err(RegionError::Busy("a merge needs all stores, and one is slow or full"));
            }
        }
        Ok(())
    }

    /// Transfers leaders to other stores, if this one is slow or almost full. `leaders` are all regions that it leads.
    pub(super) fn evict_leaders(
        &mut self,
        peers: &mut Peers,
        leaders: &BTreeSet<RegionId>,
        context: &Context,
    ) {
        if !self.wants_no_leaders() {
            return;
        }
        // Hibernated leaders need no disk. But a full store rejects the writes that would wake them.
        let candidates = if self.is_almost_full { leaders } else { &peers.dirty().clone() };
        // A follower that responds is better than a log that hangs, even if it is slow.
        let hangs = self.log.ticks() >= context.config.election_ticks;
        let is_faster = |to: PeerRecord| hangs || !self.slow_stores.contains(&to.on_store());
        let limit = self.transferred.len() + TRANSFERS_MAX;
        for &id in candidates {
            if self.transferred.len() < limit
                && let Some(peer) = peers.get_mut(id).filter(|peer| peer.is_leader())
                && let Some(to) = peer.best_transferee(context, is_faster)
                && self.transferred.insert(id)
            {
                util::mark!("a slow store gives a leader away");
                peer.stay_awake(context);
                peer.propose_own(context, Admin::TransferLeader { to });
                peers.mark_dirty(id);
            }
        }
    }
}

/// Returns whether a message has entries for which there is no room. The leader will send them again.
pub(super) fn drops_append(envelope: &RaftMessage, out: &Outgoing) -> bool {
    out.batch.size_bytes() > BACKLOG_BYTES_MAX
        && envelope.message.as_ref().is_some_and(|message| !message.entries.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_steps_make_a_store_slow_but_many_do_not() {
        for (ticks_of_a_step, slow_at) in [(1, None), (2, Some(25)), (1000, Some(10))] {
            let mut disk = SlowDisk::default();
            let found = (0..1000).find(|tick| {
                disk.update_score(None, Some(tick / ticks_of_a_step), 10);
                disk.is_slow
            });
            assert_eq!(found, slow_at, "{ticks_of_a_step}");
        }
    }
}
