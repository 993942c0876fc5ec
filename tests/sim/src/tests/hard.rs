//! Seeds of the hard world, of which one runs twice, and all seeds that have failed before.

use std::sync::Mutex;

use crate::store::{Counts, Kind, LINES, Run, run_in};
use crate::swarm::{each_seed, listed};

/// Enough seeds for every fault, and few enough for a short test.
const SEEDS: u64 = 60;

fn run_well(seed: u64) -> Run {
    let kind = Kind { is_hard: true, ..Kind::default() };
    match run_in(kind, seed, LINES) {
        Ok((run, _)) => run,
        Err(failure) => panic!("\n{failure}\n"),
    }
}

#[test]
fn sixty_clusters_violate_no_property_in_the_hard_world() {
    let counts = Mutex::new(Counts::default());
    each_seed(SEEDS, |seed| {
        let run = run_well(seed);
        if seed == SEEDS {
            assert_eq!(run, run_well(seed), "seed {seed} has two different runs");
        }
        *counts.lock().unwrap() += run.counts;
    });
    let counts = counts.into_inner().unwrap();
    assert_eq!(counts.missing(), Vec::<&str>::new(), "the run proves too little: {counts}");
    assert_eq!(counts.trials, SEEDS);
}

#[test]
fn seeds_of_the_hard_world_that_have_failed_before_succeed() {
    for seed in listed(include_str!("../../hard-seeds.txt")) {
        run_well(seed);
    }
}
