//! The settings of running servers.

use std::str::FromStr;

use clap::Subcommand;
use proto::StoreId;
use proto::metapb::Store;
use rpc::Cluster as _;
use tinykv_client::error::Cause;

use crate::error::CtlError;
use crate::output::Output;
use crate::{Result, Session};

/// A command for the settings of running servers.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum ConfigCommand {
    /// Print the effective settings, with the origin of each value.
    Show {
        /// `schedulers`, `stores`, or the id of a store.
        servers: Servers,
    },
    /// Change a setting.
    ///
    /// The cluster stores the schedulers' settings `gc.*`, `schedule.*` and `replication.max-replicas`; an empty value
    /// returns to the configuration files. All other changes last until the server restarts.
    ///
    /// Example: `tinykv-ctl config set schedulers schedule.region-schedule-limit=0`
    Set {
        /// `schedulers`, `stores`, or the id of a store.
        servers: Servers,
        /// Setting and its new value.
        #[arg(value_name = "NAME=VALUE", value_parser = assignment)]
        setting: (String, String),
    },
}

/// The servers that a command is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Servers {
    /// All schedulers.
    Schedulers,
    /// All stores.
    Stores,
    /// The store with this id.
    Store(StoreId),
}

impl FromStr for Servers {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "schedulers" | "scheduler" => Ok(Servers::Schedulers),
            "stores" => Ok(Servers::Stores),
            id => id
                .parse()
                .map(Servers::Store)
                .map_err(|_| "write `schedulers`, `stores`, or the id of a store"),
        }
    }
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, as in log.level=debug")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// A server with its name for the user.
struct Server {
    name: String,
    address: String,
}

/// Runs a command for the settings of servers.
pub(crate) async fn run(session: &Session, command: &ConfigCommand) -> Result<Output> {
    match command {
        ConfigCommand::Show { servers } => show(session, *servers).await,
        ConfigCommand::Set { servers, setting: (name, value) } => {
            change(session, *servers, name, value).await
        }
    }
}

async fn show(session: &Session, servers: Servers) -> Result<Output> {
    let mut texts = Vec::new();
    let mut failed = Vec::new();
    for Server { name, address } in find(session, servers).await? {
        match session.client.admin().settings(&address).await {
            Ok(settings) => texts.push(format!("# {name} at {address}\n\n{settings}")),
            Err(error) => failed.push((name, error)),
        }
    }
    if texts.is_empty()
        && let Some((_, error)) = failed.pop()
    {
        return Err(error.into());
    }
    texts.extend(failed.iter().map(|(name, error)| format!("# {name}: {error}\n")));
    Ok(Output::Text(texts.join("\n")))
}

/// Changes the setting on all servers that respond, and reports the others.
async fn change(session: &Session, servers: Servers, name: &str, value: &str) -> Result<Output> {
    if servers == Servers::Schedulers && proto::is_cluster_setting(name) {
        session.client.scheduler().put_setting(name, value).await?;
        let value = if value.is_empty() { "as in the configuration files" } else { value };
        return Ok(Output::Text(format!(
            "{name} is {value} on all schedulers, also after restarts"
        )));
    }
    let mut changed = Vec::new();
    let mut failed = Vec::new();
    for server in find(session, servers).await? {
        let result = session.client.admin().change_setting(&server.address, name, value).await;
        let Err(error) = result else {
            changed.push(server.name);
            continue;
        };
        // All servers of a kind have the same settings, so the others would reject it as well.
        if let (Cause::Rejected(why), true) = (error.cause(), changed.is_empty()) {
            return Err(CtlError::failed(why.clone()));
        }
        failed.push(format!("{}: {error}", server.name));
    }
    let done = format!("{name} is {value} on {}", changed.join(", "));
    if failed.is_empty() {
        return Ok(Output::Text(format!("{done}, until each of them restarts")));
    }
    let error = CtlError::failed(failed.join("\n"));
    Err(if changed.is_empty() { error } else { error.hint(done) })
}

async fn find(session: &Session, servers: Servers) -> Result<Vec<Server>> {
    let scheduler = session.client.scheduler();
    if servers == Servers::Schedulers {
        let (members, _) = scheduler.members().await?;
        let server = |member: proto::schedulerpb::Member| {
            let address = member.client_urls.into_iter().next()?;
            Some(Server { name: format!("scheduler {}", member.name), address })
        };
        return Ok(members.into_iter().filter_map(server).collect());
    }
    let mut stores = scheduler.stores(false).await?;
    if let Servers::Store(id) = servers {
        stores.retain(|store| store.store_id() == id);
        if stores.is_empty() {
            return Err(CtlError::not_found(format!("there is no store {id}")));
        }
    }
    let server = |Store { id, address, .. }| Server { name: format!("store {id}"), address };
    Ok(stores.into_iter().map(server).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_a_kind_or_a_store() {
        let cases = [
            ("schedulers", Some(Servers::Schedulers)),
            ("stores", Some(Servers::Stores)),
            ("3", Some(Servers::Store(StoreId::new(3)))),
            ("store 3", None),
        ];
        for (text, servers) in cases {
            assert_eq!(text.parse().ok(), servers, "{text}");
        }
        let setting = Ok(("security.roles.client".to_owned(), "CN=a".to_owned()));
        assert_eq!(assignment("security.roles.client=CN=a"), setting);
        assert!(assignment("log.level").is_err());
    }
}
