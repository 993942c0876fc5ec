//! Runs a test on the simulated or on the real backend.
//!
//! The environment chooses:
//!
//! | variable | meaning | without it |
//! |---|---|---|
//! | `BACKEND` | `real` for threads, RocksDB and the system clock | simulated time |
//! | `SEED`, `SEEDS` | the first seed of the simulation, and how many | 1 and 1 |
//! | `LOG_LEVEL` | the minimum level of the stores' log lines that a failure shows | info |
//! | `LINES` | the number of these lines in real time | 40 |
//!
//! A seed that fails runs again, and is recorded for an HTML trace. No thread and no other file is left behind.

#![expect(clippy::print_stderr, reason = "a failure says how to look into it")]

use std::any::Any;
use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;
use std::str::FromStr;
use std::sync::Once;

use raftstore::Config;
use test_support::trace::{Page, Test};
use util::log::Level;

use crate::cluster::Cluster;
use crate::simulated::Simulated;

type Panic = Box<dyn Any + Send>;

/// Runs a test with this number of stores, on the backend that the environment names.
pub(crate) fn run(stores: u64, config: &Config, body: impl AsyncFn(Rc<Cluster>)) {
    let scenario = Scenario { stores, config, body };
    if std::env::var("BACKEND").is_ok_and(|backend| backend == "real") {
        #[cfg(feature = "rocksdb")]
        return scenario.run_in_real_time();
        #[cfg(not(feature = "rocksdb"))]
        panic!("real disks need the feature rocksdb");
    }
    let first = setting("SEED", 1_u64);
    for seed in first..first + setting("SEEDS", 1) {
        if let Err(panic) = scenario.run_on(&scenario.simulated(seed, None)) {
            scenario.explain(seed, text(&panic));
            resume_unwind(panic);
        }
    }
}

fn setting<T: FromStr>(name: &str, otherwise: T) -> T {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} cannot be {text}")),
        Err(_) => otherwise,
    }
}

/// A test, and the cluster that it needs.
struct Scenario<'a, B> {
    stores: u64,
    config: &'a Config,
    body: B,
}

impl<B: AsyncFn(Rc<Cluster>)> Scenario<'_, B> {
    fn simulated(&self, seed: u64, log_level: Option<Level>) -> Rc<Cluster> {
        let backend = Simulated::new(self.stores, self.config.clone(), seed, log_level);
        Cluster::new(backend, self.stores, seed)
    }

    /// Reruns a seed that has failed with this message, and writes its HTML trace.
    fn explain(&self, seed: u64, headline: &str) {
        let cluster = self.simulated(seed, Some(setting("LOG_LEVEL", Level::Info)));
        if silently(|| self.run_on(&cluster)).is_ok() {
            eprintln!("The same seed has now passed. Does the code read a clock, or a HashMap?");
        }
        let Test { name, command } = Test::current();
        let name = &format!("{name}-{seed}");
        let replay = &format!("{command} SEED={seed} SEEDS=1 REAL=0");
        let page = Page { name, headline, replay, noun: "store" };
        let page = cluster.record(|recording| page.write(recording)).unwrap_or_default();
        eprintln!("replay with: {replay}\n{page}");
    }

    #[cfg(feature = "rocksdb")]
    fn run_in_real_time(&self) {
        use util::log::Capture;

        use crate::real::Real;

        let clock = std::sync::Arc::new(util::clock::SystemClock);
        let (log, capture) =
            Capture::open(setting("LOG_LEVEL", Level::Info), setting("LINES", 40), clock);
        let backend = Real::new(self.stores, self.config.clone(), log);
        let result = self.run_on(&Cluster::new(backend, self.stores, 0));
        let Err(panic) = result else { return };
        eprintln!("the last log lines:");
        for entry in capture.take() {
            eprintln!("{:?} {entry}", entry.at);
        }
        eprintln!("once more: {} SEEDS=0 REAL=1", Test::current().command);
        resume_unwind(panic);
    }

    fn run_on(&self, cluster: &Rc<Cluster>) -> Result<(), Panic> {
        let result =
            catch_unwind(AssertUnwindSafe(|| cluster.run((self.body)(Rc::clone(cluster)))));
        cluster.abandon_tasks();
        result
    }
}

/// Calls `work` without printing its panic, which the first run has printed.
fn silently<T>(work: impl FnOnce() -> T) -> T {
    static HOOK: Once = Once::new();
    thread_local!(static IS_SILENT: Cell<bool> = const { Cell::new(false) });
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_SILENT.get() {
                print(panic);
            }
        }));
    });
    IS_SILENT.set(true);
    let result = work();
    IS_SILENT.set(false);
    result
}

/// Returns the message of a panic.
fn text(panic: &Panic) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message")
}
