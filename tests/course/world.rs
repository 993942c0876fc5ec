//! Where a test runs: in simulated time, or in the real one.
//!
//! The environment chooses:
//!
//! | variable | meaning | without it |
//! |---|---|---|
//! | `BACKEND` | `real` for threads, RocksDB and the clock on the wall | simulated time |
//! | `SEED`, `SEEDS` | the first seed of the simulation, and how many | 1 and 1 |
//! | `LOG_LEVEL` | the minimum level of the stores' log lines that a failure shows | info |
//! | `LINES` | the number of these lines in real time | 40 |
//!
//! A seed that fails runs again, and is recorded for a page. Whatever happens, no thread and no other file is left.

#![expect(clippy::print_stderr, reason = "a failure says how to look into it")]

use std::any::Any;
use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;
use std::str::FromStr;
use std::sync::{Arc, Once};

use raftstore::Config;
use slog::Logger;
use test_support::trace::{Kind, Page, Test};
use util::Rng;
use util::clock::{Instant, ManualClock};
use util::log::{Capture, Level};

use crate::backend::{Environment, Medium};
use crate::cluster::Cluster;
use crate::recorder::Recorder;
use crate::simulated::Simulated;
use crate::tasks::Notifier;

type Panic = Box<dyn Any + Send>;

/// The number of log lines on a page.
const PAGE_LOG_LINES: usize = 10_000;

/// Runs a test in the world that the environment names, on so many stores.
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
        let quiet = Logger::root(slog::Discard, slog::o!());
        if let Err(panic) = scenario.simulate(seed, ManualClock::new(), quiet, Recorder::default())
        {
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
    fn simulate(
        &self,
        seed: u64,
        clock: ManualClock,
        log: Logger,
        recorder: Recorder,
    ) -> Result<(), Panic> {
        self.play(|| {
            // The files of snapshots live shortly, and need no disk where there is a file system in memory.
            let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
            let directory = directory.expect("there is room for files");
            let config = self.config.clone();
            let rest = (Rng::new(seed), log, recorder);
            let env =
                Environment::bootstrap(self.stores, config, directory, rest, |_| Medium::memory());
            let env = Rc::new(env);
            let notifier = Arc::new(Notifier::default());
            let backend = Simulated::new(Rc::clone(&env), Arc::clone(&notifier), clock);
            Cluster::start_all(env, Box::new(backend), notifier)
        })
    }

    /// Runs a seed that has failed with this message again, and writes its page.
    fn explain(&self, seed: u64, headline: &str) {
        let clock = ManualClock::new();
        let recorder = Recorder::on();
        let level = setting("LOG_LEVEL", Level::Info);
        let (log, capture) = Capture::open(level, PAGE_LOG_LINES, Arc::new(clock.clone()));
        if silently(|| self.simulate(seed, clock, log, recorder.clone())).is_ok() {
            eprintln!("The same seed has now passed. Does the code read a clock, or a HashMap?");
        }
        for entry in capture.take() {
            recorder.set_time(entry.at.since(Instant::default()));
            recorder.text(Kind::Note, || entry.to_string());
        }
        let Test { name, command } = Test::current();
        let name = &format!("{name}-{seed}");
        let replay = &format!("{command} SEED={seed} SEEDS=1 REAL=0");
        let page = Page { name, headline, replay, noun: "store" };
        let page = recorder.record(|recording| page.write(recording)).unwrap_or_default();
        eprintln!("replay with: {replay}\n{page}");
    }

    #[cfg(feature = "rocksdb")]
    fn run_in_real_time(&self) {
        use crate::real::{Real, open};

        let clock = Arc::new(util::clock::SystemClock);
        let (log, capture) =
            Capture::open(setting("LOG_LEVEL", Level::Info), setting("LINES", 40), clock);
        let result = self.play(|| {
            let directory = tempfile::tempdir().expect("there is room for files");
            let config = self.config.clone();
            let rest = (Rng::new(0), log, Recorder::default());
            let env = Environment::bootstrap(self.stores, config, directory, rest, open);
            let env = Rc::new(env);
            let notifier = Arc::new(Notifier::default());
            let backend = Real::new(Rc::clone(&env), Arc::clone(&notifier));
            Cluster::start_all(env, Box::new(backend), notifier)
        });
        let Err(panic) = result else { return };
        eprintln!("the last of the logs:");
        for entry in capture.take() {
            eprintln!("{:?} {entry}", entry.at);
        }
        eprintln!("once more: {} SEEDS=0 REAL=1", Test::current().command);
        resume_unwind(panic);
    }

    /// Runs the test on the cluster that `start` returns.
    fn play(&self, start: impl FnOnce() -> Rc<Cluster>) -> Result<(), Panic> {
        catch_unwind(AssertUnwindSafe(|| {
            let cluster = start();
            let test = AssertUnwindSafe(|| cluster.run((self.body)(Rc::clone(&cluster))));
            let result = catch_unwind(test);
            cluster.abandon_tasks();
            result
        }))?
    }
}

/// Calls `work`, whose panic has been printed before.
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

/// What a panic says.
fn text(panic: &Panic) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message")
}
