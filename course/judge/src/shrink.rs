//! Removes events and nodes from a history, as long as it still fails.
//!
//! Any list of events is a legal run, so any failure of a shorter one is a real failure too, even of another rule.

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::time::Duration;

use test_support::trace::catch_silently;

use crate::cluster::Cluster;
use crate::group::Group;
use crate::history::{Event, History, Setup, is_client};
use crate::network::Address;
use crate::node::{Node, NodeId};
use crate::service::Service;

/// After so many events in all attempts, the shortest history so far is good enough. That takes some seconds. A limit on
/// the time would make the result depend on the machine.
const PLAYED_MAX: usize = 800_000;

/// Up to this length, each pair of events is tried.
const PAIRS_EVENTS_MAX: usize = 60;

/// Some events of a history, each with its position in it.
type Selection = Vec<(usize, Event)>;

/// What happens to a delivery whose message is no longer sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Orphans {
    /// It is left out, so that the removal of an event removes its consequences.
    Skip,
    /// It delivers the latest message of its link, so that one message does the work of two.
    Adopt,
}

/// Plays some events of a history.
pub(crate) fn replay<N: Node, S: Service>(
    group: &mut Group<N, S>,
    events: impl IntoIterator<Item = (usize, Event)>,
    orphans: Orphans,
) {
    let mut new_positions = BTreeMap::new();
    for (position, mut event) in events {
        if let Event::Deliver(address) = event {
            let moved =
                new_positions.get(&address.cause).map(|&cause| Address { cause, ..address });
            let mut found = moved.filter(|address| group.network.get(*address).is_some());
            if found.is_none() && orphans == Orphans::Adopt {
                found = group.network.latest(address.from, address.to);
            }
            let Some(address) = found else { continue };
            event = Event::Deliver(address);
        }
        let new_position = group.events.len();
        if !group.setup.has_clocks() {
            // The run has no time of its own, so the page gets a millisecond for each event.
            let time = Duration::from_millis(new_position as u64);
            group.record(|trace| trace.recording.set_time(time));
        }
        if group.play(event) {
            new_positions.insert(position, new_position);
        }
    }
}

/// Returns a short history that fails, unless these events pass, and the group recovers after them.
pub(crate) fn shrink<N: Node, S: Service>(group: Group<N, S>) -> Option<History> {
    let Group { setup, events, changes, .. } = group;
    let idle = idle_events(&events, &changes);
    let all: Selection = events.iter().copied().enumerate().collect();
    let mut shrinker = Shrinker::<N, S> {
        best: History { setup, events, has_recovery: true },
        played: 0,
        types: PhantomData,
    };
    shrinker.best = shrinker.failure(setup, &all, Orphans::Skip)?;
    // Most events of a long run are of these two kinds, and each attempt with them would be slow.
    shrinker.remove_where(|position, _| idle.get(position) == Some(&true));
    shrinker.remove_where(|_, event| matches!(event, Event::Tick(_)));
    loop {
        let before = shrinker.cost();
        shrinker.remove_ranges();
        shrinker.remove_nodes();
        if shrinker.cost() == before {
            shrinker.remove_pairs();
        }
        if shrinker.cost() == before {
            return Some(shrinker.best);
        }
    }
}

/// Returns for each event whether it is a timeout that has changed nothing, or follows from one: mostly a heartbeat.
fn idle_events(events: &[Event], changes: &[usize]) -> Vec<bool> {
    let mut origins = Vec::with_capacity(events.len());
    for (position, event) in events.iter().enumerate() {
        origins.push(if let Event::Deliver(address) = event {
            origins[address.cause]
        } else {
            position
        });
    }
    let last = origins.last();
    let active: BTreeSet<usize> =
        changes.iter().map(|it| &origins[*it]).chain(last).copied().collect();
    let is_idle = |origin: usize| {
        matches!(events[origin], Event::Timeout(_) | Event::Tick(_)) && !active.contains(&origin)
    };
    origins.iter().copied().map(is_idle).collect()
}

struct Shrinker<N, S> {
    /// The shortest history that is known to fail.
    best: History,
    /// The number of events in all attempts so far.
    played: usize,
    types: PhantomData<(N, S)>,
}

impl<N: Node, S: Service> Shrinker<N, S> {
    fn cost(&self) -> (u64, usize) {
        (self.best.setup.size, self.best.events.len())
    }

    /// Plays events. If they fail, returns those that have had an effect.
    fn failure(&mut self, setup: Setup, events: &Selection, orphans: Orphans) -> Option<History> {
        test_support::watchdog::feed();
        let mut group = Group::<N, S>::new(setup, None);
        let outcome = catch_silently(|| replay(&mut group, events.iter().copied(), orphans));
        self.played += events.len();
        if outcome.is_err() {
            return Some(History { setup, events: group.events, has_recovery: false });
        }
        if !self.best.has_recovery {
            return None;
        }
        let history = History { setup, events: group.events.clone(), has_recovery: true };
        let outcome = catch_silently(|| Cluster::new(&mut group).recover());
        self.played += group.events.len() - history.events.len();
        outcome.is_err().then_some(history)
    }

    /// Keeps a candidate if it fails, and returns whether it does.
    fn attempt(&mut self, setup: Setup, events: &Selection) -> bool {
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
        self.played >= PLAYED_MAX
    }

    fn remove_where(&mut self, is_removed: impl Fn(usize, Event) -> bool) -> bool {
        if self.is_exhausted() {
            return false;
        }
        let events = self.best.events.iter().copied().enumerate();
        let kept: Selection =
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

    /// Tries one or two nodes less. Without two, the majority is smaller by one.
    fn remove_nodes(&mut self) {
        let nodes = self.best.setup.nodes();
        let mut pairs = nodes.flat_map(|one| (1..=one).map(move |other| (one, other)));
        pairs.any(|(one, other)| {
            let remaining: Vec<NodeId> =
                self.best.setup.nodes().filter(|id| *id != one && *id != other).collect();
            let rename = |id| {
                let new_id = (1..).zip(&remaining).find(|(_, old)| **old == id).map(|(new, _)| new);
                if is_client(id) { Some(id) } else { new_id }
            };
            let events = self.best.events.iter().enumerate();
            let kept =
                events.filter_map(|(position, event)| Some((position, event.renamed(rename)?)));
            let setup = Setup { size: remaining.len() as u64, ..self.best.setup };
            // A smaller group is a special case, which would hide what the failure is about.
            setup.size >= 3 && self.attempt(setup, &kept.collect())
        });
    }
}
