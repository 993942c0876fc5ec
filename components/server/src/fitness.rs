//! Runs the [probes](health::fitness) of a store, and tells its regions the verdict.
//!
//! The probes have a thread of their own, and their connections belong to the runtime of the scheduler's client. So the
//! requests of clients do not delay them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engine::Layout;
use futures_util::future::join_all;
use health::fitness::{Fitness, Link, Prober};
use parking_lot::Mutex;
use proto::metapb::{Store, StoreState};
use proto::tinykvext::ServerInfoResponse;
use raftstore::{Node, Router};
use rpc::diagnostics::ServerClient;
use slog::Logger;
use tokio::time::sleep;
use util::clock::SystemClock;

use crate::cluster::{ClusterClient, ClusterView};
use crate::config::Config;
use crate::member::ClusterContext;

/// The peers of a store are this many stores before it and after it, in a ring of all stores. So the cost of the probes
/// does not grow with the cluster.
const NEIGHBOURS: usize = 2;

const LIST_PERIOD: Duration = Duration::from_secs(3);
const REPORT_PERIOD: Duration = Duration::from_secs(1);

pub(crate) struct Probes {
    address: String,
    path: PathBuf,
    router: Router,
    client: Arc<ClusterClient>,
    view: Arc<ClusterView>,
    prober: Prober,
    is_damaged: bool,
    log: Logger,
}

impl Probes {
    /// Also lets the store describe itself to other servers.
    pub(crate) fn new(
        config: &Config,
        node: &Node,
        context: &ClusterContext<'_>,
        log: &Logger,
    ) -> Self {
        let prober = Prober::new(Arc::new(SystemClock));
        let repair = Arc::clone(context.repair);
        let described = prober.clone();
        context.diagnostics.set_source(move || ServerInfoResponse {
            activity: "serves as a store".to_owned(),
            problems: repair.problem().into_iter().chain(described.problems()).collect(),
            report: Some(described.report()),
            ..Default::default()
        });
        Probes {
            address: context.address.to_owned(),
            path: config.path.clone(),
            router: node.router().clone(),
            client: Arc::clone(context.client),
            view: Arc::clone(&context.view),
            prober,
            is_damaged: context.repair.is_damaged(),
            log: log.clone(),
        }
    }

    /// Runs until the store stops.
    pub(crate) fn run(self) {
        let Probes { prober, client, .. } = &self;
        let at_best = if self.is_damaged { Fitness::Unfit } else { Fitness::Fit };
        self.router.set_fitness(at_best);
        // The two engines may be on different disks.
        let directories = [Layout::Kv, Layout::Raft].map(|layout| self.path.join(layout.name()));
        let peers = Mutex::default();
        client.run_until_closed(async {
            tokio::join!(
                prober.run(&self.address, &directories, &self.log, |it| self
                    .router
                    .set_fitness(it.max(at_best))),
                prober.probe_timestamps(|| async { client.scheduler.timestamp().await.is_ok() }),
                prober.probe_links(self.client.security(), self.client.security()),
                self.follow_servers(&peers),
                self.collect_reports(&peers),
            );
        });
    }

    /// Keeps the links and the addresses of the peers up to date. Without a scheduler, they stay as they are.
    async fn follow_servers(&self, peers: &Mutex<Vec<String>>) {
        loop {
            {
                let statuses = self.view.known().stores.clone();
                let schedulers = self.view.known().schedulers.clone();
                let running = statuses
                    .into_iter()
                    .filter(|it| it.silent_seconds == 0)
                    .filter_map(|it| it.store);
                let stores = neighbours(running, self.router.store().get());
                let to_stores = stores.iter().map(|it| Link::to_store(it.store_id(), &it.address));
                let to_schedulers = schedulers
                    .iter()
                    .map(|it| Link::to_scheduler(&it.name, &it.client_urls.concat()));
                self.prober.set_links(to_stores.chain(to_schedulers));
                *peers.lock() = stores.into_iter().map(|store| store.address).collect();
            }
            sleep(LIST_PERIOD).await;
        }
    }

    /// Asks the peers whether they reach this store. It keeps these connections, because a store that accepts no new ones
    /// often cannot open any either.
    async fn collect_reports(&self, peers: &Mutex<Vec<String>>) {
        let mut clients = BTreeMap::new();
        loop {
            let addresses = peers.lock().clone();
            clients.retain(|address, _| addresses.contains(address));
            for address in addresses {
                clients
                    .entry(address)
                    .or_insert_with_key(|it| ServerClient::new(it, self.client.security()));
            }
            let responses = join_all(clients.values_mut().map(ServerClient::info)).await;
            let reports = responses.into_iter().filter_map(|response| response.ok()?.report);
            self.prober.set_peer_reports(reports.collect());
            sleep(REPORT_PERIOD).await;
        }
    }
}

fn neighbours(stores: impl Iterator<Item = Store>, own: u64) -> Vec<Store> {
    let mut ring: Vec<_> =
        stores.filter(|it| it.id != own && it.state() != StoreState::Tombstone).collect();
    ring.sort_by_key(|store| store.id.wrapping_sub(own));
    if ring.len() > 2 * NEIGHBOURS {
        ring.drain(NEIGHBOURS..ring.len() - NEIGHBOURS);
    }
    ring
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peers_are_on_both_sides_in_the_ring() {
        for (count, own, expected) in [(1, 1, &[][..]), (3, 2, &[3, 1]), (9, 2, &[3, 4, 9, 1])] {
            let stores = (1..=count).map(|id| Store { id, ..Store::default() });
            let ids: Vec<_> = neighbours(stores, own).iter().map(|store| store.id).collect();
            assert_eq!(ids, expected);
        }
    }
}
