//! Estimates how far a repair or a rebalancing is, for `status`.
//!
//! The scheduler has no plan, because it decides each move by itself. So it counts the replicas that are still in the wrong
//! place, and expects that number to keep falling as fast as it has since its peak.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::StoreId;
use proto::tinykvext::{MoveProgress, SchedulingStatus};
use util::clock::Instant;

use super::Context;
use super::operator::Kind;

/// How often the status is updated.
const PERIOD: Duration = Duration::from_secs(1);

/// The work is over after this time without a move. A balancer pauses for up to five seconds between two moves.
const QUIET: Duration = Duration::from_secs(6);

/// Keeps the status up to date.
#[derive(Debug, Default)]
pub struct ProgressTracker {
    status: SchedulingStatus,
    obstacles: BTreeMap<StoreId, String>,
    due: Instant,
    repair: Option<Episode>,
    rebalancing: Option<Episode>,
}

/// A time in which moves of one kind follow each other.
#[derive(Clone, Copy, Debug)]
struct Episode {
    /// The highest number of replicas that were left to move, and when it was reached.
    peak: u64,
    peak_at: Instant,
    last_move_at: Instant,
}

impl ProgressTracker {
    /// Returns the status of at most a second ago.
    pub fn status(&self) -> SchedulingStatus {
        self.status
    }

    /// Returns the damaged stores whose replicas could not move at that time, each with the reason.
    pub fn obstacles(&self) -> &BTreeMap<StoreId, String> {
        &self.obstacles
    }

    pub(super) fn tick(&mut self, context: &Context<'_>) {
        let now = context.view.now;
        if now < self.due {
            return;
        }
        self.due = now + PERIOD;
        let running = |kind: Kind| {
            let of_kind = context.operators.iter().filter(|it| it.kind.contains(kind));
            of_kind.filter(|it| it.adds_peer()).count() as u64
        };
        let repairs = running(Kind::REPLICA);
        let left_to_repair = context.peers_to_repair().max(repairs);
        let moves = running(Kind::BALANCE);
        let left_to_move = context.peers_to_balance() + moves;
        self.obstacles = context.evacuation_obstacles();
        self.status = SchedulingStatus {
            repair: advance(&mut self.repair, repairs, left_to_repair, now),
            rebalancing: advance(&mut self.rebalancing, moves, left_to_move, now),
            bottleneck: context.bottleneck(),
        };
    }
}

/// Begins, continues or ends an episode, and returns its progress.
fn advance(
    episode: &mut Option<Episode>,
    running: u64,
    left: u64,
    now: Instant,
) -> Option<MoveProgress> {
    episode.take_if(|it| left == 0 || now.since(it.last_move_at) > QUIET);
    if running > 0 {
        let new = Episode { peak: left, peak_at: now, last_move_at: now };
        episode.get_or_insert(new).last_move_at = now;
    }
    let episode = episode.as_mut()?;
    if left > episode.peak {
        episode.peak = left;
        episode.peak_at = now;
    }
    let done = episode.peak - left;
    let seconds = now.since(episode.peak_at).as_secs();
    let seconds_left = if done == 0 { 0 } else { (seconds * left).div_ceil(done) };
    Some(MoveProgress { done, left, seconds_left })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_the_speed_since_the_peak() {
        let mut episode = None;
        for (second, running, left, expected) in [
            (0, 0, 50, None),
            (1, 2, 100, Some((0, 100, 0))),
            (3, 2, 120, Some((0, 120, 0))),
            (8, 0, 100, Some((20, 100, 25))),
            (9, 2, 60, Some((60, 60, 6))),
            (16, 0, 3, None),
        ] {
            let now = Instant::from_start(Duration::from_secs(second));
            let found = advance(&mut episode, running, left, now);
            assert_eq!(found.map(|it| (it.done, it.left, it.seconds_left)), expected, "{second}");
        }
    }
}
