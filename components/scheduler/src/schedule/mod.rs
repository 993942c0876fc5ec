//! The schedulers: they create operators from the known state of the cluster.
//!
//! ```text
//!      Cluster --> replica_checker --+
//!         |        balance_leader ---+--> Operator --> Controller --> Command to a leader
//!         |        balance_region ---+                 one per region      |
//!         |        balance_load -----+                                     |
//!         |        drain ------------+                                     |
//!         |        merge_checker ----+                                     |
//!         |        scatter ----------+                                     |
//!         +<------------------------- heartbeats <-------------------------+
//! ```
//!
//! The schedulers depend only on the cluster, the time, a source of ids and a random generator, so the same
//! inputs give the same operators. They never block: a tick returns the commands, and the caller sends them.

pub mod balance_leader;
pub mod balance_load;
pub mod balance_region;
mod budget;
pub mod builder;
pub mod config;
pub mod controller;
pub mod coordinator;
pub mod core;
pub mod drain;
pub mod evacuation;
pub mod filter;
mod fullness;
pub mod learners;
pub mod merge_checker;
pub mod operator;
mod placement;
pub mod progress;
pub mod replica_checker;
pub mod scatter;
mod workload;

use std::cell::OnceCell;
use std::collections::BTreeMap;

use proto::StoreId;
use util::Rng;

pub use crate::cluster::ClusterView;
use crate::cluster::regions::Load;
use crate::cluster::stores::Store;
use crate::time::id::Ids;
use budget::Snapshots;
use config::Config;
use controller::Controller;
use filter::StoreRole;
use workload::Workloads;

/// The inputs of a scheduler.
pub struct Context<'a> {
    /// The cluster and the time.
    pub view: ClusterView<'a>,
    /// The operators in progress.
    pub operators: &'a Controller,
    /// The settings.
    pub config: &'a Config,
    /// The source of ids for new peers.
    pub ids: &'a mut Ids,
    /// The source of random numbers.
    pub rng: &'a mut Rng,
    // These follow from the cluster and the operators, which cannot change while they are borrowed. Most runs need none.
    expected_loads: OnceCell<BTreeMap<StoreId, Load>>,
    snapshots: OnceCell<Snapshots>,
    workloads: OnceCell<Workloads>,
}

impl<'a> Context<'a> {
    fn new(
        view: ClusterView<'a>,
        operators: &'a Controller,
        config: &'a Config,
        ids: &'a mut Ids,
        rng: &'a mut Rng,
    ) -> Self {
        Context {
            view,
            operators,
            config,
            ids,
            rng,
            expected_loads: OnceCell::new(),
            snapshots: OnceCell::new(),
            workloads: OnceCell::new(),
        }
    }

    /// Returns the loads of the stores as if all operators had finished.
    fn expected_loads(&self) -> &BTreeMap<StoreId, Load> {
        self.expected_loads.get_or_init(|| self.operators.expected_loads(self.view.cluster))
    }

    /// Returns the stores that may have this role.
    fn stores(&self, role: StoreRole) -> impl Iterator<Item = &Store> {
        self.view.cluster.stores.iter().filter(move |store| self.allows(role, store))
    }

    fn allows(&self, role: StoreRole, store: &Store) -> bool {
        role.allows(store, self.view.now, self.config.max_store_down_time.get())
    }

    fn is_lost(&self, store: &Store) -> bool {
        store.is_lost(self.view.now, self.config.max_store_down_time.get())
    }

    /// Returns whether a store may get another peer.
    pub fn may_get_peer(&self, store: StoreId) -> bool {
        self.stores(StoreRole::PeerTarget).any(|target| target.id() == store)
    }
}
