//! The stores: their state, their heartbeats and their loads.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use prost::Message as _;
use proto::StoreId;
use proto::metapb::{self, StoreState};
use proto::raft_serverpb::Fitness;
use proto::schedulerpb::StoreStats;
use util::clock::Instant;

use super::regions::Load;
use crate::error::{Error, Result};

/// Limits on the records of stores. A new leader must be able to load them all within its lease.
const RECORD_BYTES_MAX: usize = 1024;
const STORES_MAX: usize = 4096;

/// A store is disconnected after this time without a heartbeat. Stores send one every ten seconds.
/// This is the default of `schedule.max-store-disconnect-time`.
pub const DISCONNECTED_AFTER: Duration = Duration::from_secs(20);

/// A disk with this much free space has room for more regions, regardless of its capacity.
const SPACE_MIN: u64 = 1 << 30;

/// How long a store is the last choice for a repair after one of its learners has failed to catch up.
const LEARNER_FAILURE_BACKOFF: Duration = Duration::from_mins(10);

/// A store.
#[derive(Clone, Debug)]
pub struct Store {
    /// The id, the address and the state.
    pub meta: metapb::Store,
    /// The statistics in the last heartbeat. `None` until the first heartbeat after a start of the scheduler, or
    /// after an administrator has begun to remove the store.
    pub stats: Option<StoreStats>,
    /// The time of the last heartbeat. `None` until the first one after a start of the scheduler, or after the end of
    /// a maintenance.
    pub last_heartbeat: Option<Instant>,
    /// The time when the scheduler learned of the store. Before the first heartbeat, the down time counts from
    /// here. Otherwise a scheduler would consider all stores down when it starts.
    pub known_since: Instant,
    /// The load, from the heartbeats of the regions.
    pub load: Load,
    /// The CPU usage in the last two heartbeats, the newer one last.
    cpu_readings: [Option<CpuReading>; 2],
    /// The time without a heartbeat after which the store is disconnected.
    pub disconnected_after: Duration,
    /// The last time at which a learner on this store was unresponsive or overdue.
    pub learner_failed_at: Option<Instant>,
    /// Whether the last heartbeat has reported corrupt or unreadable files.
    pub is_damaged: bool,
    /// When and why the store has last failed to start.
    pub failure: Option<(Instant, String)>,
}

/// How busy a store has been, and with what.
#[derive(Clone, Copy, Debug)]
pub struct CpuReading {
    /// The CPU time that the store may use, in thousandths of a core. At least 1.
    pub millicores: u64,
    /// The part of it that the store has used.
    pub percent: u64,
    /// The work of its peers at that time.
    pub work: u64,
}

impl Store {
    /// Creates a store that has not sent a heartbeat.
    pub fn new(meta: metapb::Store, now: Instant) -> Self {
        Store {
            meta,
            stats: None,
            last_heartbeat: None,
            known_since: now,
            load: Load::default(),
            cpu_readings: [None; 2],
            disconnected_after: DISCONNECTED_AFTER,
            learner_failed_at: None,
            is_damaged: false,
            failure: None,
        }
    }

    /// Records a heartbeat.
    pub fn on_heartbeat(&mut self, stats: StoreStats, now: Instant) {
        // The limits keep the scheduler's arithmetic from overflowing.
        let reading = stats.cpu.map(|cpu| CpuReading {
            millicores: cpu.millicores.clamp(1, 1 << 20).into(),
            percent: cpu.percent.min(10_000).into(),
            work: self.load.work,
        });
        self.cpu_readings = [self.cpu_readings[1], reading];
        self.is_damaged = stats.is_damaged;
        self.stats = Some(stats);
        self.last_heartbeat = Some(now);
    }

    /// Returns how busy the store has been in both of its last two heartbeats, so that a short burst does not count. `None` if
    /// that is unknown.
    pub fn cpu(&self) -> Option<CpuReading> {
        let [Some(earlier), Some(latest)] = self.cpu_readings else { return None };
        let percent = earlier.percent.min(latest.percent);
        Some(CpuReading { percent, work: earlier.work.max(latest.work), ..latest })
    }

    /// Returns the id.
    pub fn id(&self) -> StoreId {
        StoreId::new(self.meta.id)
    }

    /// Returns whether the store belongs to the cluster and is not leaving.
    pub fn is_up(&self) -> bool {
        self.meta.state() == StoreState::Up
    }

    /// Returns whether the store is leaving the cluster.
    pub fn is_offline(&self) -> bool {
        self.meta.state() == StoreState::Offline
    }

    /// Returns whether the store has been removed.
    pub fn is_tombstone(&self) -> bool {
        self.meta.state() == StoreState::Tombstone
    }

    /// Returns whether the store leads no regions and gets no peers, because it is about to be stopped.
    pub fn is_drained(&self) -> bool {
        self.meta.is_drained
    }

    /// Returns how fit the store is to lead.
    pub fn fitness(&self) -> Fitness {
        self.stats.as_ref().map_or_default(StoreStats::fitness)
    }

    /// Returns whether the store reports that it is busy.
    pub fn is_busy(&self) -> bool {
        self.stats.as_ref().is_some_and(|stats| stats.is_busy)
    }

    /// Returns whether the store reports that it is not fit to lead.
    pub fn is_slow(&self) -> bool {
        self.stats.as_ref().is_some_and(|stats| stats.is_slow)
    }

    /// Returns whether the disk has room for more regions. Otherwise the store may have to stop soon.
    pub fn has_space(&self) -> bool {
        let least = |stats: &StoreStats| SPACE_MIN.min(stats.capacity / 20);
        self.stats.as_ref().is_none_or(|stats| stats.available >= least(stats))
    }

    /// Returns whether a region of this size would leave the disk enough space. A replica that makes a disk almost full is
    /// removed at once, and would be copied there again and again.
    pub fn has_room_for(&self, mib: u64) -> bool {
        let Some(stats) = self.stats.as_ref().filter(|stats| stats.capacity > 0) else {
            return true;
        };
        // With default settings, the store calls its disk almost full below this.
        let limit = SPACE_MIN.min(stats.capacity / 4);
        let room_mib = stats.available.saturating_sub(limit) >> 20;
        // For a moment, the disk may have both the snapshot and the files into which the engine rewrites it.
        mib < room_mib / 2
    }

    /// Returns whether a learner on this store has recently failed to catch up. A store that reaches the scheduler may
    /// still be partitioned from other stores.
    pub fn has_recent_learner_failure(&self, now: Instant) -> bool {
        self.learner_failed_at.is_some_and(|at| now.since(at) < LEARNER_FAILURE_BACKOFF)
    }

    /// Returns the time since the last heartbeat.
    pub fn down_time(&self, now: Instant) -> Duration {
        now.since(self.last_heartbeat.unwrap_or(self.known_since))
    }

    /// Returns whether the scheduler no longer expects the store to return, because it was removed or has been down for longer
    /// than `down_max`.
    pub fn is_lost(&self, now: Instant, down_max: Duration) -> bool {
        self.is_tombstone() || self.down_time(now) > down_max
    }

    /// Returns whether the last heartbeats are missing.
    pub fn is_disconnected(&self, now: Instant) -> bool {
        self.down_time(now) > self.disconnected_after
    }

    /// Returns whether the store has sent a heartbeat recently. After a scheduler restart this is false until the first
    /// heartbeat, because a store that failed long ago must not get a peer.
    pub fn has_recent_heartbeat(&self, now: Instant) -> bool {
        self.last_heartbeat.is_some() && !self.is_disconnected(now)
    }
}

/// All stores. Removed stores are included, because their ids cannot be used again.
#[derive(Debug)]
pub struct Stores {
    by_id: BTreeMap<StoreId, Store>,
    disconnected_after: Duration,
}

impl Default for Stores {
    fn default() -> Self {
        Stores { by_id: BTreeMap::new(), disconnected_after: DISCONNECTED_AFTER }
    }
}

impl Stores {
    /// Sets the time without a heartbeat after which a store is disconnected.
    pub fn set_disconnected_after(&mut self, down_time: Duration) {
        self.disconnected_after = down_time;
        for store in self.by_id.values_mut() {
            store.disconnected_after = down_time;
        }
    }

    /// Returns the store with this id.
    pub fn get(&self, id: StoreId) -> Option<&Store> {
        self.by_id.get(&id)
    }

    /// Returns whether a store has reported damage in its last heartbeat.
    pub fn is_damaged(&self, id: StoreId) -> bool {
        self.get(id).is_some_and(|store| store.is_damaged)
    }

    /// Returns the store with this id, or an error if it is not registered.
    pub fn require(&self, id: StoreId) -> Result<&Store> {
        self.get(id).ok_or(Error::StoreNotFound(id))
    }

    /// Returns the store with this id, for changes.
    pub fn get_mut(&mut self, id: StoreId) -> Option<&mut Store> {
        self.by_id.get_mut(&id)
    }

    /// Returns all stores, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = &Store> {
        self.by_id.values()
    }

    /// Returns the stores that have not been removed.
    pub fn members(&self) -> impl Iterator<Item = &Store> {
        self.iter().filter(|store| !store.is_tombstone())
    }

    /// Returns the number of stores.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns whether there are no stores.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Adds a store, or replaces the record of a known store.
    pub fn put(&mut self, meta: metapb::Store, now: Instant) {
        let id = meta.store_id();
        let disconnected_after = self.disconnected_after;
        match self.by_id.get_mut(&id) {
            Some(store) => {
                // Its last heartbeat may predate a peer that it has just received.
                if meta.state() == StoreState::Offline && store.is_up() {
                    store.stats = None;
                }
                // A drained store may have stopped. Regions can rely on it again after its next heartbeat.
                if store.is_drained()
                    && !meta.is_drained
                    && let Some(last) = store.last_heartbeat.take()
                {
                    store.known_since = last;
                }
                store.meta = meta;
            }
            None => {
                self.by_id.insert(id, Store { disconnected_after, ..Store::new(meta, now) });
            }
        }
    }

    /// Checks a registration, and returns the new record of the store. The caller writes the record and then
    /// passes it to [`put`](Stores::put).
    pub fn registered(&self, wanted: &metapb::Store) -> Result<metapb::Store> {
        if wanted.id == 0 {
            return Err(Error::invalid("invalid zero store id"));
        }
        let id = wanted.store_id();
        let known = self.get(id);
        if known.is_some_and(Store::is_tombstone) {
            return Err(Error::StoreTombstone(id));
        }
        if wanted.state() == StoreState::Tombstone {
            return Err(Error::invalid(
                "a store becomes tombstone only after its last peer has moved",
            ));
        }
        if known.is_some_and(|known| is_outdated(wanted, &known.meta)) {
            return Err(Error::StoreOutdated(id));
        }
        if is_wildcard(&wanted.address) {
            return Err(Error::invalid(format!(
                "other machines cannot reach a store at {}; set its advertise-addr",
                wanted.address
            )));
        }
        if wanted.encoded_len() > RECORD_BYTES_MAX {
            return Err(Error::invalid("the addresses and labels of the store are too long"));
        }
        if known.is_none() {
            if self.len() >= STORES_MAX {
                return Err(Error::invalid(format!(
                    "a cluster has at most {STORES_MAX} stores, removed ones included"
                )));
            }
            self.check_is_reachable(&wanted.address)?;
            self.check_zone(wanted)?;
        }
        // A store may use the address of a removed store.
        for other in self.members().filter(|store| store.id() != id) {
            // After a restart of the whole cluster, the recorded formats are stale.
            if other.last_heartbeat.is_some() {
                check_format(wanted, &other.meta)?;
            }
            if other.meta.address == wanted.address {
                return Err(Error::invalid(format!(
                    "duplicated store address: {}, already registered by store {id}; check that the disk of that \
                     store is mounted; if its data is lost, run `tinykv-ctl store forget {id}`",
                    wanted.address,
                    id = other.id()
                )));
            }
        }
        let mut record = known.map_or_else(|| wanted.clone(), |store| store.meta.clone());
        record.address.clone_from(&wanted.address);
        record.status_address.clone_from(&wanted.status_address);
        record.format = wanted.format;
        record.epoch = wanted.epoch.or(record.epoch);
        record.zone.clone_from(&wanted.zone);
        record.host.clone_from(&wanted.host);
        // A registration can make a store leave the cluster. A restart of that store does not cancel this.
        if wanted.state() == StoreState::Offline {
            if record.is_drained {
                return Err(Error::invalid(
                    "the store is drained for maintenance; resume it first",
                ));
            }
            record.state = StoreState::Offline.into();
        }
        Ok(record)
    }

    /// Checks that a new store has a zone if all others have one. It could otherwise get a second replica in its zone.
    fn check_zone(&self, wanted: &metapb::Store) -> Result<()> {
        let zones = self.members().map(|store| &store.meta.zone);
        match zones.min() {
            Some(zone) if !zone.is_empty() && wanted.zone.is_empty() => {
                Err(Error::invalid(format!(
                    "all other stores have a zone; start this store with its own, as in --labels zone={zone}"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that the stores of a cluster with several machines can reach each other. They could otherwise form a
    /// region whose peers cannot communicate.
    fn check_is_reachable(&self, address: &str) -> Result<()> {
        let is_local = is_loopback(address);
        let mut others = self.members();
        let Some(other) = others.find(|store| is_loopback(&store.meta.address) != is_local) else {
            return Ok(());
        };
        let id = other.id();
        let known = &other.meta.address;
        Err(Error::invalid(if is_local {
            format!(
                "store {id} at {known} cannot reach this store at {address}; set the advertise-addr of this store"
            )
        } else {
            format!(
                "this store at {address} cannot reach store {id} at {known}; restart store {id} with an advertise-addr \
                 that other machines can reach"
            )
        }))
    }
}

/// Returns whether the scheduler has recorded an epoch that the data directory of a store does not know.
fn is_outdated(wanted: &metapb::Store, known: &metapb::Store) -> bool {
    let (Some(claimed), Some(recorded)) = (wanted.epoch, known.epoch) else {
        return false;
    };
    recorded.current > claimed.previous && recorded.current != claimed.current
}

/// Checks that two stores understand each other's messages.
fn check_format(wanted: &metapb::Store, other: &metapb::Store) -> Result<()> {
    let format = wanted.format;
    if other.is_compatible_with(format) {
        return Ok(());
    }
    let id = other.id;
    let known = other.format;
    Err(Error::invalid(format!(
        "this store has format {format} and store {id} has format {known}, but the formats of two stores may differ by \
         at most 1; install the version of store {id}, and upgrade all stores by one release at a time"
    )))
}

/// Returns whether only the machine of a store can reach its address.
fn is_loopback(address: &str) -> bool {
    let is_local = |address: SocketAddr| address.ip().is_loopback();
    address.parse().map_or_else(|_| address.starts_with("localhost:"), is_local)
}

/// Returns whether an address is a wildcard address, such as `0.0.0.0:20160`.
fn is_wildcard(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_copy_of_a_directory_is_rejected() {
        let mut stores = Stores::default();
        for (what, epoch, is_accepted) in [
            ("a new directory", Some((0, 1)), true),
            ("a renewal", Some((1, 20)), true),
            ("its retry", Some((1, 20)), true),
            ("a copy from before the renewal", Some((0, 1)), false),
            ("a copy that has renewed by itself", Some((1, 30)), false),
            ("a caller that is no store", None, true),
            ("the copy again", Some((1, 30)), false),
            ("a store that is ahead of the scheduler", Some((40, 50)), true),
        ] {
            let epoch = epoch.map(|(previous, current)| metapb::StoreEpoch { previous, current });
            let wanted = metapb::Store { id: 1, epoch, ..Default::default() };
            match stores.registered(&wanted) {
                Ok(record) if is_accepted => stores.put(record, Instant::default()),
                Err(Error::StoreOutdated(id)) if id.get() == 1 && !is_accepted => {}
                other => panic!("{what}: {other:?}"),
            }
        }
    }

    #[test]
    fn registration_requires_a_compatible_format() {
        let store = |id, format| metapb::Store {
            id,
            address: format!("store-{id}"),
            format,
            ..Default::default()
        };
        let mut stores = Stores::default();
        let now = Instant::default();
        for id in 1..=3 {
            stores.put(stores.registered(&store(id, 7)).unwrap(), now);
        }
        stores.registered(&store(1, 9)).expect("no store has run since the scheduler started");
        for id in 1..=3 {
            stores.get_mut(StoreId::new(id)).unwrap().last_heartbeat = Some(now);
        }
        // An upgrade, store by store.
        for id in 1..=3 {
            assert!(stores.registered(&store(4, 9)).is_err(), "some stores have format 7");
            stores.put(stores.registered(&store(id, 8)).unwrap(), now);
        }
        stores.put(stores.registered(&store(1, 9)).unwrap(), now);
        for (format, hint) in [(7, "this store has format 7 and store 1 has format 9"), (0, "")] {
            let rejected = stores.registered(&store(4, format)).unwrap_err().to_string();
            assert!(rejected.contains(hint), "{rejected}");
        }
        stores.get_mut(StoreId::new(1)).unwrap().meta.state = StoreState::Tombstone.into();
        stores.registered(&store(4, 7)).expect("store 1 has left the cluster");
    }
}
