//! Random commands of an administrator on real binaries, with interruptions, lost stores and flipped bits.
//!
//! ```text
//!   seed ─► steps ─┬─► tinykv-ctl ─► cluster ─► backups ─► second cluster
//!                  │                    =                       =
//!                  └──────────────►   model   ──────────►     model
//! ```
//!
//! - **Restorable backups:** a backup that has reported success restores the transactional keys as of its timestamp,
//!   and each raw key in a state that the key had while the backup ran. After corruption, a restore may fail, but
//!   never returns wrong data.
//! - **Safe retention:** the last restorable backup is never deleted, nor the base of a restorable backup.
//! - **Exact reverts:** a revert that reports success leaves the transactional keys of its prefix in the earlier state, except
//!   those that were written meanwhile, and changes no other key. One that is rejected writes nothing.
//! - **Exact recovery:** after `recover`, each key has the value that results from the whole log of its newest
//!   surviving replica. No other command of an administrator changes a key, except that `delete-range` removes the
//!   keys of its range and kind.
//!
//! A seed decides the commands, but not the timing of the processes. So a replay may differ in its leaders, and in how
//! far an interrupted command gets.
//!
//! Left out: crashes while replicas differ or transactions are open, and the balancers. The simulation has those.

mod aging;
mod backups;
mod ctl;
mod fixture;
mod history;
mod model;
mod regions;
mod reverts;
mod stores;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};

use parking_lot::Mutex;
use sim::swarm::{listed, new_seed};

use crate::backups::{Fault, Form};
use crate::fixture::Fixture;
use crate::history::{CASES, History, REVERT_CASES};

/// A run mostly waits for elections and heartbeats, so several runs share a core.
const RUNS_PER_CORE: usize = 6;

/// The tests take turns. Without optimisation, the idle servers of all their runs together would saturate two cores.
static TURN: Mutex<()> = Mutex::new(());

/// Number of seeds that must cover all of [`CASES`].
const SEEDS_FOR_ALL_CASES: u64 = 100;

#[test]
fn listed_seeds_violate_no_property() {
    run_all(listed(include_str!("seeds.txt")), run);
}

#[test]
fn new_seeds_violate_no_property() {
    run_new_seeds(run, CASES);
}

#[test]
fn new_seeds_revert_many_keys() {
    run_new_seeds(reverts::run, REVERT_CASES);
}

fn run_new_seeds(run: impl AsyncFn(u64, &History) + Sync, cases: &[&str]) {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("SEED").unwrap_or_else(new_seed);
    let count = number("SEEDS").unwrap_or(2);
    let counts = run_all((first..first + count).collect(), run);
    writeln!(std::io::stdout(), "{count} seeds from {first} on: {counts:#?}").unwrap();
    if count >= SEEDS_FOR_ALL_CASES {
        let missing: Vec<_> = cases.iter().filter(|case| !counts.contains_key(**case)).collect();
        assert!(missing.is_empty(), "insufficient coverage: no run has reached {missing:?}");
    }
}

/// Runs seeds concurrently until one fails. Returns how many runs have reached each case.
fn run_all(
    seeds: Vec<u64>,
    run: impl AsyncFn(u64, &History) + Sync,
) -> BTreeMap<&'static str, u64> {
    let _turn = TURN.lock();
    let seeds = Mutex::new(seeds.into_iter());
    let counts = Mutex::new(BTreeMap::new());
    let failures = Mutex::new(Vec::new());
    let next = || seeds.lock().next().filter(|_| failures.lock().is_empty());
    let work = || {
        while let Some(seed) = next() {
            let history = History::new();
            if let Err(report) = execute(&history, run(seed, &history)) {
                let replay = format!("replay with: make test SUITE=model SEED={seed}");
                failures.lock().push(format!("{report}\n{replay}"));
            }
            for case in history.into_cases() {
                *counts.lock().entry(case).or_default() += 1;
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..RUNS_PER_CORE * std::thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(work);
        }
    });
    let failures = failures.into_inner();
    assert!(failures.is_empty(), "\n{}\n", failures.join("\n\n"));
    counts.into_inner()
}

/// Executes the steps of a run. If they fail, returns the history and the reason.
fn execute(history: &History, steps: impl Future<Output = ()>) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let attempt = || runtime.unwrap().block_on(Box::pin(steps));
    catch_unwind(AssertUnwindSafe(attempt)).map_err(|panic| {
        let reason = panic.downcast_ref::<String>().map_or("see above", String::as_str);
        format!("{}\n{reason}", history.text())
    })
}

/// Uniformly random steps would rarely lose data that a backup has. So they are interleaved with a fixed scenario: a
/// store falls behind, the cluster continues, and then other stores are lost.
async fn run(seed: u64, history: &History) {
    let mut fixture = Fixture::start(seed, history).await;
    for _ in 0..fixture.choose(&[1, 1, 1, 2]) {
        fixture.grow().await;
        steps(&mut fixture).await;
        if fixture.rng.chance(5, 6) {
            fixture.stop_store().await;
        }
        if fixture.rng.chance(2, 3) {
            fixture.split_and_spread().await;
        }
        fixture.write().await;
        fixture.backup(Form::Nightly, Fault::None).await;
        steps(&mut fixture).await;
        if fixture.rng.chance(1, 3) {
            fixture.backup(Form::Full, Fault::Kill).await;
        }
        fixture.before_recovery = fixture.timestamps.last().copied().unwrap_or(0);
        fixture.lose_stores_and_recover().await;
        fixture.backup(Form::Resume, Fault::None).await;
        let form = fixture.choose(&[Form::Nightly, Form::Nightly, Form::Since]);
        fixture.backup(form, Fault::None).await;
        steps(&mut fixture).await;
    }
    fixture.compare().await;
}

async fn steps(fixture: &mut Fixture<'_>) {
    for _ in 0..fixture.rng.range(1..6) {
        match fixture.rng.below(24) {
            0 | 1 => fixture.split().await,
            2 => fixture.add_peer().await,
            3 | 4 => fixture.remove_peer().await,
            5 | 6 => fixture.move_peer().await,
            7 => fixture.stop_store().await,
            8 => fixture.restart_store().await,
            9 | 10 => fixture.collect_garbage().await,
            11 => fixture.restore_any().await,
            12 | 13 => fixture.corrupt_backup().await,
            14..18 => fixture.revert().await,
            _ => fixture.any_backup().await,
        }
        if fixture.is_aging {
            Box::pin(fixture.age()).await;
        }
        if fixture.rng.chance(1, 2) {
            fixture.write().await;
        }
    }
}
