//! `tinykv-bench` measures the throughput and the latency of a TinyKV cluster, compared with other systems.
//!
//! ```text
//! tinykv-bench --playground 3 --peer etcd,bare --workload put,get --clients 1,256 --json a.json
//! tinykv-bench --system mine=10.0.0.1:2379 --workload ycsb-a --rate 5000 --html page.html
//! tinykv-bench compare a.json b.json
//! ```
//!
//! # Guarantees
//!
//! - **All systems have the same load**: the same keys, values and clients, from the same threads. Only the messages
//!   differ.
//! - **A stall is charged to every operation that it delays**, if operations start at a fixed rate: `pace.rs`.
//! - **The results contain the tail** of the latencies: p99.99 and the maximum (`latency.rs`).
//! - **All responses are checked.** A value contains its key, and a wrong value stops the benchmark: `keys.rs`. After
//!   each run of the workload `bank`, the tool checks the total money.
//! - **The results show the tool's own CPU time.** On a small machine, the tool competes with the systems that it
//!   measures. So the results list CPU time for each operation, for the tool and for the servers.
//! - **A difference is reported only if the rounds do not overlap**: `compare.rs`.
//!
//! # Structure
//!
//! ```text
//!   arguments ─► bench ─► cluster, process   start the systems     results ─► text, CSV, JSON
//!                  │  ├─► fill               writes the keys          ├─► compare
//!                  │  └─► drive ───────────────────────────────────►  └─► page, for a browser
//!                  │        │ clients: pace (when), workload (what), keys (which)
//!                  └────► system             a client for each system
//! ```
//!
//! The public modules are for `tests/benches/scenarios`, which runs the same loads while it injects faults.

#![expect(
    missing_docs,
    reason = "items are public only for the scenarios, which need no comment on each field"
)]

pub mod arguments;
pub mod bench;
pub mod cluster;
mod compare;
pub mod drive;
mod encryption;
pub mod fill;
pub mod keys;
pub mod latency;
pub mod number;
pub mod output;
mod pace;
mod page;
pub mod process;
pub mod record;
pub mod results;
pub mod status;
pub mod system;
mod timer;
pub mod usage;
pub mod wait;
pub mod workload;

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{CommandFactory as _, Parser as _};
use server_common::Signals;
use tokio::runtime::Builder;
use util::clock::{Clock, SystemClock};

use crate::arguments::{Command, CommandLine, Options};
use crate::keys::Values;
use crate::output::{print, report};
use crate::results::Results;

/// Runs the tool with the arguments of this process.
pub fn main() -> ExitCode {
    if let Some(status) = server_common::write_man_pages(CommandLine::command()) {
        return status;
    }
    let line = CommandLine::parse();
    // A runtime for one thread needs less CPU time for an operation, which counts if the servers are on the same machine.
    let mut runtime = match line.options.threads {
        1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    let result = match runtime.worker_threads(line.options.threads.into()).enable_all().build() {
        Ok(runtime) => runtime.block_on(run(line)),
        Err(error) => Err(error.into()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report(&format!("tinykv-bench: {error}"));
            ExitCode::FAILURE
        }
    }
}

async fn run(line: CommandLine) -> Result<(), Box<dyn Error>> {
    match line.command {
        None => measure(&line.options).await,
        Some(Command::Compare { before, after }) => {
            print(&compare::compare(&read(&before)?, &read(&after)?));
            Ok(())
        }
        Some(Command::Bare { address, value_bytes }) => {
            Ok(system::bare::serve(address, Values::new(value_bytes)).await?)
        }
    }
}

/// Runs a benchmark, prints the results, and writes them to the requested files.
async fn measure(options: &Options) -> Result<(), Box<dyn Error>> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let results = unless_interrupted(bench::bench(options, &clock)).await?;
    print(&results.text());
    let json = serde_json::to_string_pretty(&results)?;
    let files = [
        (&options.json, json + "\n"),
        (&options.csv, results.csv()),
        (&options.html, page::page(&results)),
    ];
    for (path, text) in files {
        if let Some(path) = path {
            let written = std::fs::write(path, text);
            written.map_err(|error| format!("{}: {error}", path.display()))?;
        }
    }
    Ok(())
}

/// Runs `work` until it ends or a signal arrives. A signal drops `work`, which also stops the started systems.
pub async fn unless_interrupted<T, E: Error + 'static>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, Box<dyn Error>> {
    let mut signals = Signals::listen()?;
    tokio::select! {
        result = work => Ok(result?),
        _ = signals.next() => Err("interrupted; all started systems were stopped".into()),
    }
}

/// Reads a file that `--json` has written.
fn read(path: &Path) -> Result<Results, Box<dyn Error>> {
    let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    let text = std::fs::read_to_string(path).map_err(|error| failed(&error))?;
    serde_json::from_str(&text).map_err(|error| failed(&error).into())
}
