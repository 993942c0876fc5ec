//! The schedulers: they create operators from the known state of the cluster.
//!
//! ```text
//!      Cluster --> replica_checker --+
//!         |        balance_leader ---+--> Operator --> Controller --> Command to a leader
//!         |        balance_region ---+                 one per region      |
//!         |        drain ------------+                                     |
//!         |        hot --------------+                                     |
//!         |        merge_checker ----+                                     |
//!         |        scatter ----------+                                     |
//!         +<------------------------- heartbeats <-------------------------+
//! ```
//!
//! The schedulers depend only on the cluster, the time, a source of ids and a random generator, so the same
//! inputs give the same operators. They never block: a tick returns the commands, and the caller sends them.

pub mod balance_leader;
pub mod balance_region;
pub mod builder;
pub mod config;
pub mod controller;
pub mod coordinator;
pub mod core;
pub mod drain;
pub mod filter;
mod fullness;
mod hot;
pub mod learners;
pub mod merge_checker;
pub mod operator;
mod placement;
pub mod replica_checker;
pub mod scatter;

use proto::StoreId;
use util::Rng;

pub use crate::cluster::ClusterView;
use crate::cluster::stores::Store;
use crate::time::id::Ids;
use config::Config;
use controller::Controller;
use filter::StoreRole;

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
}

impl Context<'_> {
    /// Returns the stores that may have this role.
    fn stores(&self, role: StoreRole) -> impl Iterator<Item = &Store> {
        self.view.cluster.stores.iter().filter(move |store| self.allows(role, store))
    }

    fn allows(&self, role: StoreRole, store: &Store) -> bool {
        role.allows(store, self.view.now, self.config.max_store_down_time.get())
    }

    /// Returns whether a store may get another peer.
    pub fn may_get_peer(&self, store: StoreId) -> bool {
        self.stores(StoreRole::PeerTarget).any(|target| target.id() == store)
    }
}
