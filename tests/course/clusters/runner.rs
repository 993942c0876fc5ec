//! Runs a test on the simulated or on the real backend.
//!
//! The environment chooses:
//!
//! | variable | meaning | without it |
//! |---|---|---|
//! | `BACKEND` | `real` for threads, RocksDB and the system clock | simulated time |
//! | `SEED`, `SEEDS` | the first seed of the simulation, and how many | 1 and 1 |
//! | `LOG_LEVEL` | the minimum level of the stores' log lines that a failure shows | info |
//! | `TRACE` | `1` writes the page of every seed | only that of a failure |
//! | `LINES` | the number of these lines in real time | 40 |
//!
//! A seed that fails runs again, and is recorded for an HTML trace. No thread and no other file is left behind.

use std::rc::Rc;

use raftstore::Config;
use test_support::trace::for_each_seed;

use crate::cluster::Cluster;
use crate::simulated::Simulated;

/// Runs a test with this number of stores, on the backend that the environment names.
pub(crate) fn run(stores: u64, config: &Config, body: impl AsyncFn(Rc<Cluster>)) {
    if std::env::var("BACKEND").is_ok_and(|backend| backend == "real") {
        #[cfg(feature = "rocksdb")]
        return run_in_real_time(stores, config, body);
        #[cfg(not(feature = "rocksdb"))]
        panic!("real disks need the feature rocksdb");
    }
    for_each_seed("store", |seed, recording| {
        let backend = Simulated::new(stores, config.clone(), seed, recording);
        let cluster = Cluster::new(backend, stores, seed);
        cluster.run(body(Rc::clone(&cluster)));
    });
}

#[cfg(feature = "rocksdb")]
#[expect(clippy::print_stderr, reason = "a failure says how to look into it")]
fn run_in_real_time(stores: u64, config: &Config, body: impl AsyncFn(Rc<Cluster>)) {
    use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

    use test_support::trace::{Test, setting};
    use util::log::{Capture, Level};

    let clock = std::sync::Arc::new(util::clock::SystemClock);
    let (log, capture) =
        Capture::open(setting("LOG_LEVEL", Level::Info), setting("LINES", 40), clock);
    let cluster = Cluster::new(crate::real::Real::new(stores, config.clone(), log), stores, 0);
    let result = catch_unwind(AssertUnwindSafe(|| cluster.run(body(Rc::clone(&cluster)))));
    let Err(panic) = result else { return };
    eprintln!("the last log lines:");
    for entry in capture.take() {
        eprintln!("{:?} {entry}", entry.at);
    }
    eprintln!("once more: {} SEEDS=0 REAL=1", Test::current().command);
    resume_unwind(panic);
}
