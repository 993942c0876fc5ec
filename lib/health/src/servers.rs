//! The problems that stores, schedulers and gateways report about themselves.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use proto::tinykvext::{MemberState, ProblemKind, ServerInfoResponse};
use rpc::diagnostics::{InfoError, ServerClient};
use rpc::dial::{self, DialError};
use security::Security;

use crate::assess::{Assessment, Level, assessment};
use crate::cluster::{Cluster, StoreState};
use crate::gateways::Gateway;
use crate::schedulers;
use crate::words::list;
use fitness::Fitness;

/// The connections to the servers, by their addresses.
#[derive(Default)]
pub(crate) struct Servers(BTreeMap<String, ServerClient>);

impl Servers {
    /// Adds what the servers report. A scheduler that does not respond is down, although it may still be registered.
    pub(crate) async fn ask(&mut self, cluster: &mut Cluster, security: &Security) {
        let schedulers = cluster
            .members
            .iter()
            .filter(|it| it.state() == MemberState::Up && !it.client_url.is_empty());
        let schedulers =
            schedulers.map(|it| (format!("The {}", schedulers::name(it)), it.client_url.clone()));
        let stores = cluster.stores.iter().filter(|store| store.state != StoreState::Unresponsive);
        let stores = stores.map(|store| {
            (format!("Store {} at {}", store.id, store.address), store.address.clone())
        });
        let mut known = std::mem::take(&mut self.0);
        let mut requests = Vec::new();
        for (name, address) in schedulers.chain(stores) {
            let mut client =
                known.remove(&address).unwrap_or_else(|| ServerClient::new(&address, security));
            requests.push(async move { (client.info().await, name, address, client) });
        }
        cluster.reported.clear();
        cluster.versions.clear();
        let responses = join_all(requests).await;
        let responding = responses.iter().filter(|(response, ..)| response.is_ok());
        let responding: BTreeSet<_> =
            responding.map(|(_, _, address, _)| address.clone()).collect();
        for (response, name, address, client) in responses {
            if let Err(InfoError::Unreachable(_)) = response
                && let Some(member) = cluster.members.iter_mut().find(|it| it.client_url == address)
            {
                member.set_state(MemberState::Down);
            }
            if let Some(store) = cluster.stores.iter_mut().find(|it| it.address == address) {
                store.state = refine(store.state, &response);
                store.damage = response.as_ref().ok().and_then(damage).unwrap_or_default();
            }
            if let Some(why) = certificate_error(&response) {
                let text = format!("{name} fails the TLS handshake: {why}.");
                cluster.reported.push((ProblemKind::CertificateExpires, text));
            }
            if let Ok(info) = response {
                add_report(cluster, &name, &address, info, &responding);
            }
            self.0.insert(address, client);
        }
        for Gateway { address, info, .. } in cluster.gateways.clone() {
            if let Some(info) = info {
                add_report(
                    cluster,
                    &format!("The gateway at {address}"),
                    &address,
                    info,
                    &responding,
                );
            }
        }
        if let Some(warning) = security.expiry().and_then(security::Expiry::warning) {
            let text = format!("This client needs a new certificate: {warning}.");
            cluster.reported.push((ProblemKind::CertificateExpires, text));
        }
    }
}

fn add_report(
    cluster: &mut Cluster,
    name: &str,
    url: &str,
    info: ServerInfoResponse,
    responding: &BTreeSet<String>,
) {
    // The links to a server that is down are no problems of their own.
    let problems =
        info.problems.iter().filter(|it| it.peer.is_empty() || responding.contains(&it.peer));
    cluster.reported.extend(problems.map(|it| (it.kind(), format!("{name} {}.", it.text))));
    cluster.versions.entry(info.version).or_default().push(dial::address(url).to_owned());
}

/// Returns a sentence that names the servers of each version, if there are several versions.
pub(crate) fn mixed_versions(cluster: &Cluster) -> Option<String> {
    let groups = cluster
        .versions
        .iter()
        .map(|(version, addresses)| format!("{version} at {}", list(addresses)));
    let groups: Vec<_> = groups.collect();
    (groups.len() > 1).then(|| format!("The versions are mixed: {}.", groups.join("; ")))
}

/// Returns the state of a store after it has described itself, or has failed to.
fn refine(state: StoreState, response: &Result<ServerInfoResponse, InfoError>) -> StoreState {
    let is_unfit = |info: &ServerInfoResponse| {
        info.report.as_ref().is_some_and(|it| it.fitness() == Fitness::Unfit)
    };
    match response {
        // A store of version 0.6.0 that is replacing itself serves nothing else, but needs no start.
        Ok(info) if info.is_repairing => StoreState::Unresponsive,
        Ok(info) if is_unfit(info) && state == StoreState::Up => StoreState::Slow,
        // A store that fails the TLS handshake is not stopped, so starting it would not help.
        Err(_) if certificate_error(response).is_some() => StoreState::Unresponsive,
        Ok(_) | Err(_) => state,
    }
}

fn certificate_error(response: &Result<ServerInfoResponse, InfoError>) -> Option<&str> {
    match response {
        Err(InfoError::Unreachable(DialError::Handshake(why))) => Some(why),
        Ok(_) | Err(_) => None,
    }
}

/// Returns how a store describes its damage, if it has any.
fn damage(info: &ServerInfoResponse) -> Option<String> {
    let kinds = [ProblemKind::ReplicasDamaged, ProblemKind::RepairBlocked];
    let found = info.problems.iter().find(|problem| kinds.contains(&problem.kind()))?;
    Some(found.text.clone())
}

/// Assesses the first problem of a kind.
pub(crate) fn reported(cluster: &Cluster, kind: ProblemKind) -> Option<Assessment> {
    let (_, title) = cluster.reported.iter().find(|(found, _)| *found == kind)?;
    let (text, advice) = match kind {
        // The advice depends on the rest of the cluster, so the module `damage` gives it.
        ProblemKind::ReplicasDamaged | ProblemKind::RepairBlocked => return None,
        ProblemKind::ReplicasDiffer => (
            "Reads of these keys may be wrong. The scheduler removes no replica of them.",
            "Keep all data directories, and run `tinykv-ctl check`. docs/operate/corruption.md explains how to choose a replica.",
        ),
        ProblemKind::MetadataDamaged => (
            "It cannot lead.",
            "Stop it, run `tinykv-ctl members replace` with its name, move its data directory away, and start it with -join.",
        ),
        ProblemKind::MetadataStalled => {
            ("It cannot lead.", "Check its disk, and the network between the schedulers.")
        }
        ProblemKind::Unfit => (
            "It gives what it leads to a fit server, if there is one.",
            "Check its disk, CPU, file descriptors, certificate and network. It leads again after a fit minute.",
        ),
        ProblemKind::LinkCut => (
            "Requests or a failover may not work.",
            "Check the firewalls and the network between these two.",
        ),
        ProblemKind::ClockOffset => (
            "The cluster follows only a majority of the clocks.",
            "Synchronize the clocks of all machines, with NTP.",
        ),
        ProblemKind::TimestampsAhead => (
            "Most clocks were wrong once, and keys with a TTL may have expired early; see docs/operate/alarms.md.",
            "",
        ),
        ProblemKind::RequestsTimeOut => (
            "Clients wait for seconds or get errors, and some writes may have an unknown outcome.",
            "Its log says where these slow requests wait. Reduce the load on their keys, or add a store.",
        ),
        ProblemKind::RestartLoop => ("It may stop again.", "Its log says why."),
        ProblemKind::CertificateExpires => (
            "No connection works without it.",
            "Run `tinykv-ctl setup --renew`, and install the bundles.",
        ),
        ProblemKind::Unknown => ("", "Run the same version on all machines."),
    };
    // If many servers are unfit, the cause is probably not on the one that the title names.
    let count = cluster.reported.iter().filter(|(found, _)| *found == kind).count();
    let text = if kind == ProblemKind::Unfit && count > 1 {
        format!("{text} In all, {count} servers are unfit.")
    } else {
        text.to_owned()
    };
    Some(assessment(Level::Action, title, text, advice))
}
