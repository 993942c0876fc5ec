//! Simulated Raft groups: the first seeds. Some run twice, to check determinism.

use sim::raft::{Counts, LINES, STEPS, run};

/// Enough seeds for every fault.
const SEEDS: u64 = 200;

fn run_or_panic(seed: u64) -> sim::raft::Run {
    match run(seed, STEPS, LINES) {
        Ok(run) => run,
        Err(failure) => panic!("\n{failure}\n"),
    }
}

#[test]
fn two_hundred_groups_violate_no_property() {
    let mut counts = Counts::default();
    for seed in 1..=SEEDS {
        counts += run_or_panic(seed).counts;
    }
    assert_eq!(counts.missing(), Vec::<&str>::new(), "the run proves too little: {counts}");
}

#[test]
fn a_seed_always_produces_the_same_run() {
    for seed in 1..=20 {
        assert_eq!(run_or_panic(seed), run_or_panic(seed), "seed {seed}");
    }
    assert_ne!(run_or_panic(1).trace, run_or_panic(2).trace);
}
