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
use health::fitness::Link;
use parking_lot::Mutex;
use proto::metapb::{Store, StoreState};
use raftstore::Router;
use rpc::diagnostics::ServerClient;
use security::Security;
use slog::Logger;
use tokio::time::sleep;

use crate::config::Config;
use crate::scheduler_adapter::SchedulerAdapter;

/// The peers of a store are this many stores before it and after it, in a ring of all stores. So the cost of the probes
/// does not grow with the cluster.
const NEIGHBOURS: usize = 2;

const LIST_PERIOD: Duration = Duration::from_secs(3);
const REPORT_PERIOD: Duration = Duration::from_secs(1);

pub(crate) struct Probes {
    address: String,
    path: PathBuf,
    router: Router,
    scheduler: Arc<SchedulerAdapter>,
    security: Security,
    log: Logger,
}

impl Probes {
    pub(crate) fn new(
        config: &Config,
        address: &str,
        router: &Router,
        scheduler: &Arc<SchedulerAdapter>,
        security: &Security,
        log: &Logger,
    ) -> Self {
        Probes {
            address: address.to_owned(),
            path: config.path.clone(),
            router: router.clone(),
            scheduler: Arc::clone(scheduler),
            security: security.clone(),
            log: log.clone(),
        }
    }

    /// Runs until the store stops.
    pub(crate) fn run(self) {
        let SchedulerAdapter { prober, client, .. } = &*self.scheduler;
        // The two engines may be on different disks.
        let directories = [Layout::Kv, Layout::Raft].map(|layout| self.path.join(layout.name()));
        let peers = Mutex::default();
        self.scheduler.run_until_closed(async {
            tokio::join!(
                prober
                    .run(&self.address, &directories, &self.log, |it| self.router.set_fitness(it)),
                prober.probe_timestamps(|| async { client.timestamp().await.is_ok() }),
                prober.probe_links(&self.security, &self.security),
                self.follow_servers(&peers),
                self.collect_reports(&peers),
            );
        });
    }

    /// Keeps the links and the addresses of the peers up to date. Without a scheduler, they stay as they are.
    async fn follow_servers(&self, peers: &Mutex<Vec<String>>) {
        let SchedulerAdapter { prober, client, .. } = &*self.scheduler;
        loop {
            if let Ok(statuses) = client.store_statuses().await
                && let Ok((schedulers, leader)) = client.members().await
            {
                let running = statuses
                    .into_iter()
                    .filter(|it| it.silent_seconds == 0)
                    .filter_map(|it| it.store);
                let stores = neighbours(running, self.router.store().get());
                let to_stores = stores.iter().map(|it| Link::to_store(it.store_id(), &it.address));
                let to_schedulers = schedulers.iter().map(|it| {
                    let link = Link::to_scheduler(&it.name, &it.client_urls.concat());
                    if leader.as_ref() == Some(it) { link } else { link.seldom() }
                });
                prober.set_links(to_stores.chain(to_schedulers));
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
                    .or_insert_with_key(|it| ServerClient::new(it, &self.security));
            }
            let responses = join_all(clients.values_mut().map(ServerClient::info)).await;
            let reports = responses.into_iter().filter_map(|response| response.ok()?.report);
            self.scheduler.prober.set_peer_reports(reports.collect());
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
