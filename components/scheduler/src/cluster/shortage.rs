//! Regions that cannot get all of their replicas, because the cluster has too few stores.
//!
//! A new cluster is in this state until enough stores have registered. An administrator must see that, because
//! the loss of a single store can mean the loss of data until then.

use util::clock::Instant;

use super::Cluster;

/// How many replicas and stores are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The smallest number of replicas of any region.
    pub replicas: usize,
    /// Number of replicas that each region needs.
    pub needed: usize,
    /// Number of stores that have to be added, or to send heartbeats again.
    pub missing_stores: usize,
}

impl Cluster {
    /// Returns the shortage, or `None` if there are enough stores. This is cheap enough for every tick.
    pub fn shortage(&self, now: Instant) -> Option<Shortage> {
        let replicas = self.regions.fewest_replicas()?;
        let needed = self.replicas();
        let usable =
            self.stores.iter().filter(|store| store.is_up() && !store.is_disconnected(now));
        let stores = usable.count();
        // With more stores than replicas, the replica checker is about to add a replica.
        (replicas < needed && stores <= replicas).then(|| Shortage {
            replicas,
            needed,
            missing_stores: needed - stores,
        })
    }

    /// Returns whether every region has all of its replicas.
    pub fn is_fully_replicated(&self) -> bool {
        self.regions.fewest_replicas().is_none_or(|fewest| fewest >= self.replicas())
    }

    /// Describes a shortage, with the region or the number of regions that it concerns.
    pub fn describe(&self, shortage: Shortage) -> String {
        let Shortage { replicas, needed, missing_stores } = shortage;
        let mut short = self.regions.iter().filter(|region| region.meta.voters().count() < needed);
        let subject = match (short.next(), short.count()) {
            (Some(region), 0) => {
                format!("region {} has {replicas} of {needed} replicas", region.id())
            }
            (_, others) => format!("{} regions have fewer than {needed} replicas", others + 1),
        };
        let stores = if missing_stores == 1 { "store" } else { "stores" };
        format!("{subject}: waiting for {missing_stores} more {stores}")
    }
}
