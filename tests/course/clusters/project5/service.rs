//! The stores with the layer `storage` on top, as clients see them, and the faults that they suffer.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use proto::StoreId;
use proto::kvrpcpb::Context;
use proto::metapb::Peer;
use storage::{Error, KeyError, Kv, Limits, Replicated};
use test_support::stores::scheduler::Operator;

use super::{CLIENTS, KEYS};
use crate::client::header;
use crate::cluster::{Cluster, millis};

const FAULTS: usize = 48;
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);

/// How often a request that may be repeated is sent.
const ATTEMPTS: usize = 10;

/// A cluster, and the `Kv` of each store that runs.
pub(super) struct Service {
    pub(super) cluster: Rc<Cluster>,
    running: RefCell<BTreeMap<StoreId, Rc<Kv>>>,
}

impl Service {
    pub(super) fn new(cluster: Rc<Cluster>) -> Rc<Self> {
        let service = Service { cluster, running: RefCell::default() };
        service.cluster.stores().into_iter().for_each(|store| service.connect(store));
        Rc::new(service)
    }

    fn connect(&self, store: StoreId) {
        let storage = Replicated::new(self.cluster.backend().router(store));
        let kv = Kv::new(Arc::new(storage), Limits::default());
        self.running.borrow_mut().insert(store, Rc::new(kv));
    }

    /// Returns the `Kv` of a store, unless the store is down.
    pub(super) fn kv(&self, store: StoreId) -> Option<Rc<Kv>> {
        self.running.borrow().get(&store).cloned()
    }

    fn pick<T: Clone>(&self, items: &[T]) -> T {
        self.cluster.chance(|rng| rng.pick(items).cloned()).expect("there is a choice")
    }

    /// Returns the number of a random key.
    pub(super) fn pick_key(&self) -> usize {
        self.pick(&(0..KEYS.len()).collect::<Vec<_>>())
    }

    /// Sends a request once, to the region with the key `route`. Returns `None` if the outcome is unknown.
    pub(super) async fn attempt<T>(
        &self,
        route: &[u8],
        request: impl AsyncFn(&Kv, &Context) -> storage::Result<T>,
    ) -> Option<Result<T, KeyError>> {
        self.cluster.sleep(millis(self.pick(&[1, 5, 20]))).await;
        let scheduler = self.cluster.scheduler();
        let region = scheduler.region_by_key(route)?;
        // Some requests go to a follower, or to a leader that does not know that it is deposed.
        let leader =
            scheduler.leader(region.region_id()).filter(|_| self.pick(&[true, true, true, false]));
        let peer = leader.unwrap_or_else(|| self.pick(&region.peers));
        let kv = self.kv(peer.on_store())?;
        let region_epoch = Some(region.epoch());
        let context =
            Context { region_id: region.id, region_epoch, peer: Some(peer), ..Context::default() };
        match self.cluster.timeout(TIMEOUT, request(&kv, &context)).await? {
            Ok(response) => Some(Ok(response)),
            Err(Error::Key(error)) => Some(Err(*error)),
            Err(Error::Region(_)) => None,
            Err(error) => {
                panic!("A valid request fails only because of a region or a key, but: {error}")
            }
        }
    }

    /// Like `attempt`, for a request that has the same effect if it arrives twice.
    pub(super) async fn request<T>(
        &self,
        route: &[u8],
        request: impl AsyncFn(&Kv, &Context) -> storage::Result<T>,
    ) -> Option<Result<T, KeyError>> {
        for _ in 0..ATTEMPTS {
            if let Some(result) = self.attempt(route, &request).await {
                return Some(result);
            }
        }
        None
    }

    /// Lets clients repeat an operation while faults occur, and then repairs everything. Returns a list of the faults.
    pub(super) async fn disturb(
        self: &Rc<Self>,
        split_keys: [Vec<u8>; KEYS.len()],
        operation: impl AsyncFn(&Service) + Clone + 'static,
    ) -> String {
        let is_over = Rc::new(Cell::new(false));
        let clients = [(); CLIENTS].map(|()| {
            let service = Rc::clone(self);
            let is_over = Rc::clone(&is_over);
            let operation = operation.clone();
            self.cluster.spawn(async move {
                while !is_over.get() {
                    operation(&service).await;
                }
            })
        });
        let mut counts = BTreeMap::new();
        for _ in 0..FAULTS {
            self.cluster.sleep(millis(self.pick(&[100, 400, 1000]))).await;
            if let Some(fault) = self.inject(&split_keys).await {
                *counts.entry(fault).or_insert(0) += 1;
            }
        }
        self.repair();
        self.cluster.sleep(millis(2000)).await;
        is_over.set(true);
        for client in clients {
            client.await;
        }
        let counts: Vec<_> =
            counts.iter().map(|(fault, count)| format!("{count} {fault}")).collect();
        counts.join(", ")
    }

    /// Injects a random fault, or repairs all. Returns the name of the fault.
    async fn inject(&self, split_keys: &[Vec<u8>]) -> Option<&'static str> {
        let cluster = &self.cluster;
        let key = self.pick(split_keys);
        let region = cluster.scheduler().region_by_key(&key)?;
        let leader = cluster.scheduler().leader(region.region_id())?;
        let store = leader.on_store();
        let is_up = self.running.borrow().contains_key(&store);
        match cluster.chance(|rng| rng.below(8)) {
            0 if is_up => {
                self.running.borrow_mut().remove(&store);
                cluster.stop(store);
                Some("power failures")
            }
            1 => {
                let companion = self.pick(&cluster.stores());
                let others =
                    cluster.stores().into_iter().filter(|it| ![store, companion].contains(it));
                cluster.partition([store, companion], others);
                Some("partitions")
            }
            2 => {
                cluster.add_message_loss();
                Some("periods of message loss")
            }
            3 if is_up => {
                let split =
                    cluster.send(store, header(&region, leader), cluster.split(&region, key));
                split.await?.is_ok().then_some("splits")
            }
            4 => {
                let store = self.pick(&cluster.stores());
                let operator = match region.peer_on_store(store) {
                    Some(peer) if region.peers.len() > 3 => Operator::RemovePeer(*peer),
                    Some(_) => return None,
                    None => Operator::AddPeer(Peer {
                        id: cluster.scheduler().next_id(),
                        store_id: store.get(),
                    }),
                };
                cluster.scheduler().set_operator(region.region_id(), operator);
                Some("requested membership changes")
            }
            _ => {
                self.repair();
                None
            }
        }
    }

    fn repair(&self) {
        self.cluster.heal_network();
        for store in self.cluster.stores() {
            if !self.running.borrow().contains_key(&store) {
                self.cluster.start(store);
                self.connect(store);
            }
        }
    }
}
