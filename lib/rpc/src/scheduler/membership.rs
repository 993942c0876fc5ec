//! Lists, adds and removes schedulers.

use proto::tinykvext::{ChangeMemberRequest, ListMembersRequest, MemberStatus};

use super::SchedulerClient;
use crate::error::Result;

impl SchedulerClient {
    /// Returns the state of the schedulers and of the members of their etcd.
    pub async fn member_statuses(&self) -> Result<Vec<MemberStatus>> {
        let listed = self.call("list the schedulers", |mut leader| async move {
            leader.extension.list_members(ListMembersRequest { header: leader.header }).await
        });
        Ok(listed.await?.members)
    }

    /// Adds a scheduler whose etcd has this peer URL, and returns the members of etcd. `name` may be empty.
    pub async fn add_member(&self, peer_url: &str, name: &str) -> Result<Vec<MemberStatus>> {
        let added = self.call("add a scheduler", |mut leader| async move {
            let request = ChangeMemberRequest {
                header: leader.header,
                peer_url: peer_url.into(),
                name: name.into(),
            };
            leader.extension.add_member(request).await
        });
        Ok(added.await?.members)
    }

    /// Removes the scheduler whose etcd has this peer URL. If it runs, it stops.
    pub async fn remove_member(&self, peer_url: &str) -> Result<()> {
        let removed = self.call("remove a scheduler", |mut leader| async move {
            let request = ChangeMemberRequest {
                header: leader.header,
                peer_url: peer_url.into(),
                name: String::new(),
            };
            leader.extension.remove_member(request).await
        });
        removed.await.map(drop)
    }
}
