//! Whole stores with the real scheduler.

use parking_lot::Mutex;
use sim::store::{LINES, Scenario, SchedulerCounts, run_in};
use sim::swarm::each_seed;

/// Enough seeds for every disruption.
const SEEDS: u64 = 20;

#[test]
fn the_real_scheduler_repairs_twenty_clusters_and_never_endangers_data() {
    let all = Mutex::new(SchedulerCounts::default());
    let kind = Scenario { has_real_scheduler: true, ..Scenario::default() };
    let run = |seed: u64| match run_in(kind, seed, LINES) {
        Ok(run) => run,
        Err(failure) => panic!("\n{failure}\n"),
    };
    each_seed(SEEDS, |seed| {
        let first = run(seed);
        if seed == SEEDS {
            assert_eq!(first, run(seed), "seed {seed} has two different runs");
        }
        *all.lock() += first.1;
    });
    let all = all.into_inner();
    assert_eq!(all.missing(), Vec::<&str>::new(), "the run proves too little: {all}");
}
