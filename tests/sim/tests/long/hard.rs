//! Seeds of the hard world, of which one runs twice.

use std::sync::Mutex;

use sim::store::{Counts, Kind, LINES, Run, run_in};
use sim::swarm::each_seed;

/// Enough seeds for every fault.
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
