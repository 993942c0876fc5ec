//! Simulated stores: two hundred seeds, of which some run twice, and all seeds that have failed
//! before.

use std::sync::Mutex;

use crate::store::{Counts, LINES, Run, run};
use crate::swarm::{each_seed, listed};

/// Enough seeds for every fault, and few enough for a short test.
const SEEDS: u64 = 200;

fn run_well(seed: u64) -> Run {
    match run(seed, LINES) {
        Ok(run) => run,
        Err(failure) => panic!("\n{failure}\n"),
    }
}

#[test]
fn two_hundred_clusters_violate_no_property() {
    let counts = Mutex::new(Counts::default());
    each_seed(SEEDS, |seed| {
        let run = run_well(seed);
        if seed.is_multiple_of(100) {
            assert_eq!(run, run_well(seed), "seed {seed} has two different runs");
        }
        *counts.lock().unwrap() += run.counts;
    });
    let counts = counts.into_inner().unwrap();
    assert_eq!(counts.missing(), Vec::<&str>::new(), "the run proves too little: {counts}");
}

#[test]
fn seeds_that_have_failed_before_succeed() {
    for seed in listed(include_str!("../../store-seeds.txt")) {
        run_well(seed);
    }
}
