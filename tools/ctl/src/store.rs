//! The store lifecycle: removal, maintenance, and the loss of a machine.
//!
//! The scheduler decides what is safe, and persists the change. These commands only request it and wait for it,
//! so a command can be interrupted and repeated at any time. Whether a store may stop, and whether it is back, follows
//! from the health assessment of `status`.

use std::time::Duration;

use clap::Subcommand;
use proto::StoreId;
use proto::metapb::StoreState;
use proto::tinykvext::{StoreChange, StoreStatus};
use rpc::Cluster as _;
use rpc::error::Cause;
use tokio::time::sleep;
use util::clock::{Clock as _, SystemClock};
use util::units::Period;

use crate::error::CtlError;
use crate::output::{Cell, Output};
use crate::{Progress, Report, Result, Session};

/// The polling interval for the progress.
const PAUSE: Duration = Duration::from_millis(500);

/// With default settings, the scheduler needs half of this time to see that a store is down and its regions work.
const FORGET_TIMEOUT: Duration = Duration::from_mins(1);

/// A command for one store.
#[derive(Clone, Copy, Debug, PartialEq, Subcommand)]
pub enum StoreCommand {
    /// Move all replicas of a store to other stores, and then remove the store from the cluster permanently.
    ///
    /// The command waits until the store is removed. It can be interrupted and repeated: the scheduler continues.
    Remove {
        /// Id of the store.
        id: StoreId,
    },
    /// Remove a store whose machine is gone permanently. The store must be down.
    ///
    /// The scheduler then replaces its replicas immediately. The store can never come back, but a new store may use its
    /// address. If the store has only just stopped, the command waits until its regions have shown that they work without it.
    Forget {
        /// Id of the store.
        id: StoreId,
    },
    /// Evict the leaders from a store, so that the store can be stopped for maintenance.
    ///
    /// The command waits until the store may be stopped without an interruption of the service.
    Drain {
        /// Id of the store.
        id: StoreId,
        /// Go on even if its regions would depend on stores that are unfit, almost full or damaged.
        #[arg(long)]
        yes: bool,
    },
    /// Undo `remove` or `drain`: the store gets replicas and leaders again.
    Resume {
        /// Id of the store.
        id: StoreId,
    },
    /// Wait until a store runs and has caught up, for example after a restart.
    Wait {
        /// Id of the store.
        id: StoreId,
    },
}

/// Runs a command for one store.
pub(crate) async fn run(
    session: &Session,
    command: StoreCommand,
    report: Progress<'_>,
) -> Result<Output> {
    let mut progress = StatusLine { last: String::new(), report };
    let scheduler = session.client.scheduler();
    match command {
        StoreCommand::Remove { id } => {
            scheduler.change_store(id, StoreChange::Remove).await?;
            remove(session, id, &mut progress).await
        }
        StoreCommand::Forget { id } => {
            forget(session, id, &mut progress).await?;
            Ok(output(&status(session, id).await?))
        }
        StoreCommand::Drain { id, yes } => {
            check_companions(session, id, yes, &mut progress).await?;
            scheduler.change_store(id, StoreChange::Drain).await?;
            drain(session, id, yes, &mut progress).await
        }
        StoreCommand::Resume { id } => {
            scheduler.change_store(id, StoreChange::Resume).await?;
            Ok(output(&status(session, id).await?))
        }
        StoreCommand::Wait { id } => wait(session, id, &mut progress).await,
    }
}

/// Reports progress, and skips consecutive duplicates.
struct StatusLine<'a> {
    last: String,
    report: Progress<'a>,
}

impl StatusLine<'_> {
    fn update(&mut self, line: String) {
        if line != self.last {
            (self.report)(Report::Status(line.clone()));
            self.last = line;
        }
    }
}

/// Repeats the request while the store does not respond, until the scheduler agrees.
async fn forget(session: &Session, id: StoreId, progress: &mut StatusLine<'_>) -> Result<()> {
    let deadline = SystemClock.now() + FORGET_TIMEOUT;
    while let Err(error) = session.client.scheduler().change_store(id, StoreChange::Forget).await {
        let Cause::Rejected(reason) = error.cause() else { return Err(error.into()) };
        if SystemClock.now() >= deadline || session.client.admin().responds(id).await {
            return Err(error.into());
        }
        // The rest of the reason is advice for an administrator who does not wait.
        progress.update(format!("waiting: {}", reason.split(';').next().unwrap_or(reason)));
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Waits until a store is removed.
async fn remove(session: &Session, id: StoreId, progress: &mut StatusLine<'_>) -> Result<Output> {
    loop {
        let status = status(session, id).await?;
        match state(&status) {
            StoreState::Tombstone => return Ok(output(&status)),
            StoreState::Up => return Err(interfered(id)),
            StoreState::Offline => {}
        }
        let obstacle = if status.obstacle.is_empty() { "" } else { "; " };
        let left = status.regions;
        progress.update(format!("store {id}: replicas left: {left}{obstacle}{}", status.obstacle));
        sleep(PAUSE).await;
    }
}

/// Names the weak stores on which the regions of a store would depend. Fails if there are any, unless the administrator
/// `accepts` that.
async fn check_companions(
    session: &Session,
    id: StoreId,
    accepts: bool,
    progress: &mut StatusLine<'_>,
) -> Result<()> {
    let cluster = health::Monitor::new(session.client.admin()).sample().await;
    let weak = health::weak_companions(&cluster, id);
    if weak.is_empty() {
        return Ok(());
    }
    let warning =
        format!("without store {id}, its regions depend on weak stores: {}", weak.join(", "));
    if !accepts {
        let hint = "writes may stall or be rejected while the store is away; add a store first, or repeat this with --yes";
        return Err(CtlError::failed(warning).hint(hint));
    }
    (progress.report)(Report::Notice(warning));
    Ok(())
}

/// Waits until a store leads no region, and can stop without a loss of a majority.
pub(crate) async fn wait_until_drained(
    session: &Session,
    id: StoreId,
    report: Progress<'_>,
) -> Result<Output> {
    drain(session, id, false, &mut StatusLine { last: String::new(), report }).await
}

async fn drain(
    session: &Session,
    id: StoreId,
    accepts_weak: bool,
    progress: &mut StatusLine<'_>,
) -> Result<Output> {
    loop {
        let status = status(session, id).await?;
        if !status.store.as_ref().is_some_and(|store| store.is_drained) {
            return Err(interfered(id));
        }
        if status.leaders > 0 {
            progress.update(format!("store {id}: leaders left: {}", status.leaders));
        } else {
            let obstacle = if status.obstacle.is_empty() {
                let cluster = health::Monitor::new(session.client.admin()).sample().await;
                health::stop_blocker(&cluster, id, accepts_weak)
            } else {
                Some(status.obstacle.clone())
            };
            let Some(obstacle) = obstacle else { return Ok(output(&status)) };
            progress.update(format!("store {id} must not be stopped yet: {obstacle}"));
        }
        sleep(PAUSE).await;
    }
}

/// Waits until a store makes progress, and all its replicas have caught up.
async fn wait(session: &Session, id: StoreId, progress: &mut StatusLine<'_>) -> Result<Output> {
    loop {
        let obstacle =
            health::serve_blocker(&health::Monitor::new(session.client.admin()).sample().await, id);
        let status = status(session, id).await?;
        if state(&status) == StoreState::Tombstone {
            return Err(CtlError::failed(format!("store {id} has been removed")));
        }
        let Some(obstacle) = obstacle else { return Ok(output(&status)) };
        progress.update(format!("store {id} is not back yet: {obstacle}"));
        sleep(PAUSE).await;
    }
}

pub(crate) async fn status(session: &Session, id: StoreId) -> Result<StoreStatus> {
    let found = session.client.scheduler().store_status(id).await?;
    let not_found = || CtlError::not_found(format!("there is no store {id}"));
    found.ok_or_else(|| not_found().hint("`stores` lists them"))
}

fn interfered(id: StoreId) -> CtlError {
    CtlError::failed(format!("another administrator has resumed store {id}"))
}

fn state(status: &StoreStatus) -> StoreState {
    status.store.as_ref().map_or(StoreState::Up, proto::metapb::Store::state)
}

/// Describes the state of a store, such as `up` or `being removed, down for 3m`.
pub(crate) fn describe(status: &StoreStatus) -> String {
    let is_drained = status.store.as_ref().is_some_and(|store| store.is_drained);
    let state = match state(status) {
        StoreState::Tombstone => return "removed".to_owned(),
        StoreState::Offline => "being removed",
        StoreState::Up if is_drained => "drained",
        StoreState::Up if status.stats.as_ref().is_some_and(|stats| stats.is_damaged) => "damaged",
        StoreState::Up => "up",
    };
    let seconds = status.silent_seconds;
    if seconds == 0 {
        return state.to_owned();
    }
    let unit = if seconds < 60 { 1 } else { 60 };
    let down = format!("down for {}", Period::secs(seconds - seconds % unit));
    if state == "up" { down } else { format!("{state}, {down}") }
}

fn output(status: &StoreStatus) -> Output {
    let store = status.store.clone().unwrap_or_default();
    Output::Record(vec![
        ("store", Cell::Number(store.id)),
        ("address", Cell::Text(store.address)),
        ("state", Cell::Text(describe(status))),
        ("replicas", Cell::Number(status.regions)),
        ("leaders", Cell::Number(status.leaders)),
    ])
}

#[cfg(test)]
mod tests {
    use proto::metapb::Store;

    use super::*;

    #[test]
    fn state_shows_membership_and_liveness() {
        let cases = [
            (StoreState::Up, false, 0, "up"),
            (StoreState::Up, false, 25, "down for 25s"),
            (StoreState::Up, true, 0, "drained"),
            (StoreState::Up, true, 185, "drained, down for 3m"),
            (StoreState::Offline, false, 0, "being removed"),
            (StoreState::Offline, false, 7260, "being removed, down for 2h 1m"),
            (StoreState::Tombstone, false, 7260, "removed"),
        ];
        for (state, is_drained, silent_seconds, expected) in cases {
            let store = Some(Store { state: state.into(), is_drained, ..Store::default() });
            let status = StoreStatus { store, silent_seconds, ..StoreStatus::default() };
            assert_eq!(describe(&status), expected);
        }
    }
}
