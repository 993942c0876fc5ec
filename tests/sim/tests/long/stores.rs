//! Simulated stores: two hundred seeds, of which some run twice.

use parking_lot::Mutex;
use sim::store::{Counts, LINES, Run, run};
use sim::swarm::each_seed;

/// Enough seeds for every fault.
const SEEDS: u64 = 200;

fn run_or_panic(seed: u64) -> Run {
    match run(seed, LINES) {
        Ok(run) => run,
        Err(failure) => panic!("\n{failure}\n"),
    }
}

#[test]
fn two_hundred_clusters_violate_no_property() {
    let counts = Mutex::new(Counts::default());
    each_seed(SEEDS, |seed| {
        let run = run_or_panic(seed);
        if seed.is_multiple_of(100) {
            assert_eq!(run, run_or_panic(seed), "seed {seed} has two different runs");
        }
        *counts.lock() += run.counts;
    });
    let counts = counts.into_inner();
    assert_eq!(counts.missing(), Vec::<&str>::new(), "the run proves too little: {counts}");
}
