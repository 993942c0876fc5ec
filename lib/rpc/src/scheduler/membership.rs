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
        let request = ListMembersRequest { header: None };
        self.call("list the schedulers").list_members(request).await
    }

    /// Registers a gateway, and returns all gateways.
    pub async fn gateway_heartbeat(
        &self,
        gateway: &Gateway,
        info: &ServerInfoResponse,
    ) -> Result<Vec<GatewayStatus>> {
        let request = GatewayHeartbeatRequest {
            header: None,
            gateway: Some(gateway.clone()),
            info: Some(info.clone()),
        };
        let sent = self.call("register a gateway").gateway_heartbeat(request);
        Ok(sent.await?.gateways)
    }

    /// Removes the registration of a gateway that has stopped.
    pub async fn forget_gateway(&self, address: &str) -> Result<()> {
        let request = ForgetGatewayRequest { header: None, address: address.into() };
        self.call("forget a gateway").forget_gateway(request).await.map(drop)
    }

    /// Adds a scheduler whose etcd has this peer URL, and returns the members of etcd. `name` may be empty.
    pub async fn add_member(&self, peer_url: &str, name: &str) -> Result<Vec<MemberStatus>> {
        let request =
            ChangeMemberRequest { header: None, peer_url: peer_url.into(), name: name.into() };
        let added = self.call("add a scheduler").add_member(request);
        Ok(added.await?.members)
    }

    /// Removes the scheduler whose etcd has this peer URL. If it runs, it stops.
    pub async fn remove_member(&self, peer_url: &str) -> Result<()> {
        let request =
            ChangeMemberRequest { header: None, peer_url: peer_url.into(), name: String::new() };
        self.call("remove a scheduler").remove_member(request).await.map(drop)
    }
}
