//! Assesses the schedulers and their etcd. Without them no transaction starts, whatever the stores survive.

use std::collections::BTreeSet;

use proto::tinykvext::{MemberState, MemberStatus};
use rpc::dial;

use crate::cluster::Cluster;

fn is_up(member: &MemberStatus) -> bool {
    member.state() == MemberState::Up
}

/// Returns the name of a member in a sentence.
pub(crate) fn name(member: &MemberStatus) -> String {
    if member.name.is_empty() {
        format!("etcd at {}", member.etcd_url)
    } else {
        format!("scheduler {} at {}", member.name, dial::address(&member.client_url))
    }
}

/// Returns whether a scheduler and a majority of etcd remain without the members whose URLs are lost.
fn remains(cluster: &Cluster, is_lost: impl Fn(&str) -> bool) -> bool {
    let is_left = |member: &&MemberStatus| {
        is_up(member)
            && [&member.client_url, &member.etcd_url]
                .iter()
                .all(|url| url.is_empty() || !is_lost(url))
    };
    let is_voter = |member: &&MemberStatus| {
        !member.etcd_url.is_empty() && member.state() != MemberState::Joining
    };
    let voters = cluster.members.iter().filter(is_voter);
    let has_majority = 2 * voters.clone().filter(is_left).count() > voters.count();
    has_majority
        && cluster.members.iter().filter(is_left).any(|member| !member.client_url.is_empty())
}

fn urls(cluster: &Cluster) -> impl Iterator<Item = &str> {
    cluster
        .members
        .iter()
        .flat_map(|member| [member.client_url.as_str(), &member.etcd_url])
        .filter(|url| !url.is_empty())
}

/// Returns whether the schedulers survive the loss of any one process.
pub(crate) fn survive_one(cluster: &Cluster) -> bool {
    !cluster.members.is_empty() && urls(cluster).all(|lost| remains(cluster, |url| url == lost))
}

/// Returns whether the schedulers survive the loss of any zone. A scheduler is in the zone of the stores of its machine,
/// and on a machine without stores it may be in any.
pub(crate) fn survive_zone(cluster: &Cluster) -> bool {
    let may_be_in = |url: &str, zone: &str| {
        let local = cluster
            .stores
            .iter()
            .filter(|store| dial::machine(&store.address) == dial::machine(url));
        let zones: BTreeSet<&str> = local.map(|store| store.zone.as_str()).collect();
        zones.is_empty() || zones.contains(zone)
    };
    cluster.stores.iter().all(|store| remains(cluster, |url| may_be_in(url, &store.zone)))
}

/// Returns whether the schedulers and all regions survive the loss of any one machine, if all stores are healthy.
fn survive_machine(cluster: &Cluster) -> bool {
    let addresses = cluster.stores.iter().map(|store| store.address.as_str());
    let hosts: BTreeSet<&str> = addresses.chain(urls(cluster)).map(dial::machine).collect();
    hosts.into_iter().all(|lost| {
        let stores = cluster.stores_that(|store| dial::machine(&store.address) == lost);
        cluster.regions.iter().all(|region| region.spare(&stores) >= 0)
            && remains(cluster, |url| dial::machine(url) == lost)
    })
}

/// Returns what a healthy cluster survives beyond the loss of a store.
pub(crate) fn outlook(cluster: &Cluster) -> &'static str {
    if cluster.members.len() <= 1 {
        ""
    } else if cluster.is_complete && survive_machine(cluster) {
        " It also survives the loss of any one machine."
    } else if survive_one(cluster) {
        " It also survives the loss of any one scheduler."
    } else {
        " Transactions may stop if a scheduler or a member of etcd fails."
    }
}

/// Returns a sentence about each member.
pub fn describe(cluster: &Cluster) -> Vec<String> {
    let sentence = |member: &MemberStatus| {
        let state = match member.state() {
            MemberState::Up => "is up",
            MemberState::Down => "is down",
            MemberState::Joining => "is joining",
        };
        format!("The {} {state}.", name(member))
    };
    cluster.members.iter().map(sentence).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proto::StoreId;

    use super::*;
    use crate::assess::{Level, assess};
    use crate::cluster::{Region, Store};

    /// Returns a cluster with three stores on these machines. A member is a machine, and its kind: `s` for a scheduler,
    /// `e` for a member of an external etcd, `b` for both, and `d` or `j` for both if they are down or joining.
    fn cluster(stores: [u8; 3], members: &str) -> Cluster {
        let store = |(id, machine)| Store {
            id: StoreId::new(id),
            address: format!("10.0.0.{machine}:{id}"),
            ..Store::default()
        };
        let member = |(port, text): (usize, &str)| {
            let (machine, kind) = text.split_at(1);
            let url = |offset, is_set| {
                if is_set {
                    format!("http://10.0.0.{machine}:{}", offset + port)
                } else {
                    String::new()
                }
            };
            let state = match kind {
                "d" => MemberState::Down,
                "j" => MemberState::Joining,
                _ => MemberState::Up,
            };
            MemberStatus {
                name: text.to_owned(),
                client_url: url(100, kind != "e"),
                etcd_url: url(200, kind != "s"),
                state: state.into(),
            }
        };
        let region = Region {
            stores: [1, 2, 3].map(StoreId::new).into(),
            leader: Some(StoreId::new(1)),
            ..Region::default()
        };
        Cluster {
            has_scheduler: true,
            replicas: 3,
            stores: (1..).zip(stores).map(store).collect(),
            members: members.split(' ').enumerate().map(member).collect(),
            regions: Arc::new(vec![region]),
            is_complete: true,
            ..Cluster::default()
        }
    }

    #[test]
    fn only_a_cluster_whose_schedulers_survive_a_machine_says_so() {
        let cases = [
            ([1, 2, 3], "1b 2b 3b", Level::Healthy, "any one machine"),
            ([1, 2, 3], "1s 2s 1e 2e 3e", Level::Healthy, "any one machine"),
            ([1, 2, 3], "1s", Level::Healthy, "any one store."),
            ([1, 1, 3], "1b 2b 3b", Level::Healthy, "any one scheduler"),
            ([1, 2, 3], "1b 1b 3b", Level::Healthy, "any one scheduler"),
            ([1, 2, 3], "1b 2b", Level::Healthy, "Transactions may stop"),
            ([1, 2, 3], "1s 2s 3s 4e", Level::Healthy, "Transactions may stop"),
            ([1, 2, 3], "1b 2b 3d", Level::Action, "no other scheduler may fail"),
            ([1, 2, 3], "1b 2b 3b 4b 5d", Level::Action, "also after the loss of another"),
            ([1, 2, 3], "1b 2b 3j", Level::Repairing, "no other scheduler may fail"),
        ];
        for (stores, members, level, part) in cases {
            let found = assess(&cluster(stores, members));
            assert!(found.level == level && found.text.contains(part), "{members}: {found:?}");
            assert_eq!(found.text.contains("machine"), part.contains("machine"), "{members}");
        }
    }
}
