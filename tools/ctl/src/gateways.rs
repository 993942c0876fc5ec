//! The command `gateways`: lists the gateways, and forgets one that is gone.

use clap::Subcommand;
use health::Gateway;
use rpc::Cluster as _;

use crate::output::{Cell, Output, Table};
use crate::{CtlError, Result, Session};

/// A change of the gateways. A new one needs none, because it registers itself.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum GatewayCommand {
    /// Forget a gateway that you have stopped permanently. If it runs, it registers again.
    Forget {
        /// Its address, as the list shows it.
        address: String,
    },
}

/// Makes a change, if there is one, and lists the gateways.
pub(crate) async fn run(session: &Session, command: Option<&GatewayCommand>) -> Result<Output> {
    let mut gateways = list(session).await?;
    if let Some(GatewayCommand::Forget { address }) = command {
        let Some(position) = gateways.iter().position(|it| it.address == *address) else {
            return Err(CtlError::not_found(format!("there is no gateway at {address}"))
                .hint("`gateways` lists them"));
        };
        session.client.scheduler().forget_gateway(address).await?;
        gateways.remove(position);
    }
    let rows = gateways.into_iter().map(|gateway| {
        let state = Cell::Text(gateway.state_name().to_owned());
        let etcd =
            if gateway.etcd_url.is_empty() { Cell::Empty } else { Cell::Text(gateway.etcd_url) };
        let version = gateway.info.map_or(Cell::Empty, |info| Cell::Text(info.version));
        vec![Cell::Text(gateway.address), etcd, state, version]
    });
    Ok(Output::Table(Table {
        columns: &["address", "etcd", "state", "version"],
        rows: rows.collect(),
    }))
}

pub(crate) async fn list(session: &Session) -> Result<Vec<Gateway>> {
    let listed = session.client.scheduler().members_and_gateways().await?;
    Ok(listed.gateways.into_iter().map(Gateway::from).collect())
}
