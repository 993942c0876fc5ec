//! Real processes on real RocksDB, under mixed load, constant replica moves, and one fault after the other.
//!
//! The simulation runs many more histories, but on an in-memory engine, and without OS processes or `tinykv-ctl`. Here
//! all periods are short, so that flushes, compactions, snapshots, splits, merges, hibernation and garbage collection
//! overlap.
//!
//! | property | what must hold | where |
//! |---|---|---|
//! | safety | Reads return what was acknowledged. Replicas are equal. No region loses a voter. Timestamps and ids never repeat or go back. | `workloads`, `atomic`, `etcd`, `load`, `checks`, `schedulers` |
//! | liveness | Every region takes writes while a minority is faulty. Afterwards the cluster becomes healthy, the safe point advances, and a backup succeeds. | `checks` |
//! | accuracy | Whenever `status` says that the cluster survives the loss of any store, it does. | `checks` |
//! | bounds | No store exceeds its setting `memory`, hangs, or exits without a reason. | `machines` |
//!
//! A seed decides the settings, the faults and the requests, but not the timing of the processes. So a replay is
//! likely, not certain, to fail again. A failure keeps the logs and the stacks of all threads.

#![expect(clippy::print_stdout, reason = "a long run shows its progress")]

mod abandoned;
mod atomic;
mod checks;
mod elastic;
mod etcd;
mod faults;
mod load;
mod machines;
mod removal;
mod schedulers;
mod sick;
mod workloads;

use std::time::Duration;

use sim::swarm::new_seed;
use util::Rng;
use util::clock::{Clock, Instant, SystemClock};

use crate::faults::Fault;
use crate::load::{Load, MEASURED};
use crate::machines::Machines;

/// One cluster from its start to the final checks.
struct Run {
    load: Load,
    machines: Machines,
    rng: Rng,
    /// The rates of the [`MEASURED`] kinds of tasks after each fault so far, in operations per minute.
    rates: Vec<[u128; MEASURED.len()]>,
}

#[test]
fn clusters_stay_safe_and_live_under_faults() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let deadline = SystemClock.now() + Duration::from_secs(number("CHAOS_SECONDS").unwrap_or(300));
    for seed in number("SEED").unwrap_or_else(new_seed).. {
        println!("seed {seed}");
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(Box::pin(run(seed, deadline)));
        if SystemClock.now() >= deadline {
            return;
        }
    }
}

/// Injects each fault once, in a random order, as far as there is time.
async fn run(seed: u64, deadline: Instant) {
    let mut rng = Rng::new(seed);
    let machines = Machines::start(seed, &mut rng).await;
    let load = Load::start(&machines, &rng).await;
    let mut run = Run { load, machines, rng, rates: Vec::new() };
    run.expect_recovery().await;

    let mut faults = Fault::ALL.to_vec();
    if let Ok(only) = std::env::var("ONLY") {
        faults.retain(|fault| only.split(',').any(|name| name == format!("{fault:?}")));
        assert!(!faults.is_empty(), "there is no fault {only}");
    }
    faults.retain(|fault| fault.is_possible_in(&run.machines));
    run.rng.shuffle(&mut faults);
    for fault in faults {
        run.inject(fault).await;
        run.expect_recovery().await;
        if SystemClock.now() >= deadline {
            break;
        }
    }
    run.finish().await;
}
