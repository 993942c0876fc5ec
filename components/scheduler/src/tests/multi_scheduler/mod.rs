//! Several schedulers over one etcd. The leader can change at any moment, and one seed determines everything.
//!
//! The schedulers use the real metadata writer and the real [election](crate::metadata::replicated::candidate). The requests
//! of clients go through the same functions as those of the gRPC service. [`etcd`] is a model of etcd,
//! and `served::failover` runs the same code on a real one. [`simulation`] delays and loses requests, and [`clients`]
//! checks the responses.
//!
//! The simulation can suspend a scheduler wherever it reads the clock or waits for etcd, while the others
//! continue. Between two such points, a scheduler is never interrupted.

mod clients;
mod etcd;
mod simulation;

use std::time::Duration;

use simulation::Simulation;

/// Number of seeds in every test run.
const SEEDS: u64 = 300;

/// Seeds that have failed before.
const REGRESSION_SEEDS: [u64; 0] = [];

/// Number of events with faults.
const EVENTS: u64 = 10_000;

/// How long it may take until all requests succeed after the last fault. A lease of up to eight seconds has to
/// expire, and a new one has to be granted.
const RECOVERY: Duration = Duration::from_secs(14);

fn run(seed: u64) -> (u64, u64) {
    let simulation = Simulation::new(seed);
    for _ in 0..EVENTS {
        simulation.step();
    }
    simulation.heal();
    simulation.until_all_is_served(RECOVERY);
    simulation.end()
}

#[test]
fn timestamps_ids_and_metadata_survive_leader_changes() {
    let mut given = 0;
    let mut changes = 0;
    for seed in (1..=SEEDS).chain(REGRESSION_SEEDS) {
        let (more, others) = run(seed);
        given += more;
        changes += others;
    }
    let is_enough = given > 50 * SEEDS && changes > 3 * SEEDS;
    assert!(is_enough, "insufficient coverage: {given} responses, {changes} changes");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert_eq!(run(7), run(7));
}
