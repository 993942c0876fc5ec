//! The command `safe-point`: service safe points, with which backups protect old versions from GC.

use clap::Subcommand;
use proto::tinykvext::Hold;
use rpc::Cluster as _;
use util::clock::{Clock as _, SystemClock};
use util::units::Period;

use crate::error::CtlError;
use crate::output::{Cell, Output, Table};
use crate::{Result, Session};

/// A command for service safe points.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum SafePointCommand {
    /// List the service safe points. The first one limits the GC safe point.
    List,
    /// Remove a service safe point. After the next GC round, its backup cannot be resumed or used as a base. A running
    /// backup registers it again.
    Release {
        /// Name of the service safe point. Those of all owners with this name are removed.
        name: String,
    },
}

/// Runs a command for service safe points.
pub(crate) async fn run(session: &Session, command: &SafePointCommand) -> Result<Output> {
    let scheduler = session.client.scheduler();
    let points = scheduler.service_safe_points().await?;
    match command {
        SafePointCommand::List => {
            let columns = &["name", "owner", "timestamp", "ends in"];
            Ok(Output::Table(Table { columns, rows: points.into_iter().map(row).collect() }))
        }
        SafePointCommand::Release { name } => {
            if !points.iter().any(|point| point.name == *name) {
                return Err(CtlError::not_found(format!("there is no service safe point {name}")));
            }
            scheduler.remove_service_safe_point(name).await?;
            Ok(Output::Text(format!("the service safe point {name} is released")))
        }
    }
}

fn row(Hold { name, owner, timestamp, ends }: Hold) -> Vec<Cell> {
    let left = Period::secs(ends.saturating_sub(SystemClock.wall().as_secs()));
    vec![Cell::Text(name), Cell::Text(owner), Cell::Number(timestamp), Cell::Text(left.to_string())]
}
