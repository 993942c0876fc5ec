//! Watches the members of etcd, and changes those of a supervised one.
//!
//! A new member is a learner until it has caught up. So a scheduler that never starts cannot cost etcd its majority.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    StatusRequest,
};
use proto::tinykvext::{MemberState, MemberStatus};
use tonic::{Code, Status};

use super::RpcResult;
use crate::metadata::replicated::endpoints::Endpoints;
use crate::state::State;
use crate::url::has_host;

const INTERVAL: Duration = Duration::from_millis(500);

/// The members of the schedulers' etcd.
#[derive(Clone)]
pub enum Members {
    /// A single scheduler has no etcd.
    None,
    /// The URL of each member, and a connection to it.
    External(Vec<(String, Endpoints)>),
    /// The connection to this scheduler's own member, and the file that remembers the peer URLs of all.
    Supervised(Endpoints, PathBuf),
}

impl Members {
    /// Keeps the membership up to date, until the future is dropped.
    pub(crate) async fn watch(self, state: Arc<State>) {
        if matches!(self, Members::None) {
            return;
        }
        loop {
            // A scheduler that cannot reach its member does not lead, so nobody reads its old list.
            if let Ok(members) = self.promote_and_list().await {
                self.remember(&members);
                state.membership.set_etcd_members(members);
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Keeps the peer URLs for `-force-new-cluster`, which must check them before etcd starts.
    fn remember(&self, members: &[MemberStatus]) {
        let Members::Supervised(_, file) = self else { return };
        let urls =
            members.iter().map(|member| member.etcd_url.as_str()).collect::<Vec<_>>().join("\n");
        if fs::read_to_string(file).ok().as_ref() != Some(&urls) {
            // The next iteration tries again.
            let _ = fs::write(file, urls);
        }
    }

    async fn promote_and_list(&self) -> RpcResult<Vec<MemberStatus>> {
        if let Members::External(endpoints) = self {
            let mut members = Vec::new();
            for (url, member) in endpoints {
                let status = MaintenanceClient::new(member.clone()).status(StatusRequest {}).await;
                let is_up =
                    status.is_ok_and(|it| it.get_ref().leader != 0 && !it.get_ref().is_learner);
                let state = if is_up { MemberState::Up } else { MemberState::Down };
                members.push(MemberStatus {
                    etcd_url: url.clone(),
                    state: state.into(),
                    ..Default::default()
                });
            }
            return Ok(members);
        }
        let members = self.list().await?;
        for learner in members.iter().filter(|member| member.is_learner) {
            // etcd rejects this until the learner has caught up.
            let _ = self.client()?.member_promote(MemberPromoteRequest { id: learner.id }).await;
        }
        Ok(statuses(members))
    }

    /// Adds a learner, unless a member has this URL. Returns all members.
    pub(crate) async fn add(&self, url: String, name: &str) -> RpcResult<Vec<MemberStatus>> {
        if !has_host(&url) || url.contains([',', '=']) {
            return Err(Status::invalid_argument("a peer URL looks like https://10.0.0.1:2380"));
        }
        let members = self.list().await?;
        if members.iter().any(|member| member.peer_urls.contains(&url)) {
            return Ok(statuses(members));
        }
        if !name.is_empty() && members.iter().any(|member| member.name == name) {
            let why =
                format!("another member is called {name}; remove it, or choose another -name");
            return Err(Status::already_exists(why));
        }
        let request = MemberAddRequest { peer_urls: vec![url], is_learner: true };
        let added = self.client()?.member_add(request).await.map_err(explain)?;
        Ok(statuses(added.into_inner().members))
    }

    /// Removes the member with this URL, if there is one. Returns the others.
    pub(crate) async fn remove(&self, url: &String) -> RpcResult<Vec<MemberStatus>> {
        let members = self.list().await?;
        let Some(member) = members.iter().find(|member| member.peer_urls.contains(url)) else {
            return Ok(statuses(members));
        };
        if members.iter().all(|other| other == member || other.is_learner) {
            return Err(Status::invalid_argument("the last scheduler cannot be removed"));
        }
        let removed = self.client()?.member_remove(MemberRemoveRequest { id: member.id }).await;
        Ok(statuses(removed.map_err(explain)?.into_inner().members))
    }

    async fn list(&self) -> RpcResult<Vec<Member>> {
        Ok(self.client()?.member_list(MemberListRequest {}).await?.into_inner().members)
    }

    fn client(&self) -> RpcResult<ClusterClient<Endpoints>> {
        let why = match self {
            Members::Supervised(member, _) => return Ok(ClusterClient::new(member.clone())),
            Members::None => {
                "this scheduler runs without etcd; restart it with -peer-urls before others join"
            }
            Members::External(_) => {
                "a scheduler joins when it starts with the same --etcd-endpoints, and leaves when it stops"
            }
        };
        Err(Status::failed_precondition(why))
    }
}

/// Returns the members of a supervised etcd. A voter counts as down until its scheduler is known to run.
fn statuses(members: Vec<Member>) -> Vec<MemberStatus> {
    let status = |member: Member| MemberStatus {
        name: member.name,
        client_url: member.client_urls.concat(),
        etcd_url: member.peer_urls.concat(),
        state: if member.is_learner { MemberState::Joining } else { MemberState::Down }.into(),
    };
    members.into_iter().map(status).collect()
}

/// Adds what to do to a rejected change of the members.
fn explain(status: Status) -> Status {
    let why = if status.message().contains("unhealthy cluster") {
        "another scheduler is down, or has only just started; start or remove it first"
    } else if status.message().contains("too many learner") {
        "another scheduler is still joining; wait for it, or remove it"
    } else {
        return status;
    };
    Status::new(Code::Unavailable, why)
}
