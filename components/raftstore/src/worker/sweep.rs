//! The periodic work of sleeping leaders, at a cost that does not grow with their number.
//!
//! A sleeping leader gets no ticks. Instead, a cursor for each duty goes round all leaders once in the duty's period.
//! A cursor visits only so many leaders in a tick, so on a store with very many of them a lap takes longer. A visit
//! wakes a region only if the leader proposes something.

use std::collections::BTreeSet;

use proto::RegionId;

use super::raft::RaftWorker;
use crate::peer::ticks::PeerTick;

/// Maximum number of reports in a tick. They only repeat what the scheduler knows.
const REPORTS_MAX: u64 = 16;

/// Maximum number of reports in a tick after some were lost. A new scheduler may be waiting for all of them.
const URGENT_REPORTS_MAX: u64 = 512;

/// Maximum number of logs, and of sizes, that are checked in a tick.
const CHECKS_MAX: u64 = 128;

/// The cursors of a store.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    logs: Cursor,
    sizes: Cursor,
    reports: Cursor,
    /// The number of urgent reports that are left.
    urgent: usize,
}

#[derive(Debug, Default)]
struct Cursor {
    /// The lowest id that this lap has not visited.
    next: u64,
    /// Each region adds one in each tick, and a visit costs the ticks of a period.
    credit: u64,
}

impl Cursor {
    /// Returns the regions to visit in this tick.
    fn advance(&mut self, regions: &BTreeSet<RegionId>, period: u64, max: u64) -> Vec<RegionId> {
        self.credit += regions.len() as u64;
        let count = (self.credit / period).min(max);
        self.credit %= period;
        let lap = regions.range(RegionId::new(self.next)..).chain(regions);
        let due: Vec<RegionId> = (0..count).zip(lap).map(|(_, id)| *id).collect();
        self.next = due.last().map_or(self.next, |id| id.get().wrapping_add(1));
        due
    }
}

impl RaftWorker {
    /// Does the duties of the sleeping leaders whose turn it is.
    pub(super) fn sweep(&mut self) {
        let sweeps = &mut self.sweeps;
        let leaders = &self.hibernation.leaders;
        let ticks = self.context.ticks;
        if self.context.router.take_lost_reports() {
            // During the first lap, other stores may still deliver the queued reports of former leaders.
            sweeps.urgent = 2 * leaders.len();
        }
        let max = if sweeps.urgent > 0 { URGENT_REPORTS_MAX } else { REPORTS_MAX };
        let reports = sweeps.reports.advance(leaders, ticks.region_heartbeat, max);
        sweeps.urgent = sweeps.urgent.saturating_sub(reports.len());
        let logs = sweeps.logs.advance(leaders, ticks.log_gc, CHECKS_MAX);
        let sizes = sweeps.sizes.advance(leaders, ticks.split_check, CHECKS_MAX);
        for (task, due) in [
            (PeerTick::Report, reports),
            (PeerTick::CompactLog, logs),
            (PeerTick::CheckSize, sizes),
        ] {
            for id in due {
                let Some(peer) = self.peers.get_mut(&id) else { continue };
                // A leader that waits to be woken may be deposed. Its report would replace that of its successor.
                if !peer.is_hibernated() || self.hibernation.queue.contains(&(true, id)) {
                    continue;
                }
                peer.on_periodic_task(task, &self.context, &mut self.out);
                if peer.node.has_ready() {
                    self.dirty.insert(id);
                }
            }
        }
    }
}
