//! Lists, adds and removes schedulers and gateways.

use proto::tinykvext::{
    ChangeMemberRequest, ForgetGatewayRequest, Gateway, GatewayHeartbeatRequest, GatewayStatus,
    ListMembersRequest, MemberStatus, MembersResponse, ServerInfoResponse,
};

use super::SchedulerClient;
use crate::error::Result;

impl SchedulerClient {
    /// Returns the state of the schedulers and of the members of their etcd.
    pub async fn member_statuses(&self) -> Result<Vec<MemberStatus>> {
        Ok(self.members_and_gateways().await?.members)
    }

    /// Also returns the gateways.
    pub async fn members_and_gateways(&self) -> Result<MembersResponse> {
        let listed = self.call("list the schedulers", |mut leader| async move {
            leader.extension.list_members(ListMembersRequest { header: leader.header }).await
        });
        listed.await
    }

    /// Registers a gateway, and returns all gateways.
    pub async fn gateway_heartbeat(
        &self,
        gateway: &Gateway,
        info: &ServerInfoResponse,
    ) -> Result<Vec<GatewayStatus>> {
        let sent = self.call("register a gateway", |mut leader| async move {
            let request = GatewayHeartbeatRequest {
                header: leader.header,
                gateway: Some(gateway.clone()),
                info: Some(info.clone()),
            };
            leader.extension.gateway_heartbeat(request).await
        });
        Ok(sent.await?.gateways)
    }

    /// Removes the registration of a gateway that has stopped.
    pub async fn forget_gateway(&self, address: &str) -> Result<()> {
        let removed = self.call("forget a gateway", |mut leader| async move {
            let request = ForgetGatewayRequest { header: leader.header, address: address.into() };
            leader.extension.forget_gateway(request).await
        });
        removed.await.map(drop)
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
