//! Holds, with which backups keep the garbage collection away from old versions.

use clap::Subcommand;
use proto::tinykvext::Hold;
use util::clock::{Clock as _, SystemClock};
use util::units::Period;

use crate::error::CtlError;
use crate::output::{Cell, Output, Table};
use crate::{Result, Session};

/// A command for holds.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum HoldCommand {
    /// List the holds. The first one limits the safe point.
    List,
    /// End a hold. After the next round of garbage collection, its backup cannot be continued. A running backup renews its hold.
    Release {
        /// Name of the hold. The holds of all owners with this name end.
        name: String,
    },
}

/// Runs a command for holds.
pub(crate) async fn run(session: &Session, command: &HoldCommand) -> Result<Output> {
    let scheduler = session.client.scheduler();
    let holds = scheduler.holds().await?;
    match command {
        HoldCommand::List => {
            let columns = &["name", "owner", "timestamp", "ends in"];
            Ok(Output::Table(Table { columns, rows: holds.into_iter().map(row).collect() }))
        }
        HoldCommand::Release { name } => {
            if !holds.iter().any(|hold| hold.name == *name) {
                return Err(CtlError::not_found(format!("there is no hold {name}")));
            }
            scheduler.release_hold(name).await?;
            Ok(Output::Text(format!("the hold {name} is released")))
        }
    }
}

fn row(Hold { name, owner, timestamp, ends }: Hold) -> Vec<Cell> {
    let left = Period::secs(ends.saturating_sub(SystemClock.wall().as_secs()));
    vec![Cell::Text(name), Cell::Text(owner), Cell::Number(timestamp), Cell::Text(left.to_string())]
}
