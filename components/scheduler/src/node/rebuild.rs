//! Rebuilds lost metadata from the inventories of the stopped stores.
//!
//! | record | source |
//! |---|---|
//! | stores, number of replicas | the newest copy that a store has; lost stores become tombstones |
//! | timestamps, ids | far beyond the known ones and the clock, because the stores have not seen all of them |
//! | safe point | the highest one under which a store has deleted versions |
//! | service safe points | one at the safe point, instead of the unknown ones |
//!
//! Regions return with their heartbeats, and the stores finish splits and merges by themselves.
//!
//! # What is left out
//!
//! The key space of etcd's API, and tokens: a copy could bring back a token that was revoked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use proto::StoreId;
use proto::Timestamp;
use proto::metapb::{Region, Store, StoreState};
use proto::tinykvext::{Hold, Inventory, RecordsCopy};
use slog::info;

use crate::cluster::region::RegionInfo;
use crate::cluster::regions::Regions;
use crate::config::Config;
use crate::environment::Environment;
use crate::error::{Error, NodeError, Result};
use crate::metadata::replicated::endpoints::first_listening;
use crate::metadata::{EngineMetadataStore, MetadataStore as _, Record, TIME_JUMP, records_after};
use crate::node::backend::Metadata;
use crate::time::tso::ms;

/// TTL of the new service safe point, long enough for the next daily backup to be incremental.
const SERVICE_SAFE_POINT_TTL: Duration = Duration::from_hours(25);

/// Writes new metadata from the files that the settings name.
pub async fn run(config: &Config, environment: &Environment) -> std::result::Result<(), NodeError> {
    let files = config.rebuild.iter().map(|file| read(file));
    let inventories = files.collect::<Result<Vec<_>>>()?;
    let parse =
        |id: &String| id.parse().map_err(|_| Error::invalid(format!("{id} is not a store id")));
    let lost = config.lost.iter().map(parse).collect::<Result<Vec<StoreId>>>()?;
    check_schedulers_are_stopped(&inventories).await?;
    let wall = environment.clock.wall();
    let (cluster_id, records) = plan(&inventories, &lost, wall)?;
    if ![0, cluster_id].contains(&config.cluster_id) {
        let text =
            format!("the stores belong to cluster {cluster_id}; check the setting cluster-id");
        return Err(Error::invalid(text).into());
    }
    if !create_metadata(&Config { cluster_id, ..config.clone() }, environment, &records).await? {
        let text = "the cluster has metadata or a leading scheduler; start without --rebuild, \
                    or stop all schedulers and move their data away";
        return Err(Error::invalid(text).into());
    }
    let lead_ms = last_ms(&inventories).saturating_sub(ms(wall)) + ms(TIME_JUMP);
    info!(environment.logger, "metadata rebuilt; start the schedulers, and then the stores";
        "cluster" => cluster_id, "minutes_ahead_of_clock" => lead_ms / 60_000);
    Ok(())
}

/// Writes the initial metadata. Returns `false` if the cluster already has metadata or a leader.
async fn create_metadata(
    config: &Config,
    environment: &Environment,
    records: &[Record],
) -> std::result::Result<bool, NodeError> {
    let security = environment.open_security(config)?;
    // A scheduler that supervises etcd writes them into its own directory, and moves them at its next start.
    let metadata = Metadata::open(config, environment, &security, None).await?;
    if let Some(etcd) = metadata.etcd {
        let created = etcd.own.create_metadata(records).await;
        return created.map_err(|error| NodeError::Etcd(error.to_string()));
    }
    let store = EngineMetadataStore::new(Arc::clone(&environment.engine));
    let is_new = store.load()?.cluster.is_none();
    if is_new {
        store.save(records)?;
    }
    Ok(is_new)
}

fn read(file: &Path) -> Result<Inventory> {
    let name = file.display();
    let bytes = std::fs::read(file)
        .map_err(|error| Error::invalid(format!("cannot read {name}: {error}")))?;
    let inventory = Inventory::decode(&bytes[..]).ok().filter(|found| found.ident.is_some());
    inventory.ok_or_else(|| {
        Error::invalid(format!("{name} is not a complete file of `tinykv-ctl inventory`"))
    })
}

/// Two schedulers with different metadata would issue unordered timestamps.
async fn check_schedulers_are_stopped(inventories: &[Inventory]) -> Result<()> {
    let copies = inventories.iter().filter_map(|it| it.records.as_ref());
    let urls: BTreeSet<&str> =
        copies.flat_map(|copy| &copy.schedulers).map(String::as_str).collect();
    match first_listening(urls.into_iter()).await {
        Some(url) => Err(Error::invalid(format!("a scheduler still runs at {url}; stop it"))),
        None => Ok(()),
    }
}

/// Returns the cluster id and the records. The last record is that of the cluster, without which no store joins.
pub(crate) fn plan(
    inventories: &[Inventory],
    lost: &[StoreId],
    wall: Duration,
) -> Result<(u64, Vec<Record>)> {
    let copies = inventories.iter().filter_map(|it| it.records.as_ref());
    let newest = copies.max_by_key(|copy| copy.timestamp);
    let Some((copy, cluster)) = newest.and_then(|copy| Some((copy, copy.cluster?))) else {
        return Err(Error::invalid("none of these stores has ever served; name all stores"));
    };
    let mut present = BTreeSet::new();
    for ident in inventories.iter().filter_map(|it| it.ident) {
        let id = StoreId::new(ident.store_id);
        if ident.cluster_id != cluster.id {
            return Err(Error::invalid("the inventories belong to different clusters"));
        }
        if !present.insert(id) || lost.contains(&id) {
            return Err(Error::invalid(format!("store {id} is named twice")));
        }
    }
    let replicas: Vec<&Region> = inventories.iter().flat_map(|it| &it.regions).collect();
    let stores = stores(copy, &replicas, &present, lost)?;
    // A region has a lower id than its peers, unless `recover` has taken the id from a range of its own.
    let peers = replicas.iter().flat_map(|region| &region.peers).map(|peer| peer.id);
    let last_id = peers.chain(stores.keys().chain(&present).map(|id| id.get())).fold(0, u64::max);
    if !lost.is_empty() {
        check_majorities(replicas, &present)?;
    }
    let safe_point = inventories.iter().map(|it| it.safe_point).fold(0, u64::max);
    let name = "rebuild".to_owned();
    let owner = "the scheduler".to_owned();
    let ends = (wall + SERVICE_SAFE_POINT_TTL).as_secs();
    let ahead = records_after(last_ms(inventories), last_id, wall);
    let others = [
        Record::SafePoint(safe_point.into()),
        Record::ServiceSafePoint(Hold { name, owner, timestamp: safe_point, ends }),
        Record::Cluster(cluster),
    ];
    Ok((cluster.id, stores.into_values().map(Record::Store).chain(ahead).chain(others).collect()))
}

/// Returns the physical time of the last timestamp that a store has seen.
fn last_ms(inventories: &[Inventory]) -> u64 {
    let known = inventories.iter().flat_map(|it| {
        [it.last_commit, it.safe_point, it.records.as_ref().map_or(0, |copy| copy.timestamp)]
    });
    Timestamp::new(known.fold(0, u64::max)).physical_ms()
}

/// Returns the records of the stores, if each store is either present, or removed or lost.
fn stores(
    copy: &RecordsCopy,
    replicas: &[&Region],
    present: &BTreeSet<StoreId>,
    lost: &[StoreId],
) -> Result<BTreeMap<StoreId, Store>> {
    let mut stores: BTreeMap<StoreId, Store> =
        copy.stores.iter().map(|store| (store.store_id(), store.clone())).collect();
    // A store may have joined after the copy. If it is present, it registers again at its start.
    let members =
        replicas.iter().flat_map(|region| &region.peers).map(proto::metapb::Peer::on_store);
    for id in members.filter(|id| !present.contains(id)) {
        stores.entry(id).or_insert_with(|| Store { id: id.get(), ..Store::default() });
    }
    for id in lost {
        let store = stores.get_mut(id).ok_or(Error::StoreNotFound(*id))?;
        store.state = StoreState::Tombstone.into();
        store.is_drained = false;
    }
    for (id, store) in &stores {
        let problem = match (store.state() == StoreState::Tombstone, present.contains(id)) {
            (true, true) => "was removed from the cluster; leave its inventory out",
            (false, false) => {
                "is missing; add its inventory, or name it with --lost if it is permanently lost"
            }
            (true, false) | (false, true) => continue,
        };
        return Err(Error::invalid(format!("store {id} ({}) {problem}", store.address)));
    }
    Ok(stores)
}

/// Checks that no key needs a lost store, because such a store can never come back.
fn check_majorities(mut replicas: Vec<&Region>, present: &BTreeSet<StoreId>) -> Result<()> {
    // Each replica replaces the older ones that it overlaps.
    replicas.sort_by_key(|region| (region.epoch().version, region.epoch().conf_ver));
    let mut regions = Regions::default();
    for region in replicas {
        regions.put(Arc::new(RegionInfo::new(region.clone(), None)));
    }
    let has_majority =
        |region: &Region| region.has_majority(|peer| present.contains(&peer.on_store()));
    if regions.covers_all_keys() && regions.iter().all(|region| has_majority(&region.meta)) {
        return Ok(());
    }
    Err(Error::invalid(
        "some regions have no majority without the lost stores; run `tinykv-ctl recover` first, \
         and then make new inventories",
    ))
}
