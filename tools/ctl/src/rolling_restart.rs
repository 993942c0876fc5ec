//! Restarts all stores, one after the other, without downtime.
//!
//! Only the machine of a store can restart it, so a shell command of the administrator does that. Before the command,
//! the store's leaders are evicted. After it, the next store has to wait until this one has caught up.

use std::process::Command;
use std::time::Duration;

use clap::Args;
use proto::StoreId;
use proto::metapb::{Store, StoreState};
use tokio::time::{Instant, sleep};

use crate::error::CtlError;
use crate::output::{Cell, Output};
use crate::store::{self, StoreCommand};
use crate::{Progress, Report, Result, Session};

/// How long a store may need until its first heartbeat after a restart, and until the next store may be drained.
const START_MAX: Duration = Duration::from_mins(2);

/// The polling interval for the store.
const PAUSE: Duration = Duration::from_millis(200);

/// The arguments of `rolling-restart`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct RollingRestart {
    /// Shell command that restarts one store. Its variables `STORE_HOST`, `STORE_ADDRESS` and `STORE_ID` say which one.
    pub command: String,
}

/// Restarts all stores.
pub(crate) async fn run(
    session: &Session,
    args: &RollingRestart,
    report: Progress<'_>,
) -> Result<Output> {
    let mut stores = session.client.scheduler().stores(false).await?;
    stores.retain(|store| store.state() == StoreState::Up);
    if let Some(drained) = stores.iter().find(|store| store.is_drained) {
        let id = drained.id;
        let what = format!("store {id} is drained: somebody may be working on its machine");
        return Err(CtlError::failed(what).hint(format!("if not, run `store resume {id}` first")));
    }
    // The shell command writes to the terminal too, and may ask for a password. A status line would overwrite that.
    let report = &mut |line: Report| report(Report::Notice(line.into_text()));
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
    Ok(Output::Record(vec![("restarted", Cell::Number(total as u64))]))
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
    execute(command, store)?;
    let deadline = Instant::now() + START_MAX;
    while started(session, id).await? == before {
        if Instant::now() > deadline {
            let what = format!("store {id} has not started again {START_MAX:?} after the command");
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
    let deadline = Instant::now() + START_MAX;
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

fn execute(command: &str, store: &Store) -> Result<()> {
    let host = store.address.rsplit_once(':').map_or(&*store.address, |(host, _)| host);
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).env("STORE_ID", store.id.to_string());
    shell.env("STORE_HOST", host.trim_matches(['[', ']'])).env("STORE_ADDRESS", &store.address);
    let status = shell.status().map_err(|error| CtlError::system(&error))?;
    if status.success() {
        return Ok(());
    }
    let what = format!("the command for store {} has failed: {status}", store.id);
    Err(CtlError::failed(what).hint("check the command"))
}
