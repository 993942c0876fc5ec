//! `tinykv-playground` starts a cluster on this machine: a scheduler and some stores. It runs commands from a prompt or
//! a script, and stops the cluster at the end.
//!
//! Each server is the real binary in a process of its own. Its data and its log are in the playground's directory.
//!
//! ```text
//!   main ──► banner ──► cluster    the servers
//!      ├───► console ─────┘       pages for the browser, and their buttons
//!      │        └──► load          clients that write and read keys
//!      └───► prompt ──► command    lines, and what they mean
//! ```

mod arguments;
mod banner;
mod certificates;
mod cluster;
mod command;
mod console;
mod faults;
mod load;
mod memory;
mod output;
mod port;
mod prompt;
mod signals;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{CommandFactory as _, Parser as _};
use ctl::output::Style;
use ctl::{Command, CtlError, Session, watch};
use futures_util::FutureExt as _;
use proto::StoreId;
use tinykv_client::Transaction;
use tokio::sync::Mutex;
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;
use util::clock::{Clock, SystemClock};
use util::flags::with_two_dashes;

use crate::arguments::CommandLine;
use crate::banner::print_banner;
use crate::cluster::{Cluster, Ended, INTERVAL, PlaygroundError};
use crate::command::{HELP, Input};
use crate::output::{print, print_error, print_result};
use crate::port::{Port, serve_etcd};
use crate::prompt::Lines;
use crate::signals::Signals;

/// The number of replicas that the scheduler gives to a region, if there are enough stores.
const REPLICAS: usize = 3;

/// How long the playground waits for these replicas.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the binary with the arguments of this process.
pub fn main() -> ExitCode {
    if let Some(status) = server_common::write_man_pages(CommandLine::command()) {
        return status;
    }
    let line = CommandLine::parse_from(with_two_dashes(std::env::args_os()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result =
        runtime.map_err(PlaygroundError::from).and_then(|runtime| runtime.block_on(run(&line)));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

/// Starts a cluster, runs the user's commands, and stops the cluster.
async fn run(line: &CommandLine) -> Result<(), PlaygroundError> {
    let mut signals = Signals::listen()?;
    // The prompt and the console both kill and restart stores.
    let cluster = Arc::new(Mutex::new(Cluster::new(line)?));
    let result = tokio::select! {
        started = start(&cluster, line) => match started {
            Ok(session) => use_cluster(&cluster, &session, line, &mut signals).await,
            Err(error) => Err(error),
        },
        _ = signals.next() => Err(PlaygroundError::InterruptedStart),
    };
    if let Err(PlaygroundError::NotStarted { .. } | PlaygroundError::Ended(_)) = &result {
        cluster.lock().await.keep_dir();
    }
    print("stopping ...");
    cluster.lock().await.stop().await;
    print("stopped.");
    result
}

async fn start(cluster: &Mutex<Cluster>, line: &CommandLine) -> Result<Session, PlaygroundError> {
    let mut cluster = cluster.lock().await;
    cluster.start().await?;
    let session = Session::connect(&cluster.options()).await?;
    cluster.name_stores(&session).await?;
    wait_for_replicas(&session, usize::from(line.stores)).await?;
    Ok(session)
}

/// Waits until every region has its replicas, so that the user may kill a store immediately. In an older directory,
/// from which a store is missing, a region may never have them. The cluster is usable without them.
async fn wait_for_replicas(session: &Session, stores: usize) -> Result<(), PlaygroundError> {
    let clock = SystemClock;
    let start = clock.now();
    let replicas = stores.min(REPLICAS);
    while session.fewest_replicas().await? < replicas
        && clock.now().since(start) < REPLICATION_TIMEOUT
    {
        tokio::time::sleep(INTERVAL).await;
    }
    Ok(())
}

async fn use_cluster(
    cluster: &Arc<Mutex<Cluster>>,
    session: &Session,
    line: &CommandLine,
    signals: &mut Signals,
) -> Result<(), PlaygroundError> {
    let console = Port::open(line, line.console_port, "its console", "--console-port").await;
    let etcd = Port::open(line, line.etcd_port, "etcd's API", "--etcd-port").await;
    // etcd's API makes its client fail fast after an outage, but a command should wait for a server that has just restarted.
    let etcd_session = Session::connect(&cluster.lock().await.options()).await?;
    let mut lines = Lines::open(session, line.no_prompt)?;
    let urls = [&console, &etcd].map(|port| port.as_ref().map(Port::url));
    print_banner(&*cluster.lock().await, line, urls, lines.is_terminal());
    let config = cluster.lock().await.gateway();
    let shares = gateway::Shares::new(&config);
    let result = tokio::select! {
        result = run_commands(cluster, session, line.raw, &mut lines, signals) => result,
        error = console::serve(console, session, cluster, Arc::clone(&shares), &config, line.raw) => Err(error.into()),
        error = Box::pin(serve_etcd(etcd, &etcd_session, Arc::clone(&shares), &config)) => Err(error.into()),
    };
    lines.close();
    result
}

/// Runs commands until the user or a signal stops the playground.
///
/// At a terminal, ctrl-c clears the line or cancels the command, and a store that exits unexpectedly is only reported.
/// A script fails in both cases.
async fn run_commands(
    cluster: &Arc<Mutex<Cluster>>,
    session: &Session,
    is_raw: bool,
    lines: &mut Lines,
    signals: &mut Signals,
) -> Result<(), PlaygroundError> {
    let is_terminal = lines.is_terminal();
    let mut failed = 0;
    let mut watch = None;
    let mut txn = None;
    let mut adding = JoinSet::new();
    while let Some(line) = next_line(cluster, lines, signals, &mut watch, &mut adding).await? {
        let input = command::parse(&line, is_raw);
        // A line that does not parse could be a misspelt `begin`.
        let is_part_of_txn = txn.is_some() || matches!(input, Ok(Input::Begin) | Err(_));
        let result = match input {
            Ok(Input::Quit) => break,
            Ok(input) => tokio::select! {
                result = execute(cluster, session, &mut watch, &mut txn, &mut adding, input) => result,
                signal = signals.next() => {
                    if !lines.is_ctrl_c(signal) {
                        return Err(PlaygroundError::Cancelled);
                    }
                    // The old editor holds the rest of a paste, which must not run without its `begin`.
                    *lines = Lines::open(session, false)?;
                    Err(PlaygroundError::Cancelled)
                }
            },
            Err(error) => Err(error.into()),
        };
        if let Err(PlaygroundError::Output(_)) = result {
            return result;
        }
        if let Err(error) = result {
            print_error(&error.to_string());
            failed += 1;
            // The rest of a script would write half of its transaction, or rely on a commit that has failed.
            if !is_terminal && is_part_of_txn {
                break;
            }
        }
    }
    if txn.is_some() {
        print_error("the open transaction is rolled back");
        failed += 1;
    }
    if lines.is_script().await {
        // Ctrl-c also ends the program that writes the script, so the end of the input may overtake the signal.
        if timeout(INTERVAL, signals.next()).await.is_ok() {
            return Err(PlaygroundError::InterruptedScript);
        }
        if let Some(ended) = cluster.lock().await.ended() {
            return Err(ended.into());
        }
    }
    // At a terminal, the user has seen the errors.
    if failed > 0 && !is_terminal {
        return Err(PlaygroundError::Commands { failed });
    }
    Ok(())
}

/// Waits for the next line, and meanwhile prints what happens in the cluster. Returns `None` if the playground should stop.
async fn next_line(
    cluster: &Mutex<Cluster>,
    lines: &mut Lines,
    signals: &mut Signals,
    watch: &mut Option<watch::Lines>,
    adding: &mut JoinSet<Result<StoreId, PlaygroundError>>,
) -> Result<Option<String>, PlaygroundError> {
    let is_terminal = lines.is_terminal();
    // Pasted lines go first, because the editor would reorder notices between them.
    if is_terminal && let Ok(line) = timeout(INTERVAL, lines.next()).await {
        return line;
    }
    loop {
        // A busy watch must wait for the terminal, or it would overflow the queue of notices.
        let changes = lines.drained().then(|()| next_changes(watch));
        let notice = tokio::select! {
            line = lines.next() => return line,
            changes = changes => changes.unwrap_or_else(|error| error.to_string()),
            Some(added) = adding.join_next() => {
                describe_added(added).unwrap_or_else(|error| error.to_string())
            }
            ended = wait(cluster) => {
                let Some(id) = ended.store.filter(|_| is_terminal) else { return Err(ended.into()) };
                format!("{ended}\n`restart {id}` starts it again")
            }
            signal = signals.next() => {
                if lines.is_ctrl_c(signal) {
                    continue;
                }
                if lines.is_script().await {
                    return Err(PlaygroundError::InterruptedScript);
                }
                return Ok(None);
            }
        };
        lines.notify(notice.trim_end())?;
    }
}

/// Waits for changes of the watched keys, if there are any. An error ends the watch.
async fn next_changes(watch: &mut Option<watch::Lines>) -> ctl::Result<String> {
    let Some(lines) = watch else { return std::future::pending().await };
    lines.recv().await.inspect_err(|_| *watch = None)
}

/// Waits until a server exits unexpectedly.
async fn wait(cluster: &Mutex<Cluster>) -> Ended {
    loop {
        if let Some(ended) = cluster.lock().await.ended() {
            return ended;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn execute(
    cluster: &Arc<Mutex<Cluster>>,
    session: &Session,
    watch: &mut Option<watch::Lines>,
    txn: &mut Option<Transaction>,
    adding: &mut JoinSet<Result<StoreId, PlaygroundError>>,
    input: Input,
) -> Result<(), PlaygroundError> {
    let text = match input {
        Input::Ctl(Command::Txn(data)) if let Some(txn) = txn => {
            let progress = &mut |line: ctl::Report| print(&line.into_text());
            session.run_within(txn, &data, progress).await?.render(Style::Table)
        }
        Input::Ctl(command) => command::run(session, &command).await?,
        Input::Begin if txn.is_some() => return Err(PlaygroundError::OpenTransaction),
        Input::Begin => {
            let started = session.client().begin().await.map_err(CtlError::from)?;
            format!("started a transaction at {}", txn.insert(started).start())
        }
        Input::Commit => {
            let open = txn.take().ok_or(PlaygroundError::NoTransaction)?;
            match Session::commit(open).await? {
                Some(at) => format!("committed at {at}"),
                None => "committed without writes".to_owned(),
            }
        }
        Input::Rollback => {
            txn.take().ok_or(PlaygroundError::NoTransaction)?;
            "rolled back".to_owned()
        }
        Input::Watch(Some(prefix)) => {
            *watch = Some(watch::Watch::of_prefix(&prefix).open(session).await?);
            "watching; `unwatch` stops it".to_owned()
        }
        Input::Watch(None) => {
            *watch = None;
            return Ok(());
        }
        Input::Leaders => command::leaders(session).await?,
        Input::Kill(store) => {
            cluster.lock().await.kill(store)?;
            format!("killed store {store}")
        }
        Input::Restart(store) => {
            cluster.lock().await.restart(store).await?;
            format!("store {store} serves again")
        }
        Input::KillScheduler => {
            format!("killed {}", cluster.lock().await.kill_scheduler(session).await?)
        }
        Input::RestartSchedulers => {
            cluster.lock().await.start_schedulers().await?;
            "all schedulers serve".to_owned()
        }
        Input::AddStore => {
            // Ctrl-c only ends the wait, and repeating the command resumes it. If ctrl-c killed the new store, the
            // scheduler could be left with a dead one.
            if adding.is_empty() {
                let mut cluster = Arc::clone(cluster).lock_owned().await;
                let session = session.clone();
                adding.spawn(async move { cluster.add_store(&session).await });
            }
            describe_added(adding.join_next().await.expect("the set has a task"))?
        }
        Input::Help => HELP.to_owned(),
        Input::Quit | Input::Nothing => return Ok(()),
    };
    print_result(text.trim_end()).map_err(PlaygroundError::Output)
}

/// Returns the output of `add-store`, given the result of its task.
fn describe_added(
    added: Result<Result<StoreId, PlaygroundError>, JoinError>,
) -> Result<String, PlaygroundError> {
    let store = added.map_err(std::io::Error::from)??;
    Ok(format!("store {store} joined; the scheduler gives it replicas"))
}
