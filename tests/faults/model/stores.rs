//! The steps that add, stop, lose and recover stores.

use std::time::Duration;

use proto::metapb::Region;
use proto::tinykvext::Role;
use proto::{RegionId, StoreId};
use rpc::Cluster as _;

use crate::ctl::until;
use crate::fixture::Fixture;
use crate::model::{Key, NAMES};
use crate::regions::{has_majority, members};

/// One store more than a region needs, so that the stores have different regions.
const STORES: usize = 4;

const UNCOMMITTED: &str = "uncommitted";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Running,
    Stopped,
    Lost,
    Forgotten,
}

pub(crate) struct Store {
    /// The number by which `Cluster` knows the store.
    index: usize,
    state: State,
}

impl Fixture<'_> {
    pub(crate) fn stores_in(&self, state: State) -> Vec<u64> {
        self.stores.iter().filter(|(_, store)| store.state == state).map(|(id, _)| *id).collect()
    }

    /// Starts new stores in the place of missing ones, and gives the first region three replicas.
    pub(crate) async fn grow(&mut self) {
        for _ in self.stores_in(State::Running).len()..STORES {
            let index = self.main.cluster.add_store();
            let list = async || Ok(self.main.client.scheduler().stores(false).await?);
            let id = until("the stores", list).await.iter().map(|store| store.id).max().unwrap();
            self.history.note(&format!("store {id} starts in store{index}"));
            self.stores.insert(id, Store { index, state: State::Running });
        }
        self.settle().await;
        for _ in self.regions[0].peers.len()..3 {
            self.add_peer_to(&self.regions[0].clone()).await;
        }
    }

    /// Kills a store that has replicas, if all regions keep their quorum without it.
    pub(crate) async fn stop_store(&mut self) {
        let running = self.stores_in(State::Running);
        let mut candidates = running.clone();
        candidates.retain(|store| {
            let others: Vec<u64> = running.iter().copied().filter(|id| id != store).collect();
            self.replicas_on(*store) > 0
                && self.regions.iter().all(|region| has_majority(&members(region), &others))
        });
        let Some(&store) = self.rng.pick(&candidates) else { return };
        self.compare().await;
        self.settle().await;
        self.kill(store);
        self.settle().await;
    }

    pub(crate) async fn restart_store(&mut self) {
        let stopped = self.stores_in(State::Stopped);
        let Some(&store) = self.rng.pick(&stopped) else { return };
        self.restart(store);
        self.settle().await;
        self.history.count("a store returns", true);
    }

    pub(crate) async fn forget_lost_stores(&mut self) {
        for store in self.stores_in(State::Lost) {
            until("the scheduler to forget a store", async || {
                let status = self.main.client.scheduler().store_status(StoreId::new(store)).await?;
                status.filter(|status| status.silent_seconds > 0).ok_or("it is not down")?;
                Ok(self.ctl(&format!("store forget {store}")).finish().await.ok_or("rejected")?)
            })
            .await;
            self.set_state(store, State::Forgotten);
            self.history.count("store forget", true);
        }
    }

    /// Kills all stores, and continues with some of them.
    pub(crate) async fn lose_stores_and_recover(&mut self) {
        self.compare().await;
        self.settle().await;
        let outdated = self.stores_in(State::Stopped);
        let survivors = self.choose_survivors();
        let uncommitted = self.kill_all(&survivors).await;
        for store in self.stores_in(State::Stopped) {
            if !survivors.contains(&store) {
                self.set_state(store, State::Lost);
                self.model.drop_disk(store);
            }
        }
        self.recover_model(&outdated);
        if let Some(key) = uncommitted {
            self.model.write(key, 0, Some(UNCOMMITTED.to_owned()));
            self.history.count("recover: an entry is not committed", true);
        }

        let dirs: Vec<String> = survivors.iter().map(|store| self.dir_of(*store)).collect();
        let lost = self.stores.keys().filter(|store| !survivors.contains(store));
        let lost: Vec<String> = lost.map(u64::to_string).collect();
        let line = format!("recover {} --yes --lost {}", dirs.join(" "), lost.join(","));
        if self.rng.chance(1, 4) {
            let command = self.ctl(&line);
            // The command may be killed at any moment.
            tokio::time::sleep(Duration::from_millis(self.rng.below(150))).await;
            self.history.count("recover: killed", command.kill().await.is_none());
        }
        self.ctl(&line).finish().await.expect("recover succeeds");
        for store in survivors {
            self.restart(store);
        }
        self.settle().await;
        self.compare().await;
    }

    /// Chooses some stores, but not all, with at least one replica. Mostly these are the most outdated stores.
    fn choose_survivors(&mut self) -> Vec<u64> {
        let stopped = self.stores_in(State::Stopped);
        let running = self.stores_in(State::Running);
        if !stopped.is_empty() && running.len() > 1 && self.rng.chance(2, 3) {
            let emptiest = running.into_iter().min_by_key(|store| self.replicas_on(*store));
            return stopped.into_iter().chain(emptiest).collect();
        }
        let mut stores = [stopped.clone(), running].concat();
        self.rng.shuffle(&mut stores);
        stores.sort_by_key(|store| !stopped.contains(store) && self.replicas_on(*store) == 0);
        stores.truncate(self.choose(&[1, 1, 2, 2, STORES - 1]));
        stores
    }

    fn recover_model(&mut self, outdated: &[u64]) {
        let is_old = |key: Key| self.model.newest(&key).map(|store| outdated.contains(&store));
        let mut ages: Vec<Option<bool>> = Key::all().map(is_old).collect();
        ages.dedup();
        let surrounds = ages.windows(3).any(|ages| ages == [Some(true), Some(false), Some(true)]);
        self.history.count("recover: an old replica surrounds a newer one", surrounds);
        self.history.count("recover: a key has no replica", ages.contains(&None));
        self.history.count("recover: a key is older", ages.contains(&Some(true)));
        let before = self.model.present();
        self.model.recover();
        if self.model.present() != before {
            self.backups.note_loss();
        }
    }

    /// Kills the running stores. Returns a key whose write has reached only the log of a survivor.
    async fn kill_all(&mut self, survivors: &[u64]) -> Option<Key> {
        let name = self.choose(&NAMES);
        let key = Key::Raw(name.into());
        let region = self.region_of(&key);
        let running = self.stores_in(State::Running);
        let mut left = members(&region);
        left.retain(|store| survivors.contains(store) && running.contains(store));
        // Among several survivors, an election could commit or discard the entry.
        let is_alone = left.len() == 1 && !has_majority(&members(&region), survivors);
        let last = is_alone.then(|| left[0]);
        if let Some(store) = last {
            self.ctl(&format!("transfer-leader {} {store}", region.id)).finish().await;
            self.settle().await;
        }
        for store in running.into_iter().filter(|store| Some(*store) != last) {
            self.kill(store);
        }
        let store = last?;
        let before = self.propose(store, &region, name).await;
        self.kill(store);
        let before = before?;
        let disk = self.ctl(&format!("offline {} {}", self.dir_of(store), region.id));
        (disk.finish().await.unwrap()["last"].as_u64().unwrap() > before).then_some(key)
    }

    /// Sends a write to a leader without followers. Returns its last index before that, if it still leads.
    async fn propose(&self, store: u64, region: &Region, name: &str) -> Option<u64> {
        let last_index = async || {
            let state = self
                .main
                .client
                .admin()
                .raft_state(StoreId::new(store), RegionId::new(region.id))
                .await
                .ok()?;
            (state.role() == Role::Leader).then_some(state.last_index)
        };
        let before = last_index().await?;
        let mut put = self.ctl(&format!("raw put {name} {UNCOMMITTED}"));
        put.wait_for(async || last_index().await != Some(before)).await;
        Some(before)
    }

    fn replicas_on(&self, store: u64) -> usize {
        self.regions.iter().filter(|region| members(region).contains(&store)).count()
    }

    fn dir_of(&self, store: u64) -> String {
        format!("store{}", self.stores[&store].index)
    }

    /// Kills a store. The regions must have settled.
    fn kill(&mut self, store: u64) {
        self.main.cluster.kill_store(self.stores[&store].index);
        self.set_state(store, State::Stopped);
        let own = self.regions.iter().filter(|region| members(region).contains(&store));
        self.model.stop(store, |key| own.clone().any(|region| region.contains(&key.position())));
    }

    fn restart(&mut self, store: u64) {
        self.main.cluster.start_store(self.stores[&store].index);
        self.set_state(store, State::Running);
        self.model.drop_disk(store);
    }

    fn set_state(&mut self, store: u64, state: State) {
        self.history.note(&format!("store {store}: {state:?}"));
        self.stores.get_mut(&store).unwrap().state = state;
    }
}
