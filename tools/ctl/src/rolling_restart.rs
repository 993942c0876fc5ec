//! Restarts all schedulers and stores, one after the other, without downtime.
//!
//! Only the machine of a server can restart it, so a shell command of the administrator does that. Before the command,
//! a store's leaders are evicted. After it, the next store has to wait until this one has caught up. A scheduler
//! waits until all others work, and the leader is the last one.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use clap::{Args, ValueEnum};
use proto::StoreId;
use proto::metapb::{Store, StoreState};
use proto::tinykvext::{MemberState, ProblemKind, ServerProblem};
use rpc::Cluster as _;
use rpc::diagnostics::ServerClient;
use rpc::dial;
use tokio::time::{Instant, sleep};

use crate::error::CtlError;
use crate::output::{Cell, Output};
use crate::store::{self, StoreCommand};
use crate::{Progress, Report, Result, Session};

/// How long a store may need until its first heartbeat after a restart, and until the next store may be drained.
const START_TIMEOUT: Duration = Duration::from_mins(2);

/// The polling interval for the store.
const PAUSE: Duration = Duration::from_millis(200);

/// How often a wait for the schedulers says why it lasts.
const NOTICE_PERIOD: Duration = Duration::from_secs(10);

/// The arguments of `rolling-restart`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct RollingRestart {
    /// Shell command that restarts one server. Its variable `SERVER` is `tinykv-server` or `tinyscheduler-server`, and
    /// `SERVER_HOST` and `SERVER_ADDRESS` say which one.
    pub command: String,
    /// Restart only these servers.
    #[arg(long, value_enum)]
    pub only: Option<Kind>,
}

/// A kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// The schedulers.
    Schedulers,
    /// The stores.
    Stores,
}

/// Restarts all servers.
pub(crate) async fn run(
    session: &Session,
    args: &RollingRestart,
    report: Progress<'_>,
) -> Result<Output> {
    if args.command.contains("STORE_") {
        let hint = "write, for example, 'ssh $SERVER_HOST sudo systemctl restart $SERVER'";
        return Err(
            CtlError::usage("the variables are SERVER, SERVER_HOST and SERVER_ADDRESS").hint(hint)
        );
    }
    let mut stores = session.client.scheduler().stores(false).await?;
    stores.retain(|store| store.state() == StoreState::Up && args.only != Some(Kind::Schedulers));
    if let Some(drained) = stores.iter().find(|store| store.is_drained) {
        let id = drained.id;
        let what = format!("store {id} is drained: somebody may be working on its machine");
        return Err(CtlError::failed(what).hint(format!("if not, run `store resume {id}` first")));
    }
    // The shell command writes to the terminal too, and may ask for a password. A status line would overwrite that.
    let report = &mut |line: Report| report(Report::Notice(line.into_text()));
    let mut schedulers = 0;
    if args.only != Some(Kind::Stores) {
        schedulers = restart_schedulers(session, &args.command, report).await?;
    }
    let total = stores.len();
    for (number, store) in (1..).zip(&stores) {
        let Store { id, address, .. } = store;
        report(Report::Notice(format!("store {id} at {address}: {number} of {total}")));
        restart(session, store, &args.command, report).await.map_err(|error| {
            let hint = error.hint.clone().map(|hint| format!("{hint}; then ")).unwrap_or_default();
            error.hint(format!(
                "{hint}end the maintenance with `store resume {id}`, and repeat this command"
            ))
        })?;
    }
    Ok(Output::Record(vec![("restarted", Cell::Number((schedulers + total) as u64))]))
}

/// Returns the number of schedulers.
async fn restart_schedulers(
    session: &Session,
    command: &str,
    report: Progress<'_>,
) -> Result<usize> {
    let mut before = await_schedulers(session, |_| true, report).await?;
    let (mut members, leader) = session.client.scheduler().members().await?;
    members.sort_by_key(|member| Some(member) == leader.as_ref());
    for (number, member) in (1..).zip(&members) {
        let url = member.client_urls.concat();
        let address = dial::address(&url);
        report(Report::Notice(format!(
            "scheduler {} at {address}: {number} of {}",
            member.name,
            members.len()
        )));
        execute(command, "tinyscheduler-server", address)?;
        let old = before.get(&member.name).copied();
        let has_restarted =
            |now: &Incarnations| now.get(&member.name).is_some_and(|new| Some(*new) != old);
        before = await_schedulers(session, has_restarted, report).await?;
    }
    Ok(members.len())
}

/// The incarnation of each scheduler, by its name.
type Incarnations = BTreeMap<String, u64>;

/// Waits until all schedulers could lead, and a restart has happened.
async fn await_schedulers(
    session: &Session,
    has_restarted: impl Fn(&Incarnations) -> bool,
    report: Progress<'_>,
) -> Result<Incarnations> {
    let deadline = Instant::now() + START_TIMEOUT;
    let mut next_notice = Instant::now() + NOTICE_PERIOD;
    loop {
        let error = match working_schedulers(session).await {
            Ok(found) if has_restarted(&found) => return Ok(found),
            Ok(_) => CtlError::failed("the scheduler has not started again after the command"),
            Err(error) => error,
        };
        if Instant::now() > deadline {
            return Err(error.hint("check the command, and `status`"));
        }
        if Instant::now() > next_notice {
            report(Report::Notice(format!("waiting: {}", error.what)));
            next_notice += NOTICE_PERIOD;
        }
        sleep(PAUSE).await;
    }
}

async fn working_schedulers(session: &Session) -> Result<Incarnations> {
    let prevents_leading = |it: &ServerProblem| {
        matches!(it.kind(), ProblemKind::MetadataDamaged | ProblemKind::MetadataStalled)
    };
    let mut found = Incarnations::new();
    for member in session.client.scheduler().member_statuses().await? {
        if member.client_url.is_empty() {
            continue;
        }
        let info =
            ServerClient::new(&member.client_url, session.client.admin().security()).info().await;
        // A scheduler that knows no servers is still starting.
        let info = info
            .ok()
            .filter(|it| !it.servers.is_empty() && !it.problems.iter().any(prevents_leading));
        let Some(info) = info.filter(|_| member.state() == MemberState::Up) else {
            return Err(CtlError::failed(format!("the scheduler {} does not work", member.name)));
        };
        found.insert(member.name, info.incarnation);
    }
    Ok(found)
}

async fn restart(
    session: &Session,
    store: &Store,
    command: &str,
    report: Progress<'_>,
) -> Result<()> {
    let id = store.store_id();
    drain(session, id, report).await?;
    let before = started(session, id).await?;
    execute(command, "tinykv-server", &store.address)?;
    let deadline = Instant::now() + START_TIMEOUT;
    while started(session, id).await? == before {
        if Instant::now() > deadline {
            let what =
                format!("store {id} has not started again {START_TIMEOUT:?} after the command");
            return Err(CtlError::failed(what).hint("check the command and the log of the store"));
        }
        sleep(PAUSE).await;
    }
    store::run(session, StoreCommand::Wait { id }, report).await?;
    store::run(session, StoreCommand::Resume { id }, report).await?;
    Ok(())
}

/// Drains a store. The scheduler may reject that for a while, until it knows that the previous store is back.
async fn drain(session: &Session, id: StoreId, report: Progress<'_>) -> Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    let mut reason = String::new();
    while let Err(error) = store::run(session, StoreCommand::Drain { id }, report).await {
        if Instant::now() > deadline {
            return Err(error);
        }
        if error.what != reason {
            report(Report::Notice(format!("waiting: {}", error.what)));
            reason = error.what;
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Returns when the process of a store started, as its heartbeats say.
async fn started(session: &Session, id: StoreId) -> Result<Option<u32>> {
    let status = store::status(session, id).await?;
    Ok(status.stats.map(|stats| stats.start_time))
}

fn execute(command: &str, server: &str, address: &str) -> Result<()> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).env("SERVER", server);
    shell.env("SERVER_HOST", dial::host(address)).env("SERVER_ADDRESS", address);
    let status = shell.status().map_err(|error| CtlError::system(&error))?;
    if status.success() {
        return Ok(());
    }
    let what = format!("the command for {address} has failed: {status}");
    Err(CtlError::failed(what).hint("check the command"))
}
