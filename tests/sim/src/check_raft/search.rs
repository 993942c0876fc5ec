//! The breadth-first search through all states.

use std::fmt;

use super::event::Step;
use super::scope::Scope;
use super::state::{ClusterState, EnabledEvents, State};
use super::state_space::StateSpace;
use super::table::Map;
use crate::raft::Violation;

/// The result of a search without a violation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of visited states.
    pub states: usize,
    /// The search has tried all runs with this number of steps.
    pub depth: u32,
    /// Whether no longer runs exist within the bounds.
    pub is_complete: bool,
}

/// A violation, with a shortest sequence of steps that leads to it.
#[derive(Debug)]
pub struct Counterexample {
    /// The violated property, and what was observed.
    pub violation: Violation,
    /// The steps, as text.
    pub trace: Vec<String>,
    /// The number of visited states.
    pub states: usize,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { states, depth, is_complete } = self;
        let end = if *is_complete { "and no longer runs exist" } else { "and some longer runs" };
        write!(f, "{states} states; all runs of up to {depth} steps, {end}")
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.trace {
            writeln!(f, "    {line}")?;
        }
        write!(f, "violation after {} states: {}", self.states, self.violation)
    }
}

/// The previous state and the step from which a state was reached.
struct Origin {
    from: u32,
    step: Step,
}

/// The visited states. A state is redundant if another state has equal machines and allows at least
/// the same events. So a lost message needs no extra state, nor does a crash that no other node can
/// observe.
#[derive(Default)]
struct Known {
    enabled: Map<ClusterState, Vec<EnabledEvents>>,
}

impl Known {
    /// Returns whether `state` is redundant.
    fn includes(&self, state: &State) -> bool {
        let known = self.enabled.get(&state.cluster);
        known.is_some_and(|known| known.iter().any(|known| known.include(&state.enabled)))
    }

    /// Adds `state`. Returns `false` if it is redundant.
    fn add(&mut self, state: &State) -> bool {
        if self.includes(state) {
            return false;
        }
        let known = self.enabled.entry(state.cluster).or_default();
        known.retain(|known| !state.enabled.include(known));
        known.push(state.enabled);
        true
    }

    /// Returns whether `state` has not become redundant since it was added.
    fn has(&self, state: &State) -> bool {
        self.enabled.get(&state.cluster).is_some_and(|known| known.contains(&state.enabled))
    }
}

/// Searches the states of `scope`, until there are `states_max` of them or `is_over` returns true.
pub fn search(
    scope: &Scope,
    states_max: usize,
    is_over: impl Fn() -> bool,
) -> Result<Report, Box<Counterexample>> {
    let counterexample =
        |violation, trace, states| Box::new(Counterexample { violation, trace, states });
    let (mut space, first) =
        StateSpace::begin(scope).map_err(|found| counterexample(found, Vec::new(), 1))?;
    let mut known = Known::default();
    known.add(&first);
    // The first state has no origin, so the state with number n has the origin n - 1.
    let mut origins: Vec<Origin> = Vec::new();
    let mut level = vec![(0, first)];
    let mut steps = Vec::new();
    let mut responses = Vec::new();
    let mut depth = 0;
    while !level.is_empty() {
        let mut next_level = Vec::new();
        for (idx, (from, state)) in level.iter().enumerate() {
            let is_enough = origins.len() >= states_max || space.is_full();
            if is_enough || (idx % 1024 == 0 && is_over()) {
                return Ok(Report { states: origins.len() + 1, depth, is_complete: false });
            }
            space.steps(state, &mut steps);
            for step in &steps {
                let origin = Origin { from: *from, step: *step };
                let next = space.after(state, *step).and_then(|next| {
                    let Some(mut next) = next.filter(|next| !known.includes(next)) else {
                        return Ok(None);
                    };
                    space.respond(&mut next, state, step.idx, &mut responses)?;
                    Ok(Some(next))
                });
                match next {
                    Ok(Some(next)) if known.add(&next) => {
                        origins.push(origin);
                        let number = u32::try_from(origins.len()).expect("they fit into memory");
                        next_level.push((number, next));
                    }
                    Ok(_) => {}
                    Err(violation) => {
                        let trace = space.describe(first, &path(&origins, &origin));
                        return Err(counterexample(violation, trace, origins.len() + 1));
                    }
                }
            }
        }
        next_level.retain(|(_, state)| known.has(state));
        level = next_level;
        depth += 1;
    }
    Ok(Report { states: origins.len() + 1, depth, is_complete: true })
}

/// Returns the steps from the first state to the end of `last`.
fn path(origins: &[Origin], last: &Origin) -> Vec<Step> {
    let mut steps = vec![last.step];
    let mut state = last.from as usize;
    while let Some(origin) = state.checked_sub(1).map(|idx| &origins[idx]) {
        steps.push(origin.step);
        state = origin.from as usize;
    }
    steps.reverse();
    steps
}
