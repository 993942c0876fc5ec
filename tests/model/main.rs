//! Random commands of an administrator on real programs, with interruptions, lost stores and flipped bits.
//!
//! ```text
//!   seed ─► steps ─┬─► tinykv-ctl ─► cluster ─► backups ─► second cluster
//!                  │                    = M3                    = M1
//!                  └──────────────►   model   ──────────►     model
//! ```
//!
//! - M1: a backup that has reported success restores the transactional keys as of its timestamp, and each raw key in a
//!   state that the key had while the backup ran. After damage, a restore may fail, but never gives other data.
//! - M2: the last restorable backup is never deleted, nor one that a restorable backup continues.
//! - M3: after `recover`, each key is as the whole log of the newest surviving replica of this key leaves it. No other
//!   command of an administrator changes a key, except that `delete-range` removes the keys of its range and kind.
//!
//! A seed decides the commands, but not the timing of the processes. So a replay may differ in its leaders, and in how far
//! an interrupted command gets.
//!
//! Left out: crashes while replicas differ or transactions are open, and the balancers. The simulation has those.

#![expect(clippy::unwrap_used, reason = "a test may fail at every step")]

mod aging;
mod backups;
mod ctl;
mod history;
mod model;
mod regions;
mod stores;
mod world;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};

use parking_lot::Mutex;
use sim::swarm::{listed, new_seed};

use crate::backups::{Fault, Form};
use crate::history::{CASES, History};
use crate::world::World;

/// A run mostly waits for elections and heartbeats, so several runs share a core.
const RUNS_PER_CORE: usize = 6;

/// So many seeds must reach all of [`CASES`].
const SEEDS_FOR_ALL_CASES: u64 = 100;

#[test]
fn listed_seeds_violate_no_property() {
    run_all(listed(include_str!("seeds.txt")));
}

#[test]
fn new_seeds_violate_no_property() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("SEED").unwrap_or_else(new_seed);
    let count = number("SEEDS").unwrap_or(2);
    let counts = run_all((first..first + count).collect());
    if count >= SEEDS_FOR_ALL_CASES {
        writeln!(std::io::stdout(), "{count} seeds from {first} on: {counts:#?}").unwrap();
        let missing: Vec<_> = CASES.iter().filter(|case| !counts.contains_key(**case)).collect();
        assert!(missing.is_empty(), "the runs prove too little: none has reached {missing:?}");
    }
}

/// Runs seeds side by side until one fails. Returns how many runs have reached each case.
fn run_all(seeds: Vec<u64>) -> BTreeMap<&'static str, u64> {
    let seeds = Mutex::new(seeds.into_iter());
    let counts = Mutex::new(BTreeMap::new());
    let failures = Mutex::new(Vec::new());
    let next = || seeds.lock().next().filter(|_| failures.lock().is_empty());
    let work = || {
        while let Some(seed) = next() {
            let history = History::new();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let attempt = || runtime.unwrap().block_on(Box::pin(run(seed, &history)));
            if let Err(panic) = catch_unwind(AssertUnwindSafe(attempt)) {
                let reason = panic.downcast_ref::<String>().map_or("see above", String::as_str);
                let replay = format!("replay with: make model SEED={seed}");
                failures.lock().push(format!("{}\n{reason}\n{replay}", history.text()));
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

/// Uniform steps would hardly ever lose data that a backup has. So they fill the gaps of a plot: a store falls behind,
/// the cluster goes on, and then other stores are lost.
async fn run(seed: u64, history: &History) {
    let mut world = World::start(seed, history).await;
    for _ in 0..world.choose(&[1, 1, 1, 2]) {
        world.grow().await;
        steps(&mut world).await;
        if world.rng.chance(5, 6) {
            world.stop_store().await;
        }
        if world.rng.chance(2, 3) {
            world.split_and_spread().await;
        }
        world.write().await;
        world.backup(Form::Nightly, Fault::None).await;
        steps(&mut world).await;
        if world.rng.chance(1, 3) {
            world.backup(Form::Full, Fault::Kill).await;
        }
        world.lose_stores_and_recover().await;
        world.backup(Form::Resume, Fault::None).await;
        let form = world.choose(&[Form::Nightly, Form::Nightly, Form::Since]);
        world.backup(form, Fault::None).await;
        steps(&mut world).await;
    }
    world.compare().await;
}

async fn steps(world: &mut World<'_>) {
    for _ in 0..world.rng.range(1..6) {
        match world.rng.below(20) {
            0 | 1 => world.split().await,
            2 => world.add_peer().await,
            3 | 4 => world.remove_peer().await,
            5 | 6 => world.move_peer().await,
            7 => world.stop_store().await,
            8 => world.restart_store().await,
            9 | 10 => world.collect_garbage().await,
            11 => world.restore_any().await,
            12 | 13 => world.damage_backup().await,
            _ => world.any_backup().await,
        }
        if world.is_aging {
            Box::pin(world.age()).await;
        }
        if world.rng.chance(1, 2) {
            world.write().await;
        }
    }
}
