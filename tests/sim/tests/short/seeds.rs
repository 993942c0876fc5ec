//! Every seed that has failed before, and a few new ones. A failure says how to replay its seed.

use sim::outcome::Failure;
use sim::store::{LINES, Scenario};
use sim::swarm::{listed, new_seed};
use sim::{bank, raft, store};

const HARD: Scenario = Scenario { is_hard: true, has_real_scheduler: false };
const SCHEDULED: Scenario = Scenario { is_hard: false, has_real_scheduler: true };

fn check<R>(seeds: impl IntoIterator<Item = u64>, run: impl Fn(u64) -> Result<R, Box<Failure>>) {
    for seed in seeds {
        if let Err(failure) = run(seed) {
            panic!("\n{failure}\n");
        }
    }
}

fn new_seeds(count: usize) -> impl Iterator<Item = u64> {
    (new_seed()..).take(count)
}

#[test]
fn raft_regression_seeds_pass() {
    check(listed(include_str!("../../seeds.txt")), |seed| {
        raft::run(seed, raft::STEPS, raft::LINES)
    });
}

#[test]
fn store_regression_seeds_pass() {
    check(listed(include_str!("../../store-seeds.txt")), |seed| store::run(seed, LINES));
}

#[test]
fn hard_store_regression_seeds_pass() {
    check(listed(include_str!("../../hard-seeds.txt")), |seed| store::run_in(HARD, seed, LINES));
}

#[test]
fn hard_bank_regression_seeds_pass() {
    check(listed(include_str!("../../hard-bank-seeds.txt")), |seed| {
        bank::run_in(HARD, seed, LINES)
    });
}

#[test]
fn a_removal_that_overtakes_a_merge_keeps_the_version_of_the_region() {
    let plain = Scenario { is_hard: false, ..HARD };
    check(vec![1_798_198_256_000_079], |seed| bank::run_in(plain, seed, LINES));
}

#[test]
fn real_scheduler_regression_seeds_pass() {
    check(listed(include_str!("../../real-scheduler-seeds.txt")), |seed| {
        store::run_in(SCHEDULED, seed, LINES)
    });
}

#[test]
fn new_groups_violate_no_property() {
    check(new_seeds(30), |seed| raft::run(seed, raft::STEPS, raft::LINES));
}

#[test]
fn new_clusters_violate_no_property() {
    check(new_seeds(3), |seed| store::run(seed, LINES));
}

#[test]
fn a_new_hard_cluster_violates_no_property() {
    check(new_seeds(1), |seed| store::run_in(HARD, seed, LINES));
}

#[test]
fn a_new_cluster_with_the_real_scheduler_violates_no_property() {
    check(new_seeds(1), |seed| store::run_in(SCHEDULED, seed, LINES));
}

#[test]
fn new_banks_violate_no_property() {
    check(new_seeds(3), |seed| bank::run(seed, LINES));
}

#[test]
fn a_new_serializable_history_has_no_cycle() {
    let workload = bank::Workload::Dependencies { serializable: true };
    check(new_seeds(1), |seed| bank::play(workload, Scenario::default(), seed, 0));
}

#[test]
fn new_clients_of_the_etcd_layer_violate_no_property() {
    check(new_seeds(2), |seed| bank::play(bank::Workload::Etcd, Scenario::default(), seed, 0));
}

#[test]
fn a_withdrawal_ends_after_the_outage_of_its_region() {
    check(vec![1_798_806_645_000_264], |seed| {
        bank::play(bank::Workload::Etcd, Scenario::default(), seed, 0)
    });
}
