//! Functions that inspect the state of a test's stores.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{Cf, Engine as _, KeyRange};
use proto::RegionId;
use proto::metapb::{Region, RegionEpoch};

use super::cluster::Cluster;
use crate::state;

impl Cluster {
    /// Returns the state of all regions on all stores, as text.
    pub(crate) fn show(&self) -> String {
        let mut lines = Vec::new();
        for (id, machine) in &self.machines {
            if let Some(why) = &machine.stopped {
                lines.push(format!("store {id} stopped: {why}"));
            }
            let Some(process) = &machine.process else { continue };
            for (region, own, status) in process.raft.statuses() {
                lines.push(format!("store {id} region {region} peer {}: {status}", own.id));
            }
        }
        lines.join("\n")
    }

    /// Returns the store that leads a region. If there are several leaders, the one in the highest term
    /// counts.
    pub(crate) fn leader(&self, region: RegionId) -> Option<u64> {
        let mut best = None;
        for (id, machine) in &self.machines {
            let Some(delegate) = machine.process.as_ref().and_then(|p| p.router.delegate(region))
            else {
                continue;
            };
            let leads = machine.stopped.is_none() && delegate.leader == Some(delegate.peer);
            if leads && best.is_none_or(|(term, _)| term < delegate.term) {
                best = Some((delegate.term, *id));
            }
        }
        best.map(|(_, id)| id)
    }

    /// Returns a region as a store knows it.
    pub(crate) fn region(&self, store: u64, region: RegionId) -> Region {
        let process = self.process(store).expect("the store runs");
        process.router.delegate(region).map_or_default(|delegate| (*delegate.region).clone())
    }

    /// Returns the applied index and the epoch of a region on a store, if the store has its data.
    pub(crate) fn applied(&self, store: u64, region: RegionId) -> Option<(u64, RegionEpoch)> {
        let kv = &*self.machines[&store].kv.engine;
        let record = state::region_state(kv, region).ok()??;
        if state::is_tombstone(&record) || state::applying_states(kv).ok()?.contains_key(&region) {
            return None;
        }
        let applied = state::apply_state(kv, region).ok()??.applied_index;
        Some((applied, state::region_of(&record).epoch()))
    }

    /// Returns the data of a store in the range of a region.
    pub(crate) fn data(&self, store: u64, region: &Region) -> BTreeMap<(Cf, Bytes), Bytes> {
        let snapshot = self.machines[&store].kv.engine.snapshot().unwrap();
        let mut content = BTreeMap::new();
        for cf in Cf::DATA {
            let range = KeyRange::new(&region.start_key, &region.end_key);
            let mut cursor = snapshot.cursor(cf, range).unwrap();
            let mut is_valid = cursor.seek_to_first().unwrap();
            while is_valid {
                let key = Bytes::copy_from_slice(cursor.key());
                content.insert((cf, key), Bytes::copy_from_slice(cursor.value()));
                is_valid = cursor.next().unwrap();
            }
        }
        content
    }

    /// Returns the Raft status of a region's peer on a store.
    pub(crate) fn status(&self, store: u64, region: RegionId) -> Option<raft::Status> {
        let statuses = self.process(store)?.raft.statuses();
        statuses.into_iter().find(|(id, ..)| *id == region).map(|(.., status)| status)
    }

    /// Whether a store has a tombstone for its peer of a region.
    pub(crate) fn has_tombstone(&self, store: u64, region: RegionId) -> bool {
        let record = state::region_state(&*self.machines[&store].kv.engine, region).unwrap();
        record.is_some_and(|record| state::is_tombstone(&record))
    }
}
