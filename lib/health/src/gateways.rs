//! Assesses the gateways. A cluster needs none, but one that has registered must run.

use proto::StoreId;
use proto::tinykvext::{GatewayStatus, MemberState, ServerInfoResponse};

use crate::assess::{Assessment, Level, assessment};
use crate::cluster::Cluster;
use crate::words::{list, plural};

/// A gateway, as the scheduler knows it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Gateway {
    /// The address that identifies it.
    pub address: String,
    /// The URL of etcd's API, or an empty text.
    pub etcd_url: String,
    /// Whether it sends heartbeats.
    pub state: MemberState,
    /// What it has last reported, if it is up.
    pub info: Option<ServerInfoResponse>,
}

impl From<GatewayStatus> for Gateway {
    fn from(status: GatewayStatus) -> Self {
        let state = status.state();
        let record = status.gateway.unwrap_or_default();
        Gateway { address: record.address, etcd_url: record.etcd_url, state, info: status.info }
    }
}

impl Gateway {
    /// Returns its state as a word.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            MemberState::Up => "up",
            MemberState::Down => "down",
            MemberState::Joining => "awaited",
        }
    }
}

pub(crate) fn down(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let (down, left): (Vec<_>, Vec<_>) =
        cluster.gateways.iter().partition(|it| it.state == MemberState::Down);
    let first = &down.first()?.address;
    let addresses: Vec<_> = down.iter().map(|it| &it.address).collect();
    let title = format!(
        "The {} at {} {} no heartbeats.",
        plural(down.len(), "gateway", "gateways"),
        list(&addresses),
        plural(down.len(), "sends", "send")
    );
    let serves_etcd = |some: &[&Gateway]| some.iter().any(|it| !it.etcd_url.is_empty());
    let text = if serves_etcd(&down) && !serves_etcd(&left) {
        "No gateway serves etcd's API, so its leases do not expire either."
    } else if left.is_empty() {
        "No gateway serves HTTP."
    } else {
        "Clients can use the other gateways."
    };
    let advice = format!(
        "Start tinykv-gateway again. If it is gone permanently, run `tinykv-ctl gateways forget {first}`."
    );
    Some(assessment(Level::Action, title, text, advice))
}

pub(crate) fn unreported(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let gateway = cluster.gateways.iter().find(|it| it.state == MemberState::Joining)?;
    let title = format!("The gateway at {} has not reported yet.", gateway.address);
    Some(assessment(Level::Repairing, title, "The scheduler has just begun to lead.", ""))
}

/// Returns a sentence about each gateway.
pub fn describe(cluster: &Cluster) -> Vec<String> {
    let sentence = |it: &Gateway| format!("The gateway at {} is {}.", it.address, it.state_name());
    cluster.gateways.iter().map(sentence).collect()
}
