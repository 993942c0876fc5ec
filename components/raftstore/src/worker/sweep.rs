//! The periodic work of hibernated leaders, at a cost that does not grow with their number.
//!
//! A hibernated leader gets no ticks. Instead, a cursor for each periodic task goes round all leaders once in the task's period.
//! A cursor visits only so many leaders in a tick, so on a store with very many of them a lap takes longer. A visit
//! wakes a region only if the leader proposes something.

use std::collections::BTreeSet;

use proto::RegionId;

use crate::context::Context;
use crate::peer::ticks::PeerTick;

/// Maximum number of region heartbeats per tick. They carry no new information.
const HEARTBEATS_MAX: u64 = 16;

/// Maximum number of region heartbeats per tick after some were lost. A new scheduler may be waiting for all of them.
const URGENT_HEARTBEATS_MAX: u64 = 512;

/// Minimum number of region heartbeats per tick after some were lost. A new scheduler cannot route a client to a region
/// before its heartbeat.
const URGENT_HEARTBEATS_MIN: u64 = 64;

/// Maximum number of logs, and of sizes, that are checked in a tick.
const CHECKS_MAX: u64 = 128;

/// The cursors of a store.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    logs: Cursor,
    sizes: Cursor,
    reports: Cursor,
    /// The number of urgent heartbeats that are left.
    urgent: usize,
}

#[derive(Debug, Default)]
struct Cursor {
    /// The lowest id that this lap has not visited.
    next: u64,
    /// Credit for visits: each region adds one per tick, and a visit costs as many as the period has ticks.
    credit: u64,
}

impl Cursor {
    /// Returns the regions to visit in this tick.
    fn advance(&mut self, regions: &BTreeSet<RegionId>, period: u64, max: u64) -> Vec<RegionId> {
        self.credit += regions.len() as u64;
        let count = (self.credit / period).min(max).min(regions.len() as u64);
        self.credit %= period;
        let lap = regions.range(RegionId::new(self.next)..).chain(regions);
        let due: Vec<RegionId> = (0..count).zip(lap).map(|(_, id)| *id).collect();
        self.next = due.last().map_or(self.next, |id| id.get().wrapping_add(1));
        due
    }
}

impl Sweeps {
    /// Counts a tick. Returns whether its heartbeats replace lost ones, and the tasks that are due with their regions.
    pub(super) fn tick(
        &mut self,
        leaders: &BTreeSet<RegionId>,
        context: &Context,
    ) -> (bool, [(PeerTick, Vec<RegionId>); 3]) {
        if context.router.take_resend_request() {
            // During the first lap, other stores may still deliver the queued heartbeats of former leaders.
            self.urgent = 2 * leaders.len();
        }
        let is_urgent = self.urgent > 0;
        let ticks = context.ticks;
        let reports = if is_urgent {
            let lap = (leaders.len() as u64).div_ceil(URGENT_HEARTBEATS_MIN);
            self.reports.advance(
                leaders,
                lap.clamp(1, ticks.region_heartbeat),
                URGENT_HEARTBEATS_MAX,
            )
        } else {
            self.reports.advance(leaders, ticks.region_heartbeat, HEARTBEATS_MAX)
        };
        self.urgent = self.urgent.saturating_sub(reports.len());
        let logs = self.logs.advance(leaders, ticks.log_gc, CHECKS_MAX);
        let sizes = self.sizes.advance(leaders, ticks.split_check, CHECKS_MAX);
        let tasks = [
            (PeerTick::Heartbeat, reports),
            (PeerTick::CompactLog, logs),
            (PeerTick::CheckSize, sizes),
        ];
        (is_urgent, tasks)
    }
}
