//! The lifecycle of a store, as administrators change it.
//!
//! ```text
//!             drain                      remove                     no peers left
//!   drained <─────── up ────────────────────────────► offline ──────────────────► removed
//!       └──────────► ▲ ◄──────────────────────────────┘                              ▲
//!          resume    │                 resume                                        │
//!                    └───────────────────────────────────────────────────────────────┘
//!                                  forget, if the store is down
//! ```
//!
//! Each change is checked first. It is rejected if it could cost a region its majority, also together with the
//! changes that other administrators have made:
//!
//! - **Safe drain:** all drained stores may stop at the same time, and every region keeps its majority.
//! - **Safe removal:** a store goes offline only if enough other stores can take its replicas.
//! - **Safe forget:** a store is forgotten only if each of its regions has shown that it works without the store.
//!
//! The functions return the new record of the store. The metadata writer serializes the changes, persists each
//! record, and then passes it to [`Stores::put`](super::stores::Stores::put). So the changes survive a restart of
//! the scheduler. A check may fail after such a restart, until the leaders of all regions have sent heartbeats.

use proto::StoreId;
use proto::metapb::{self, StoreState};
use proto::tinykvext::StoreChange;
use util::clock::Instant;

use super::Cluster;
use super::region::RegionInfo;
use super::stores::Store;
use crate::error::{Error, Result};

impl Cluster {
    /// Checks a change, and returns the new record of the store. A repeated change returns the current record.
    pub fn changed_store(
        &self,
        id: StoreId,
        change: StoreChange,
        now: Instant,
    ) -> Result<metapb::Store> {
        let store = self.stores.require(id)?;
        let record = |state: StoreState, is_drained: bool| metapb::Store {
            state: state.into(),
            is_drained,
            ..store.meta.clone()
        };
        if store.is_tombstone() {
            return match change {
                StoreChange::Remove | StoreChange::Forget => Ok(store.meta.clone()),
                StoreChange::Drain | StoreChange::Resume => Err(Error::StoreTombstone(id)),
            };
        }
        match change {
            StoreChange::Remove if store.is_drained() => {
                Err(reject(format!("store {id} is drained for maintenance; resume it first")))
            }
            StoreChange::Remove => {
                // A repeated request must succeed, although the checks may fail by now.
                if !store.is_offline() {
                    self.check_removal(store, now)?;
                }
                Ok(record(StoreState::Offline, false))
            }
            StoreChange::Forget => {
                self.check_loss(store, now)?;
                Ok(record(StoreState::Tombstone, false))
            }
            StoreChange::Drain if store.is_offline() => {
                Err(reject(format!("store {id} is offline (being removed); resume it first")))
            }
            StoreChange::Drain => {
                if !store.is_drained() {
                    self.check_stop(store, now)?;
                }
                Ok(record(StoreState::Up, true))
            }
            StoreChange::Resume => Ok(record(StoreState::Up, false)),
        }
    }

    /// Returns why a store cannot be taken offline now, or why a drained store must not be stopped.
    pub fn obstacle(&self, store: &Store, now: Instant) -> Option<Error> {
        if store.is_offline() {
            self.check_no_difference(store.id()).and(self.check_removal(store, now)).err()
        } else if store.is_drained() {
            self.check_stop(store, now).err()
        } else {
            None
        }
    }

    /// Checks that the replicas of a store can move to other stores.
    fn check_removal(&self, store: &Store, now: Instant) -> Result<()> {
        let id = store.id();
        if store.is_disconnected(now) {
            return Err(reject(format!(
                "store {id} is down and cannot be taken offline; start it, or forget it if it is permanently lost"
            )));
        }
        self.check_regions_are_known()?;
        if self.regions.load(id).regions == 0 {
            return Ok(());
        }
        let can_take = |other: &&Store| {
            other.id() != id
                && other.is_up()
                && !other.is_drained()
                && !other.is_damaged
                && other.has_space()
                && other.has_recent_heartbeat(now)
        };
        let others = self.stores.iter().filter(can_take).count();
        let needed = self.replicas();
        if others < needed {
            return Err(reject(format!(
                "the replicas of store {id} have no store to move to: each region needs {needed} stores, and {others} \
                 other stores can take replicas; start another store first"
            )));
        }
        // Enough stores may exist, and a region still depend on one that is failing.
        let endangered = |region: &&RegionInfo| !self.view(now).may_add_peer(region);
        self.regions.on_store(id).find(endangered).map_or(Ok(()), |region| {
            let reliable = self.view(now).reliable_stores(region);
            Err(reject(format!(
                "{} would fall below its majority while its replica moves; {}",
                name(region),
                only(&reliable)
            )))
        })
    }

    /// Checks that every region keeps its majority if this store and all drained stores stop.
    fn check_stop(&self, store: &Store, now: Instant) -> Result<()> {
        self.check_regions_are_known()?;
        for region in self.regions.on_store(store.id()) {
            let mut left = self.view(now).reliable_stores(region);
            left.retain(|&other| other != store.id());
            if left.len() <= region.meta.peers.len() / 2 {
                return Err(reject(format!(
                    "{} would lose its majority if store {} stops; {}",
                    name(region),
                    store.id(),
                    only(&left)
                )));
            }
        }
        Ok(())
    }

    /// Checks that a store is down, and that every region works without it.
    fn check_loss(&self, store: &Store, now: Instant) -> Result<()> {
        let id = store.id();
        let down_time = store.down_time(now);
        if !store.is_disconnected(now) {
            let seconds = down_time.as_secs();
            let least = store.disconnected_after.as_secs();
            return Err(reject(format!(
                "store {id} is not down: it has sent no heartbeat for {seconds} s, and {least} s are necessary; remove a \
                 running store instead"
            )));
        }
        self.check_regions_are_known()?;
        self.check_no_difference(id)?;
        for region in self.regions.on_store(id) {
            let mut left = self.view(now).reliable_stores(region);
            left.retain(|&other| other != id);
            if !region.meta.has_majority(|peer| left.contains(&peer.on_store())) {
                let drained =
                    region.stores().find(|id| self.stores.get(*id).is_some_and(Store::is_drained));
                let drained = drained.map(|id| format!("; store {id} is drained: resume it first"));
                return Err(reject(format!(
                    "{} would lose its majority without store {id}; {}{}",
                    name(region),
                    only(&left),
                    drained.unwrap_or_default()
                )));
            }
            // A damaged store reports that it is busy. It still votes, but its replica may be unreadable.
            if left.iter().filter_map(|other| self.stores.get(*other)).all(Store::is_busy) {
                return Err(reject(format!(
                    "store {id} may have the last readable replica of {}, because the others are damaged or stopping; \
                     start it again, and see docs/operate/corruption.md",
                    name(region)
                )));
            }
            // A leader steps down without a majority. So a heartbeat of another leader shows that the region works,
            // if the leader has sent it when the store was already down.
            let is_recent = region.reported.is_some_and(|reported| {
                let age = now.since(reported);
                (region.is_hibernated || age <= store.disconnected_after)
                    && age + store.disconnected_after < down_time
            });
            if !is_recent || region.leader_store() == Some(id) {
                return Err(reject(format!(
                    "{} has not shown yet that it works without store {id}; try again in half a minute",
                    name(region)
                )));
            }
        }
        Ok(())
    }

    fn check_no_difference(&self, id: StoreId) -> Result<()> {
        let differing = self.regions.on_store(id).find(|region| self.differs(&region.meta));
        let Some(region) = differing else { return Ok(()) };
        Err(reject(format!(
            "the replicas of {} differ, and store {id} may have the last good one; see docs/operate/corruption.md, \
             or give that replica up with `remove-peer`",
            name(region)
        )))
    }

    fn check_regions_are_known(&self) -> Result<()> {
        if self.regions.is_complete() {
            return Ok(());
        }
        let mut regions = self.regions.iter();
        let what = regions.find(|region| region.leader.is_none()).map_or_else(
            || "the scheduler does not know all regions yet".to_owned(),
            |region| format!("{} has no known leader", name(region)),
        );
        Err(reject(format!(
            "{what}; try again in half a minute, and start the stores that are down"
        )))
    }
}

fn reject(reason: impl Into<String>) -> Error {
    Error::invalid(reason)
}

fn name(region: &RegionInfo) -> String {
    let stores: Vec<String> = region.stores().map(|store| store.to_string()).collect();
    format!("region {} on the stores {}", region.id(), stores.join(", "))
}

fn only(stores: &[StoreId]) -> String {
    match stores {
        [] => "it can rely on no other replica".to_owned(),
        [store] => format!("it can rely only on its replica on store {store}"),
        stores => {
            let stores: Vec<String> = stores.iter().map(StoreId::to_string).collect();
            format!("it can rely only on its replicas on the stores {}", stores.join(", "))
        }
    }
}
