//! The ways in which a test of project 7 can drive a system.

use std::marker::PhantomData;

use test_support::trace::{Test, mix, seeds, setting};

use super::adversary::Adversary;
use super::cluster::Cluster;
use super::event::Setup;
use super::service::Service;
use super::system::System;
use crate::node::Node;
use crate::runner;
use crate::simulation::Simulation as _;

/// The steps up to which [`Judge::at_each_step`] tries each one. It draws some later ones for longer protocols.
const STEPS_TRIED: u64 = 40;
const STEPS_DRAWN: u64 = 8;
const STEPS_MAX: u64 = 160;

/// What the adversary does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// One controller moves shards, while clients perform operations.
    Moves,
    /// Controllers also crash, and have rivals.
    Controllers,
    /// Clients perform transactions and crash, and no shard moves.
    Transactions,
    /// Such controllers move shards, while such clients perform transactions.
    MovingTransactions,
}

/// Judges the service `S`. Its groups run on the model of a log, or with `RAFT=1` on the Raft `N`.
pub struct Judge<S, N>(PhantomData<(S, N)>);

impl<S: Service, N: Node + 'static> Judge<S, N> {
    /// Runs a test for each seed. Of its `size` groups, the first `members` hold the shards in turn.
    pub fn run(size: u64, members: u64, test: impl Fn(&mut Cluster<'_, S, N>)) {
        Self::repeat(size, members, 1, test);
    }

    /// Runs a short test this many times for each seed.
    pub fn repeat(size: u64, members: u64, runs: u64, test: impl Fn(&mut Cluster<'_, S, N>)) {
        Self::examine(size, members, runs, |system| test(&mut Cluster::new(system)));
    }

    /// Runs a test once for each step of a protocol. The test gets the number of messages after which it injects its fault.
    pub fn at_each_step(size: u64, members: u64, test: impl Fn(&mut Cluster<'_, S, N>, u64)) {
        let runs = STEPS_TRIED + STEPS_DRAWN;
        Self::examine(size, members, runs, |system| {
            let run = system.setup.seed % runs;
            let mut cluster = Cluster::new(system);
            let later = cluster.rng().range(STEPS_TRIED..STEPS_MAX);
            test(&mut cluster, if run < STEPS_TRIED { run } else { later });
        });
    }

    /// Lets an adversary try this many short schedules for each seed. After each, the service must recover.
    pub fn search(stage: Stage, size: u64, members: u64, schedules: u64) {
        Self::examine(size, members, schedules, |system| {
            Adversary::new(system, stage).attack();
            system.recover();
        });
    }

    fn examine(size: u64, members: u64, runs: u64, drive: impl Fn(&mut System<S, N>)) {
        for seed in seeds() {
            // The runs get consecutive seeds from a multiple of their number on, so a seed tells which run it is.
            let first = (mix(mix(seed, size), members) >> 16) * runs;
            let setups = (first..first + runs).map(|seed| setup(size, members, seed));
            runner::examine(&test_with(seed), setups, &drive);
        }
    }
}

fn setup(size: u64, members: u64, seed: u64) -> Setup {
    let layout = std::array::from_fn(|shard| 1 + shard as u64 % members);
    Setup { size, layout, uses_raft: uses_raft(), seed }
}

fn uses_raft() -> bool {
    setting("RAFT", 0) != 0
}

fn test_with(seed: u64) -> Test {
    let mut test = Test::current().with_seed(seed);
    if uses_raft() {
        test.command.push_str(" RAFT=1");
    }
    test
}
