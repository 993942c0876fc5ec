//! What a store does while one of its disks is slow.
//!
//! A slow follower delays no client. A slow leader commits through its followers, but it answers only after it has
//! synced and applied an entry itself. And its heartbeats prevent an election. So it must give its leadership away.
//!
//! A tick is *stuck* if a log write, or a step of the apply worker, has been running since the tick before. The store
//! counts ticks and not time, so that a pause of the whole process does not look like a slow disk.
//!
//! | the store is | when | what it does |
//! |---|---|---|
//! | *stalled* | one step has taken half an election timeout | rejects writes as busy |
//! | *slow* | more than a fifth of the ticks have been stuck for a while | transfers its leaders, and gets no others |
//! | *almost full* | the driver says so | transfers its leaders, also the hibernated ones, and gets no others |

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use proto::RegionId;
use proto::metapb::Peer as PeerRecord;
use proto::raft_serverpb::RaftMessage;
use slog::{info, warn};
use util::progress::StallDetector;

use super::raft::RaftWorker;
use crate::context::Outgoing;
use crate::error::RegionError;
use crate::message::{Admin, Command};

/// What a stuck tick adds to the score. Any other tick subtracts one. A disk that hangs is slow after one election timeout.
const STUCK_WEIGHT: u32 = 4;

/// The highest score, in election timeouts. A store is slow until its score is zero.
const RECOVERY_TIMEOUTS: u32 = 10;

/// Maximum number of leader transfers that begin at one tick.
const TRANSFERS_MAX: usize = 128;

/// Maximum size of the next log write. Beyond it, the store rejects writes and drops appends.
const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// What a store knows about its own disks, and those of other stores.
#[derive(Debug, Default)]
pub(super) struct SlowDisk {
    log: StallDetector,
    apply: StallDetector,
    score: u32,
    is_stalled: bool,
    pub(super) is_slow: bool,
    is_almost_full: bool,
    /// Other stores that are slow or almost full. If all are, leaders stay where they are.
    slow_stores: BTreeSet<u64>,
    /// The regions with a recent transfer. One that fails stops writes, so the next one must not follow at once.
    transferred: BTreeSet<RegionId>,
    transferred_ticks: u32,
}

impl SlowDisk {
    fn tick(&mut self, log: Option<u64>, apply: Option<u64>, election_ticks: u32) {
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

    pub(super) fn wants_no_leaders(&self) -> bool {
        self.is_slow || self.is_almost_full
    }

    /// Records what a message says about its store.
    pub(super) fn heard(&mut self, store: u64, is_slow: bool) {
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
            let is_slow = |peer: &PeerRecord| self.slow_stores.contains(&peer.store_id);
            if must_wait || self.wants_no_leaders() || target.peers.iter().any(is_slow) {
                return Err(RegionError::Busy("a merge needs all stores, and one is slow or full"));
            }
        }
        Ok(())
    }
}

impl RaftWorker {
    /// Counts a tick, after the peers have done so.
    pub(super) fn watch_disks(&mut self) {
        let dropped = self.context.router.take_dropped() + self.out.unpersisted.drop_excess();
        self.metrics.dropped.inc_by(dropped as u64);
        let was_slow = self.slow_disk.is_slow;
        let log = self.metrics.log_steps.running();
        let apply = self.metrics.apply_steps.running();
        self.slow_disk.tick(log, apply, self.context.config.election_ticks);
        let is_slow = self.slow_disk.is_slow;
        if is_slow != was_slow {
            if is_slow {
                warn!(self.context.log, "a disk is slow, the store gives its leaders away");
            } else {
                info!(self.context.log, "the disks are fast again");
            }
            self.metrics.gauges.slow.set(i64::from(is_slow));
            self.report();
        }
        let is_almost_full = self.context.router.almost_full().load(Ordering::Relaxed);
        if std::mem::replace(&mut self.slow_disk.is_almost_full, is_almost_full) != is_almost_full {
            self.report();
        }
        if self.slow_disk.wants_no_leaders() {
            self.give_leaders_away();
        }
    }

    /// Transfers the leaders that have ticked. The others need no disk, but a full store rejects the writes that
    /// would wake them.
    fn give_leaders_away(&mut self) {
        let leaders =
            if self.slow_disk.is_almost_full { &self.hibernation.leaders } else { &self.dirty };
        let mut woken = Vec::new();
        let SlowDisk { log, slow_stores, transferred, .. } = &mut self.slow_disk;
        // A follower that responds is better than a log that hangs, even if it is slow.
        let hangs = log.ticks() >= self.context.config.election_ticks;
        let is_faster = |to: PeerRecord| hangs || !slow_stores.contains(&to.store_id);
        let limit = transferred.len() + TRANSFERS_MAX;
        for id in leaders {
            if transferred.len() < limit
                && let Some(peer) = self.peers.get_mut(id).filter(|peer| peer.is_leader())
                && let Some(to) = peer.best_transferee(&self.context, is_faster)
                && transferred.insert(*id)
            {
                util::mark!("a slow store gives a leader away");
                peer.stay_awake(&self.context);
                peer.propose_own(&self.context, Admin::TransferLeader { to });
                woken.push(*id);
            }
        }
        self.dirty.extend(woken);
    }

    /// Whether a message has entries for which there is no room. The leader will send them again.
    pub(super) fn drops_append(&self, envelope: &RaftMessage) -> bool {
        let drops = self.out.batch.size_bytes() > BACKLOG_BYTES_MAX
            && envelope.message.as_ref().is_some_and(|message| !message.entries.is_empty());
        if drops {
            self.metrics.dropped.inc();
        }
        drops
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_slow_if_its_steps_are_long_and_not_if_they_are_many() {
        for (ticks_of_a_step, slow_at) in [(1, None), (2, Some(25)), (1000, Some(10))] {
            let mut disk = SlowDisk::default();
            let found = (0..1000).find(|tick| {
                disk.tick(None, Some(tick / ticks_of_a_step), 10);
                disk.is_slow
            });
            assert_eq!(found, slow_at, "{ticks_of_a_step}");
        }
    }
}
