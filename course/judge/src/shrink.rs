//! Removes events and members from a history, as long as it still fails.
//!
//! Any list of events is a legal run, so any failure of a shorter one is a real failure too, even of another rule.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use test_support::trace::catch_silently;

use crate::network::Address;
use crate::simulation::{AnyEvent, AnySetup, Cause, History, HistoryOf, Simulation};

/// Up to this length, each pair of events is tried.
const PAIRS_EVENTS_MAX: usize = 60;

/// Some events of a history, each with its position in it.
type Selection<W> = Vec<(usize, <W as Simulation>::Event)>;

/// What happens to a delivery whose message is no longer sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Orphans {
    /// It is left out, so that the removal of an event removes its consequences.
    Skip,
    /// It delivers the latest message of its link, so that one message does the work of two.
    Adopt,
}

/// Plays some events of a history.
pub(crate) fn replay<W: Simulation>(
    simulation: &mut W,
    setup: W::Setup,
    events: impl IntoIterator<Item = (usize, W::Event)>,
    orphans: Orphans,
) {
    let mut new_positions = BTreeMap::new();
    for (position, mut event) in events {
        if let Cause::Message(address) = event.cause() {
            let moved =
                new_positions.get(&address.cause).map(|&cause| Address { cause, ..address });
            let mut found = moved.filter(|address| simulation.network().get(*address).is_some());
            if found.is_none() && orphans == Orphans::Adopt {
                found = simulation.network().latest(address.from, address.to);
            }
            let Some(address) = found else { continue };
            event = W::Event::deliver(address);
        }
        let new_position = simulation.events().len();
        if !setup.has_clocks() {
            // The run has no time of its own, so the page gets a millisecond for each event.
            let time = Duration::from_millis(new_position as u64);
            simulation.record(|trace| trace.recording.set_time(time));
        }
        if simulation.play(event) {
            new_positions.insert(position, new_position);
        }
    }
}

/// Returns a short history that fails, unless these events pass, and the solution recovers after them.
pub(crate) fn shrink<W: Simulation>(setup: W::Setup, failed: &W) -> Option<HistoryOf<W>> {
    let events = failed.events().to_vec();
    let idle = idle_events(&events, failed.changes());
    let all: Selection<W> = events.iter().copied().enumerate().collect();
    let mut shrinker =
        Shrinker::<W> { best: History { setup, events, has_recovery: true }, played: 0 };
    shrinker.best = shrinker.failure(setup, &all, Orphans::Skip)?;
    // Most events of a long run are of these two kinds, and each attempt with them would be slow.
    shrinker.remove_where(|position, _| idle.get(position) == Some(&true));
    shrinker.remove_where(|_, event| event.cause() == Cause::Tick);
    loop {
        let before = shrinker.cost();
        shrinker.remove_ranges();
        shrinker.remove_members();
        if shrinker.cost() == before {
            shrinker.remove_pairs();
        }
        if shrinker.cost() == before {
            return Some(shrinker.best);
        }
    }
}

/// Returns for each event whether it is a timeout that has changed nothing, or follows from one: mostly a heartbeat.
fn idle_events(events: &[impl AnyEvent], changes: &[usize]) -> Vec<bool> {
    let mut origins = Vec::with_capacity(events.len());
    for (position, event) in events.iter().enumerate() {
        origins.push(if let Cause::Message(address) = event.cause() {
            origins[address.cause]
        } else {
            position
        });
    }
    let last = origins.last();
    let active: BTreeSet<usize> =
        changes.iter().map(|it| &origins[*it]).chain(last).copied().collect();
    let is_idle = |origin: usize| {
        matches!(events[origin].cause(), Cause::Timeout | Cause::Tick) && !active.contains(&origin)
    };
    origins.iter().copied().map(is_idle).collect()
}

struct Shrinker<W: Simulation> {
    /// The shortest history that is known to fail.
    best: HistoryOf<W>,
    /// The number of events in all attempts so far.
    played: usize,
}

impl<W: Simulation> Shrinker<W> {
    fn cost(&self) -> (u64, usize) {
        (self.best.setup.size(), self.best.events.len())
    }

    /// Plays events. If they fail, returns those that have had an effect.
    fn failure(
        &mut self,
        setup: W::Setup,
        events: &Selection<W>,
        orphans: Orphans,
    ) -> Option<HistoryOf<W>> {
        test_support::watchdog::feed();
        let mut simulation = W::new(setup, None);
        let outcome =
            catch_silently(|| replay(&mut simulation, setup, events.iter().copied(), orphans));
        self.played += events.len();
        if outcome.is_err() {
            return Some(History {
                setup,
                events: simulation.events().to_vec(),
                has_recovery: false,
            });
        }
        if !self.best.has_recovery {
            return None;
        }
        let history = History { setup, events: simulation.events().to_vec(), has_recovery: true };
        let outcome = catch_silently(|| simulation.recover());
        self.played += simulation.events().len() - history.events.len();
        outcome.is_err().then_some(history)
    }

    /// Keeps a candidate if it fails, and returns whether it does.
    fn attempt(&mut self, setup: W::Setup, events: &Selection<W>) -> bool {
        if self.is_exhausted() {
            return false;
        }
        let mut attempts = [Orphans::Skip, Orphans::Adopt].into_iter();
        let Some(history) = attempts.find_map(|it| self.failure(setup, events, it)) else {
            return false;
        };
        self.best = history;
        true
    }

    fn is_exhausted(&self) -> bool {
        self.played >= W::PLAYED_MAX
    }

    fn remove_where(&mut self, is_removed: impl Fn(usize, W::Event) -> bool) -> bool {
        if self.is_exhausted() {
            return false;
        }
        let events = self.best.events.iter().copied().enumerate();
        let kept: Selection<W> =
            events.filter(|(position, event)| !is_removed(*position, *event)).collect();
        kept.len() < self.best.events.len() && self.attempt(self.best.setup, &kept)
    }

    /// Tries all events after the first, then each half of them, each quarter, and so on.
    fn remove_ranges(&mut self) {
        let mut length = self.best.events.len().next_power_of_two();
        while length > 0 {
            let mut start = 1;
            while start < self.best.events.len() {
                if !self.remove_where(|position, _| (start..start + length).contains(&position)) {
                    start += length;
                }
            }
            length /= 2;
        }
    }

    /// Two elections that cancel each other can be removed only together.
    fn remove_pairs(&mut self) {
        let length = self.best.events.len();
        if length <= PAIRS_EVENTS_MAX {
            let mut pairs = (1..length).flat_map(|one| (1..one).map(move |other| [one, other]));
            pairs.any(|pair| self.remove_where(|position, _| pair.contains(&position)));
        }
    }

    /// Tries one or two members less. Without two nodes, the majority of a group is smaller by one.
    fn remove_members(&mut self) {
        let size = self.best.setup.size();
        let mut pairs = (1..=size).flat_map(|one| (1..=one).map(move |other| (one, other)));
        pairs.any(|(one, other)| {
            let remaining: Vec<u64> = (1..=size).filter(|id| *id != one && *id != other).collect();
            let Some(setup) = self.best.setup.with_only(&remaining) else { return false };
            let rename = |id| {
                let new_id = (1..).zip(&remaining).find(|(_, old)| **old == id).map(|(new, _)| new);
                if id > size { Some(id) } else { new_id }
            };
            let events = self.best.events.iter().enumerate();
            let kept =
                events.filter_map(|(position, event)| Some((position, event.renamed(rename)?)));
            self.attempt(setup, &kept.collect())
        });
    }
}
