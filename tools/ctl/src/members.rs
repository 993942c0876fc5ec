//! The command `members`: lists, adds, removes and replaces schedulers.

use clap::Subcommand;
use proto::tinykvext::MemberState;
use rpc::Cluster as _;

use crate::output::{Cell, Output, Table};
use crate::{CtlError, Result, Session};

/// A change of the schedulers. It needs schedulers that run their own etcd.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum MemberCommand {
    /// Add a scheduler, which you then start with -join. It counts for the majority once it has caught up.
    ///
    /// A scheduler that starts with -join also adds itself.
    Add {
        /// Peer URL of its etcd, such as `https://10.0.0.4:2380`.
        peer_url: String,
    },
    /// Remove a scheduler permanently. If it runs, it stops.
    Remove {
        /// Name of the scheduler, or its peer URL.
        member: String,
    },
    /// Replace a scheduler that has lost its data by a new one, which you then start with -join.
    Replace {
        /// Name of the lost scheduler, or its peer URL.
        member: String,
        /// Peer URL of the new one, if it differs.
        peer_url: Option<String>,
    },
}

/// Makes a change, if there is one, and lists the members.
pub(crate) async fn run(session: &Session, command: Option<&MemberCommand>) -> Result<Output> {
    let scheduler = session.client.scheduler();
    let mut gone = None;
    match command {
        None => {}
        Some(MemberCommand::Add { peer_url }) => drop(scheduler.add_member(peer_url, "").await?),
        Some(MemberCommand::Remove { member }) => gone = Some(remove(session, member).await?),
        Some(MemberCommand::Replace { member, peer_url }) => {
            let removed = remove(session, member).await?;
            let url = peer_url.as_ref().unwrap_or(&removed);
            let hint =
                format!("the old member is removed; continue with `tinykv-ctl members add {url}`");
            let added = scheduler.add_member(url, "").await;
            added.map_err(|error| CtlError::from(error).hint(hint))?;
        }
    }
    let mut members = scheduler.member_statuses().await?;
    // A removed scheduler counts as running until its lease has expired.
    if let Some(gone) = gone {
        members.retain(|it| !it.etcd_url.is_empty() && it.etcd_url != gone);
    }
    let leader = scheduler.members().await?.1.map(|leader| leader.name);
    let text = |text: String| if text.is_empty() { Cell::Empty } else { Cell::Text(text) };
    let rows = members.into_iter().map(|member| {
        let state = match member.state() {
            MemberState::Up => "up",
            MemberState::Down => "down",
            MemberState::Joining => "joining",
        };
        let leads = Cell::Flag(leader.as_ref() == Some(&member.name));
        let state = Cell::Text(state.to_owned());
        vec![text(member.name), text(member.client_url), text(member.etcd_url), state, leads]
    });
    let columns = &["name", "address", "etcd", "state", "leads"];
    Ok(Output::Table(Table { columns, rows: rows.collect() }))
}

/// Removes a member, and returns its peer URL.
async fn remove(session: &Session, name: &str) -> Result<String> {
    let scheduler = session.client.scheduler();
    let mut members = scheduler.member_statuses().await?.into_iter();
    let Some(member) =
        members.find(|it| !name.is_empty() && (it.name == name || it.etcd_url == name))
    else {
        return Err(CtlError::not_found(format!("there is no scheduler {name}"))
            .hint("`members` lists them"));
    };
    scheduler.remove_member(&member.etcd_url).await?;
    Ok(member.etcd_url)
}
