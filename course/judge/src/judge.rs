//! Runs a test for each seed, and shows its first failure.

#![expect(clippy::print_stderr, reason = "a failure tells its history")]

use std::cell::Cell;
use std::fs;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use test_support::trace::{Recording, Test, catch_silently, is_traced, mix, seeds, setting};

use crate::adversary::Adversary;
use crate::cluster::Cluster;
use crate::group::Group;
use crate::history::{Event, History, Setup, Stage};
use crate::node::Node;
use crate::score::{self, Cost, LOADS, Score};
use crate::service::{NoService, Service};
use crate::shrink::{Orphans, replay, shrink};
use crate::trace::Trace;

/// A recovery takes longer than the schedule before it, so only one schedule in this many has one.
const SCHEDULES_PER_RECOVERY: u64 = 3;

/// The number of clients of a service, except in a scored run.
const CLIENTS: u64 = 3;

/// Judges the node `N`, and the service `S` on top of it.
pub struct Judge<N, S = NoService> {
    stage: Stage,
    clients: u64,
    /// The only seed that runs, instead of those that `SEED` and `SEEDS` choose.
    seed: Option<u64>,
    types: PhantomData<(N, S)>,
}

impl<N: Node, S: Service> Judge<N, S> {
    /// Creates a judge that uses and checks what this stage has.
    pub const fn new(stage: Stage) -> Self {
        Judge { stage, clients: 0, seed: None, types: PhantomData }
    }

    /// Returns a judge whose commands and reads come from the clients of the service.
    #[must_use]
    pub const fn with_clients(self) -> Self {
        Judge { clients: CLIENTS, ..self }
    }

    /// Returns a judge that always uses this seed, for a test that keeps a seed which once failed.
    #[must_use]
    pub const fn with_seed(self, seed: u64) -> Self {
        Judge { seed: Some(seed), ..self }
    }

    /// Runs a test for each seed, on a new group of this size.
    pub fn run(&self, size: u64, test: impl Fn(&mut Cluster<'_, N, S>)) {
        self.repeat(size, 1, test);
    }

    /// Runs a short test this many times for each seed.
    pub fn repeat(&self, size: u64, runs: u64, test: impl Fn(&mut Cluster<'_, N, S>)) {
        self.examine(size, runs, |group| test(&mut Cluster::new(group)));
    }

    /// Lets an adversary try this many short schedules for each seed. After some of them, the group must recover.
    pub fn search(&self, size: u64, schedules: u64) {
        self.examine(size, schedules, |group| {
            Adversary::new(group).attack();
            if group.setup.seed.is_multiple_of(SCHEDULES_PER_RECOVERY) {
                Cluster::new(group).recover();
            }
        });
    }

    /// Measures what an operation costs. The rules are checked as in any other run.
    pub fn score(self) -> Score {
        let judge = Judge { clients: score::CLIENTS, ..self.with_seed(1) };
        Score(LOADS.map(|load| {
            let cost = Cell::new(Cost::default());
            judge.run(load.size, |cluster| cost.set(load.measure(cluster)));
            cost.get()
        }))
    }

    fn examine(&self, size: u64, runs: u64, drive: impl Fn(&mut Group<N, S>)) {
        let drive = |group: &mut Group<N, S>| {
            test_support::watchdog::feed();
            group.play(Event::Begin);
            drive(group);
        };
        let seeds: Box<dyn Iterator<Item = u64>> = match self.seed {
            Some(seed) => Box::new(std::iter::once(seed)),
            None => Box::new(seeds()),
        };
        for seed in seeds {
            let test = Test::current().with_seed(seed);
            if setting("REPLAY", 0) != 0 {
                return Self::show(test.clone(), &load(&test));
            }
            for run in 1..=runs {
                let seed = mix(mix(seed, size), run);
                let setup = Setup { stage: self.stage, size, clients: self.clients, seed };
                let mut group = Group::new(setup, is_traced().then(|| trace_of(test.clone())));
                let outcome = catch_silently(|| drive(&mut group));
                if outcome.is_err() || run < runs {
                    group.record(|trace| trace.recording.discard_page());
                }
                if let Err(message) = outcome {
                    Self::report(test, group, drive);
                    panic!(
                        "{message}\nThe same run has then passed. Does the code read a clock, or a HashMap?"
                    );
                }
            }
        }
    }

    /// Repeats a failure with a page, and so panics.
    fn report(test: Test, group: Group<N, S>, drive: impl Fn(&mut Group<N, S>)) {
        let setup = group.setup;
        match shrink(group) {
            Some(history) => {
                save(&test, &history);
                Self::show(test, &history);
            }
            // An expectation of the test itself has failed, which needs all its steps.
            None => drive(&mut Group::new(setup, Some(trace_of(test)))),
        }
    }

    /// Plays a history, and tells it if it fails.
    fn show(mut test: Test, history: &History) {
        test.command.push_str(" REPLAY=1");
        let mut group = Group::<N, S>::new(history.setup, Some(trace_of(test)));
        let mut recovery = usize::MAX;
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            replay(&mut group, history.events.iter().copied().enumerate(), Orphans::Skip);
            recovery = group.events.len();
            if history.has_recovery {
                Cluster::new(&mut group).recover();
            }
        }));
        if let Err(panic) = outcome {
            group.record(|trace| eprintln!("{}", trace.text(history.setup.size, recovery)));
            resume_unwind(panic);
        }
    }
}

fn trace_of(test: Test) -> Trace {
    Trace::new(Recording::of(test, "node"))
}

fn save(test: &Test, history: &History) {
    let path = test.path("txt");
    let directory = path.parent().expect("it is in a directory");
    let written =
        fs::create_dir_all(directory).and_then(|()| fs::write(&path, history.to_string()));
    if let Err(error) = written {
        eprintln!("cannot write {}: {error}", path.display());
    }
}

fn load(test: &Test) -> History {
    let path = test.path("txt");
    let history = fs::read_to_string(&path).ok().and_then(|text| History::parse(&text));
    history.unwrap_or_else(|| {
        panic!("{} has no history of a failure. Run the test without REPLAY.", path.display())
    })
}
