//! Tokens, with which users and applications without a certificate use a cluster.

use std::time::Duration;

use clap::Subcommand;
use proto::tinykvext::Token;
use rpc::Cluster as _;
use security::{Role, token};
use util::clock::{Clock as _, SystemClock};
use util::units::Period;

use crate::certificates::ClientRole;
use crate::error::CtlError;
use crate::output::{Cell, Output, Table};
use crate::{Result, Session};

/// A command for tokens.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print it. It cannot be printed again.
    ///
    /// Servers accept it after at most ten seconds.
    Create {
        /// Name of the user or the application.
        name: String,
        /// What the owner of the token may do.
        #[arg(long, value_enum, default_value_t)]
        role: ClientRole,
        /// Limit the token to the keys with this prefix. It then works only at gateways.
        #[arg(long, conflicts_with = "role")]
        prefix: Option<String>,
        /// Let the token only read the keys of its prefix.
        #[arg(long, requires = "prefix", conflicts_with = "role")]
        read_only: bool,
        /// Time after which the token expires.
        #[arg(long, default_value = "30d", value_name = "PERIOD")]
        expires: Period,
    },
    /// List the valid tokens. The cluster stores only their hashes.
    List,
    /// Revoke a token. Servers reject it after at most ten seconds.
    Revoke {
        /// Name of its owner.
        name: String,
    },
}

/// Runs a command for tokens.
pub(crate) async fn run(session: &Session, command: &TokenCommand) -> Result<Output> {
    let scheduler = session.client.scheduler();
    let now = SystemClock.wall();
    match command {
        TokenCommand::Create { name, role, prefix, read_only, expires } => {
            let role = match prefix.clone() {
                Some(text) => token::Prefix { text, may_write: !read_only }.role(),
                None => Role::from(*role).to_string(),
            };
            let text = token::generate()
                .ok_or_else(|| CtlError::failed("the system has no random numbers; try again"))?;
            let token = Token {
                name: name.clone(),
                hash: token::hash(&text).into(),
                role,
                ends: now.saturating_add(expires.get()).as_secs(),
            };
            scheduler.put_token(&token).await?;
            Ok(Output::Text(text))
        }
        TokenCommand::List => Ok(Output::Table(table(scheduler.tokens().await?, now))),
        TokenCommand::Revoke { name } => {
            let tokens = scheduler.tokens().await?;
            let found = tokens.into_iter().find(|token| token.name == *name);
            let token = found.ok_or_else(|| CtlError::not_found(format!("{name} has no token")))?;
            scheduler.put_token(&Token { ends: 0, ..token }).await?;
            Ok(Output::Text(format!("the token of {name} is revoked")))
        }
    }
}

fn table(tokens: Vec<Token>, now: Duration) -> Table {
    let row = |Token { name, role, ends, .. }: Token| {
        let left = Period::secs(ends.saturating_sub(now.as_secs()));
        vec![Cell::Text(name), Cell::Text(role), Cell::Text(left.to_string())]
    };
    Table { columns: &["name", "role", "ends in"], rows: tokens.into_iter().map(row).collect() }
}
