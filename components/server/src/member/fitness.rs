//! Runs the [probes](::fitness) of a store, and tells its regions the verdict.
//!
//! The probes have a thread of their own, and their connections belong to the runtime of the scheduler's client. So the
//! requests of clients do not delay them.

use std::path::PathBuf;
use std::sync::Arc;

use engine::Layout;
use fitness::{Fitness, Link, Prober};
use proto::metapb::{Store, StoreState};
use proto::tinykvext::ServerInfoResponse;
use raftstore::{Node, Router};
use slog::Logger;
use util::clock::SystemClock;

use super::context::ClusterContext;
use crate::cluster::{ClusterClient, ClusterView};
use crate::config::Config;
use crate::damage::StoreDamage;

/// The peers of a store are this many stores before it and after it, in a ring of all stores. So the cost of the probes
/// does not grow with the cluster.
const NEIGHBOURS: usize = 2;

pub(crate) struct Probes {
    address: String,
    path: PathBuf,
    router: Router,
    client: Arc<ClusterClient>,
    view: Arc<ClusterView>,
    prober: Arc<Prober>,
    damage: Arc<StoreDamage>,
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
        let prober = Arc::new(Prober::new(Arc::new(SystemClock), node.disk().clone()));
        let damage = Arc::clone(context.damage);
        let described = Arc::clone(&prober);
        context.diagnostics.set_source(move || ServerInfoResponse {
            activity: "serves as a store".to_owned(),
            problems: damage.problem().into_iter().chain(described.problems()).collect(),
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
            damage: Arc::clone(context.damage),
            log: log.clone(),
        }
    }

    /// Runs until the store stops.
    pub(crate) fn run(self) {
        let Probes { prober, client, .. } = &self;
        let own = Link::to_store(self.router.store(), &self.address);
        let directories = [Layout::Kv, Layout::Raft].map(|layout| self.path.join(layout.name()));
        client.run_until_closed(async {
            tokio::join!(
                prober.run(&own, &directories, &self.log, |fitness| self.on_tick(fitness)),
                prober.probe_timestamps(|| async { client.scheduler.timestamp().await.is_ok() }),
                prober.links.probe(client.security(), client.security()),
            );
        });
    }

    fn on_tick(&self, fitness: Fitness) {
        // Any read of a damaged store may fail.
        self.router.set_fitness(if self.damage.is_damaged() { Fitness::Unfit } else { fitness });
        self.router.set_drained(self.view.own_record().is_some_and(|own| own.is_drained));

        let known = self.view.known();
        let running = known.stores.iter().filter(|it| it.silent_seconds == 0);
        let stores = neighbours(running.flat_map(|it| &it.store), self.router.store().get());
        let to_stores = stores.iter().map(|it| Link::to_store(it.store_id(), &it.address));
        let schedulers = known.schedulers.iter();
        let to_schedulers =
            schedulers.map(|it| Link::to_scheduler(&it.name, &it.client_urls.concat()));
        self.prober.links.set(to_stores.chain(to_schedulers));
    }
}

fn neighbours<'a>(stores: impl Iterator<Item = &'a Store>, own: u64) -> Vec<&'a Store> {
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
            let stores: Vec<_> = (1..=count).map(|id| Store { id, ..Store::default() }).collect();
            let ids: Vec<_> = neighbours(stores.iter(), own).iter().map(|store| store.id).collect();
            assert_eq!(ids, expected);
        }
    }
}
