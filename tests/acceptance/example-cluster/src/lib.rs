//! Runs the examples of `tinykv-client` against a real scheduler and a real store, inside the process of the doctest.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::Arc;

use engine::{Layout, MemoryEngine};
use rustix::process::{Signal, getpid, kill_process};
use scheduler::Environment;
use scheduler::node::Running;
use server_common::{About, Failure};
use slog::{Discard, Logger, o};
use tinykv_client::Client;
use tokio::runtime::Runtime;
use util::clock::SystemClock;
use util::shutdown::Stop;
use util::units::ByteSize;
use util::worker::{Alarm, Thread};

/// The result of an example.
pub type Result = std::result::Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// Runs an example with the client of a new cluster.
pub fn run(example: impl AsyncFnOnce(Client) -> Result) {
    run_at(async |scheduler| example(Client::connect(scheduler).await?).await);
}

/// Runs an example with the address of a new cluster. A process may call this only once, because a signal stops the store.
pub fn run_at(example: impl AsyncFnOnce(&str) -> Result) {
    let directory = tempfile::tempdir().expect("there is a temporary directory");
    let runtime = Runtime::new().expect("threads can be started");
    let stop = Stop::new();
    let scheduler = start_scheduler(&runtime, &stop).to_string();
    let store = start_store(directory.path(), &scheduler);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(example(&scheduler)).expect("the example succeeds");
        // After a panic, the store stops by itself.
        kill_process(getpid(), Signal::TERM).expect("a process may signal itself");
    }));
    let stopped = store.join();
    outcome.unwrap_or_else(|panic| resume_unwind(panic));
    stopped.expect("the store runs until it is stopped");
}

fn start_scheduler(runtime: &Runtime, stop: &Stop) -> SocketAddr {
    let config = scheduler::config::Config {
        client_urls: "http://127.0.0.1:0".to_owned(),
        status_addr: String::new(),
        ..Default::default()
    };
    let logger = Logger::root(Discard, o!());
    let environment = Environment {
        engine: Arc::new(MemoryEngine::new(Layout::Raft)),
        clock: Arc::new(SystemClock),
        failure: Arc::new(Failure::new(stop.trigger())),
        about: About::default(),
        logger: logger.clone(),
    };
    let running = runtime.block_on(Running::start(&config, environment)).expect("a port is free");
    let address = running.addr;
    let stopping = stop.stopping();
    runtime.spawn(async move { drop(running.serve(&stopping, &logger).await) });
    address
}

fn start_store(directory: &Path, scheduler: &str) -> Thread {
    let config = server::config::Config {
        path: directory.to_owned(),
        scheduler: scheduler.to_owned(),
        addr: "127.0.0.1:0".to_owned(),
        status_addr: String::new(),
        reserve: ByteSize::mib(0),
        ..Default::default()
    };
    let serve = move || {
        let logger = Logger::root(Discard, o!());
        server::node::run(&config, &About::default(), &logger).expect("the store serves");
    };
    Thread::spawn("store", &Alarm::ignored(), serve).expect("threads can be started")
}
