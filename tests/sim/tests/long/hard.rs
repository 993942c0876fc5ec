//! Seeds of the hard scenario, of which one runs twice.

use parking_lot::Mutex;
use sim::store::{Counts, LINES, Run, Scenario, run_in};
use sim::swarm::each_seed;

/// Enough seeds for every fault.
const SEEDS: u64 = 60;

fn run_or_panic(seed: u64) -> Run {
    let kind = Scenario { is_hard: true, ..Scenario::default() };
    match run_in(kind, seed, LINES) {
        Ok((run, _)) => run,
        Err(failure) => panic!("\n{failure}\n"),
    }
}

#[test]
fn sixty_hard_clusters_violate_no_property() {
    let counts = Mutex::new(Counts::default());
    each_seed(SEEDS, |seed| {
        let run = run_or_panic(seed);
        if seed == SEEDS {
            assert_eq!(run, run_or_panic(seed), "seed {seed} has two different runs");
        }
        *counts.lock() += run.counts;
    });
    let counts = counts.into_inner();
    assert_eq!(counts.missing(), Vec::<&str>::new(), "the run proves too little: {counts}");
    assert_eq!(counts.degraded_phases, SEEDS);
}

/// A store is lost for good just after it has committed the removal of a fourth voter.
#[test]
fn region_elects_a_leader_after_a_missed_removal() {
    run_or_panic(1_799_175_367_000_090);
}
