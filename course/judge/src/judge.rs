//! The ways in which a test of project 6 can drive a group.

use std::cell::Cell;
use std::marker::PhantomData;

use test_support::trace::{Test, mix, seeds};

use crate::adversary::Adversary;
use crate::cluster::Cluster;
use crate::group::Group;
use crate::history::{Setup, Stage};
use crate::node::Node;
use crate::runner;
use crate::score::{self, Cost, LOADS, Score};
use crate::service::{NoService, Service};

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
        let seeds: Box<dyn Iterator<Item = u64>> = match self.seed {
            Some(seed) => Box::new(std::iter::once(seed)),
            None => Box::new(seeds()),
        };
        for seed in seeds {
            let setup = |run| {
                let seed = mix(mix(seed, size), run);
                Setup { stage: self.stage, size, clients: self.clients, seed }
            };
            runner::examine(&Test::current().with_seed(seed), (1..=runs).map(setup), &drive);
        }
    }
}
