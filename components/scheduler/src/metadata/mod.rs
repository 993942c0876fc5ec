//! The metadata of the scheduler: its records, and where they are stored.
//!
//! | name | value |
//! |---|---|
//! | `cluster_id` | 8 bytes: the cluster id that every request carries |
//! | `timestamp` | 8 bytes: the end of the window of timestamps, in milliseconds since 1970 |
//! | `time` | `tinykvext.TimeRecord`: the expiry clock, and the lead of the timestamps |
//! | `settings/<name>` | text: the value of a setting for all schedulers |
//! | `alloc_id` | 8 bytes: the end of the reserved batch of ids |
//! | `gc/safe_point` | 8 bytes: the GC safe point |
//! | `gc/requested` | 8 bytes: the highest safe point that a client has requested |
//! | `gc/services/<owner><tab><name>` | `tinykvext.Hold`: a service safe point |
//! | `raft` | `metapb.Cluster`, written when the first store bootstraps the cluster |
//! | `raft/s/<id>` | `metapb.Store`; the id has twenty digits |
//! | `gateways/<address>` | `tinykvext.Gateway` |
//! | `tokens/<name>` | `tinykvext.Token` |
//! | `comparisons` | `tinykvext.Comparisons`: the ranges whose replicas differ |
//!
//! A single scheduler stores the records in its own engine, beside the key space of etcd's API, under keys that
//! clients cannot access. Several schedulers store them in etcd below `/pd/<cluster id>/`, and only
//! the leader writes.
//!
//! Regions are stored separately. They are written to the local disk without a sync, so that a restarted scheduler
//! can find regions before all leaders have sent a heartbeat. A region that is lost in a crash returns with its
//! next heartbeat.

pub mod key_space;
pub mod replicated;
pub mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use engine::{Cf, Durability, Engine, KeyRange, WriteBatch};
use prost::Message;
use proto::RegionId;
use proto::Timestamp;
use proto::metapb::{Cluster, Region, Store};
use proto::tinykvext::{Comparisons, Gateway, Hold, TimeRecord, Token};

use crate::cluster::service_safe_points::ServiceSafePoints;
use crate::error::{Error, Result};
use crate::time::tso::ms;

/// A metadata record.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// The end of the window of timestamps.
    Timestamp(u64),
    /// The expiry clock, and the lead of the timestamps.
    Time(TimeRecord),
    /// The name and the value of a setting. An empty value removes the record.
    Setting(String, String),
    /// The end of the reserved batch of ids.
    Ids(u64),
    /// The GC safe point. No transaction reads versions below it.
    SafePoint(Timestamp),
    /// The highest safe point that a client has requested.
    Requested(Timestamp),
    /// A service safe point.
    ServiceSafePoint(Hold),
    /// The cluster's id and its number of replicas.
    Cluster(Cluster),
    /// A store.
    Store(Store),
    /// A gateway.
    Gateway(Gateway),
    /// A token.
    Token(Token),
    /// What the comparisons of replicas have found.
    Comparisons(Comparisons),
    /// The removal of the record with this name.
    Removed(String),
}

/// Maximum number of records in one write. etcd accepts 128 operations in a transaction.
pub(crate) const RECORDS_MAX: usize = 100;

const TIMESTAMP: &str = "timestamp";
const TIME: &str = "time";
const SETTINGS: &str = "settings/";
/// This setting has no record of its own, because it is a part of that of the cluster.
pub(crate) const MAX_REPLICAS: &str = "replication.max-replicas";
const IDS: &str = "alloc_id";
const SAFE_POINT: &str = "gc/safe_point";
const REQUESTED: &str = "gc/requested";
const SERVICE_SAFE_POINTS: &str = "gc/services/";
const CLUSTER: &str = "raft";
const STORES: &str = "raft/s/";
pub(crate) const GATEWAYS: &str = "gateways/";
const TOKENS: &str = "tokens/";
const COMPARISONS: &str = "comparisons";

impl Record {
    /// Returns the name of the record.
    pub fn name(&self) -> String {
        match self {
            Record::Timestamp(_) => TIMESTAMP.to_owned(),
            Record::Time(_) => TIME.to_owned(),
            Record::Setting(name, _) => format!("{SETTINGS}{name}"),
            Record::Ids(_) => IDS.to_owned(),
            Record::SafePoint(_) => SAFE_POINT.to_owned(),
            Record::Requested(_) => REQUESTED.to_owned(),
            // A name contains no tab.
            Record::ServiceSafePoint(it) => {
                format!("{SERVICE_SAFE_POINTS}{}\t{}", it.owner, it.name)
            }
            Record::Cluster(_) => CLUSTER.to_owned(),
            Record::Store(store) => format!("{STORES}{:020}", store.id),
            Record::Gateway(gateway) => format!("{GATEWAYS}{}", gateway.address),
            Record::Token(token) => format!("{TOKENS}{}", token.name),
            Record::Comparisons(_) => COMPARISONS.to_owned(),
            Record::Removed(name) => name.clone(),
        }
    }

    /// Returns the value of the record, or `None` for a removal.
    pub fn value(&self) -> Option<Bytes> {
        Some(match self {
            Record::Timestamp(number) | Record::Ids(number) => {
                Bytes::copy_from_slice(&number.to_be_bytes())
            }
            Record::SafePoint(ts) | Record::Requested(ts) => {
                Bytes::copy_from_slice(&ts.get().to_be_bytes())
            }
            Record::ServiceSafePoint(point) => point.encode_to_vec().into(),
            Record::Time(time) => time.encode_to_vec().into(),
            Record::Setting(_, value) if value.is_empty() => return None,
            Record::Setting(_, value) => value.clone().into(),
            Record::Cluster(cluster) => cluster.encode_to_vec().into(),
            Record::Store(store) => store.encode_to_vec().into(),
            Record::Gateway(gateway) => gateway.encode_to_vec().into(),
            Record::Token(token) => token.encode_to_vec().into(),
            Record::Comparisons(comparisons) => comparisons.encode_to_vec().into(),
            Record::Removed(_) => return None,
        })
    }
}

/// The loaded metadata.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Loaded {
    /// The end of the last window of timestamps, or 0.
    pub timestamp: u64,
    /// The expiry clock, and the lead of the timestamps.
    pub time: TimeRecord,
    /// The settings for all schedulers.
    pub settings: BTreeMap<String, String>,
    /// The end of the last batch of ids, or 0.
    pub ids: u64,
    /// The GC safe point.
    pub safe_point: Timestamp,
    /// The highest safe point that a client has requested.
    pub requested: Timestamp,
    /// The service safe points.
    pub service_safe_points: ServiceSafePoints,
    /// The cluster, if it has been bootstrapped.
    pub cluster: Option<Cluster>,
    /// All stores.
    pub stores: Vec<Store>,
    /// All gateways.
    pub gateways: Vec<Gateway>,
    /// All tokens, including expired ones.
    pub tokens: Vec<Token>,
    /// What the comparisons of replicas have found.
    pub comparisons: Comparisons,
}

impl Loaded {
    /// Adds a record, and ignores unknown names.
    pub fn add(&mut self, name: &str, value: &[u8]) -> Result<()> {
        let bad = || Error::Metadata(format!("the record {name} cannot be read"));
        let number = || (&value[..]).try_get_u64().map_err(|_| bad());
        match name {
            TIMESTAMP => self.timestamp = number()?,
            TIME => self.time = TimeRecord::decode(value).map_err(|_| bad())?,
            name if name.starts_with(SETTINGS) => {
                let value = std::str::from_utf8(value).map_err(|_| bad())?;
                self.settings.insert(name[SETTINGS.len()..].to_owned(), value.to_owned());
            }
            COMPARISONS => self.comparisons = Comparisons::decode(value).map_err(|_| bad())?,
            IDS => self.ids = number()?,
            SAFE_POINT => self.safe_point = number()?.into(),
            REQUESTED => self.requested = number()?.into(),
            name if name.starts_with(SERVICE_SAFE_POINTS) => {
                self.service_safe_points.insert(Hold::decode(value).map_err(|_| bad())?);
            }
            CLUSTER => {
                let cluster = self.cluster.insert(Cluster::decode(value).map_err(|_| bad())?);
                self.settings.insert(MAX_REPLICAS.to_owned(), cluster.max_peer_count.to_string());
            }
            name if name.starts_with(STORES) => {
                self.stores.push(Store::decode(value).map_err(|_| bad())?);
            }
            name if name.starts_with(GATEWAYS) => {
                self.gateways.push(Gateway::decode(value).map_err(|_| bad())?);
            }
            name if name.starts_with(TOKENS) => {
                let token = Token::decode(value).map_err(|_| bad())?;
                // A token that is stored under another name could not be revoked.
                if name.strip_prefix(TOKENS) == Some(&token.name) {
                    self.tokens.push(token);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// A backend for the metadata.
pub trait MetadataStore: Send + Sync {
    /// Reads all records.
    fn load(&self) -> Result<Loaded>;

    /// Writes all of these records or none. After success, the records are durable, and no other scheduler has
    /// written records since this scheduler became the leader.
    fn save(&self, records: &[Record]) -> Result<()>;
}

/// Prefix of the records in the engine.
const PREFIX: &[u8] = b"s/";
/// Prefix of the regions, before the region id.
const REGIONS: &[u8] = b"r/";
/// The column family of all keys of this module.
const CF: Cf = Cf::Local;
/// The name of the record with the cluster id.
const CLUSTER_ID: &str = "cluster_id";
/// The name of the record with the [`Backend`].
const BACKEND: &str = "place";

/// Where the metadata of a data directory's cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// In the directory itself.
    Local,
    /// In an etcd that the operator runs.
    External,
    /// In an etcd that the schedulers run.
    Supervised,
}

impl Backend {
    /// Returns the name on disk and in errors.
    pub fn name(self) -> &'static str {
        match self {
            Backend::Local => "itself",
            Backend::External => "a real etcd",
            Backend::Supervised => "a supervised etcd",
        }
    }
}

/// Metadata in the scheduler's own engine.
#[derive(Clone)]
pub struct EngineMetadataStore {
    engine: Arc<dyn Engine>,
}

impl EngineMetadataStore {
    /// Creates a handle for this engine.
    pub fn new(engine: Arc<dyn Engine>) -> Self {
        EngineMetadataStore { engine }
    }

    /// Returns the cluster that this directory belongs to, and where its metadata is. Returns `None` for an
    /// empty directory.
    pub fn owner(&self) -> Result<Option<(u64, Backend)>> {
        let Some(mut id) = self.engine.get(CF, &key(CLUSTER_ID))? else { return Ok(None) };
        let bad = || Error::Metadata("the cluster's id cannot be read".to_owned());
        let name = self.engine.get(CF, &key(BACKEND))?.ok_or_else(bad)?;
        let backends = [Backend::Local, Backend::External, Backend::Supervised];
        let backend = backends.into_iter().find(|it| it.name() == name).ok_or_else(bad)?;
        Ok(Some((id.try_get_u64().map_err(|_| bad())?, backend)))
    }

    /// Assigns this directory to a cluster.
    pub fn set_owner(&self, cluster: u64, backend: Backend) -> Result<()> {
        let mut batch = WriteBatch::new();
        batch.put(CF, key(CLUSTER_ID), cluster.to_be_bytes().to_vec());
        batch.put(CF, key(BACKEND), backend.name());
        Ok(self.engine.write(&batch, Durability::Synced)?)
    }

    /// Returns the name and the value of each record.
    pub(crate) fn export(&self) -> Result<Vec<(String, Bytes)>> {
        let mut records = Vec::new();
        scan(self.engine.as_ref(), PREFIX, |name, value| {
            records
                .push((String::from_utf8_lossy(name).into_owned(), Bytes::copy_from_slice(value)));
            Ok(())
        })?;
        Ok(records)
    }

    /// Writes regions, and deletes others, without waiting for the disk.
    pub fn save_regions(
        &self,
        regions: &[Arc<Region>],
        gone: impl IntoIterator<Item = RegionId>,
    ) -> Result<()> {
        let mut batch = WriteBatch::new();
        for id in gone {
            batch.delete(CF, region_key(id));
        }
        for region in regions {
            batch.put(CF, region_key(RegionId::new(region.id)), region.encode_to_vec());
        }
        Ok(self.engine.write(&batch, Durability::Unsynced)?)
    }

    /// Returns the regions that were written.
    pub fn load_regions(&self) -> Result<Vec<Region>> {
        let mut regions = Vec::new();
        scan(self.engine.as_ref(), REGIONS, |_, value| {
            let bad = |_| Error::Metadata("a region cannot be read".to_owned());
            regions.push(Region::decode(value).map_err(bad)?);
            Ok(())
        })?;
        Ok(regions)
    }
}

/// Calls `each` for every record with this prefix, with the rest of its key and its value.
pub(crate) fn scan(
    engine: &dyn Engine,
    prefix: &[u8],
    mut each: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    let snapshot = engine.snapshot()?;
    let mut end = prefix.to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    let mut cursor = snapshot.cursor(CF, KeyRange::new(prefix, &end))?;
    let mut is_there = cursor.seek_to_first()?;
    while is_there {
        let (key, value) = cursor.entry();
        each(&key[prefix.len()..], value)?;
        is_there = cursor.next()?;
    }
    Ok(())
}

fn key(name: &str) -> Vec<u8> {
    [PREFIX, name.as_bytes()].concat()
}

fn region_key(id: RegionId) -> Vec<u8> {
    [REGIONS, &id.get().to_be_bytes()].concat()
}

impl MetadataStore for EngineMetadataStore {
    fn load(&self) -> Result<Loaded> {
        let mut loaded = Loaded::default();
        scan(self.engine.as_ref(), PREFIX, |name, value| {
            std::str::from_utf8(name).map_or(Ok(()), |name| loaded.add(name, value))
        })?;
        Ok(loaded)
    }

    fn save(&self, records: &[Record]) -> Result<()> {
        let mut batch = WriteBatch::new();
        for record in records {
            match record.value() {
                Some(value) => batch.put(CF, key(&record.name()), value),
                None => batch.delete(CF, key(&record.name())),
            }
        }
        Ok(self.engine.write(&batch, Durability::Synced)?)
    }
}

/// How far timestamps and ids jump ahead after a recovery.
pub(crate) const TIME_JUMP: Duration = Duration::from_hours(1);
const ID_JUMP: u64 = 1_000_000_000;

/// Returns records far beyond the last known timestamp and id. The clock covers those of an earlier recovery.
pub(crate) fn records_after(physical_ms: u64, id: u64, wall: Duration) -> [Record; 2] {
    [
        Record::Timestamp(physical_ms.max(ms(wall)) + ms(TIME_JUMP)),
        Record::Ids(id.max(ms(wall)).saturating_add(ID_JUMP)),
    ]
}

#[cfg(test)]
mod tests {
    use engine::{Faults, Faulty, Layout};

    use super::*;

    #[test]
    fn saved_metadata_survives_power_loss() {
        let engine = Faulty::new(Layout::Raft, Arc::new(Faults::default()));
        let engine = Arc::new(engine);
        let metadata = EngineMetadataStore::new(Arc::clone(&engine) as Arc<dyn Engine>);
        assert_eq!(metadata.load().unwrap(), Loaded::default());
        assert_eq!(metadata.owner().unwrap(), None);
        let stores: Vec<Store> = (0..10).map(|id| Store { id, ..Store::default() }).collect();
        let cluster = Cluster { id: 123, max_peer_count: 3 };
        let mut all: Vec<Record> = stores.iter().cloned().map(Record::Store).collect();
        all.extend([Record::Cluster(cluster), Record::Timestamp(5), Record::Ids(6)]);
        all.extend([Record::SafePoint(Timestamp::MAX), Record::Requested(8.into())]);
        let hold = Hold { name: "b".to_owned(), timestamp: 7, ..Hold::default() };
        let mut service_safe_points = ServiceSafePoints::default();
        service_safe_points.insert(hold.clone());
        all.push(Record::ServiceSafePoint(hold));
        let token = Token { name: "ada".to_owned(), ..Token::default() };
        all.push(Record::Token(token.clone()));
        metadata.save(&all).unwrap();
        metadata.set_owner(123, Backend::External).unwrap();
        metadata.save_regions(&[Arc::new(Region { id: 7, ..Region::default() })], []).unwrap();
        let metadata = EngineMetadataStore::new(Arc::new(engine.crash(0)));
        let cluster = Some(cluster);
        let timestamp = 5;
        let ids = 6;
        let safe_point = Timestamp::MAX;
        let tokens = vec![token];
        let expected = Loaded {
            comparisons: Comparisons::default(),
            timestamp,
            ids,
            safe_point,
            requested: 8.into(),
            time: TimeRecord::default(),
            settings: [(MAX_REPLICAS.to_owned(), "3".to_owned())].into(),
            service_safe_points,
            cluster,
            stores,
            gateways: Vec::new(),
            tokens,
        };
        assert_eq!(metadata.load().unwrap(), expected);
        assert_eq!(metadata.owner().unwrap(), Some((123, Backend::External)));
        assert!(metadata.load_regions().unwrap().is_empty(), "regions are written without a sync");
    }

    #[test]
    fn keys_match_go_tinykv_and_corruption_is_an_error() {
        let store = Store { id: 123, ..Store::default() };
        assert_eq!(Record::Store(store).name(), "raft/s/00000000000000000123");
        let error = Loaded::default().add("timestamp", b"short").unwrap_err();
        assert!(error.to_string().contains("the record timestamp cannot be read"), "{error}");
        assert!(Loaded::default().add("raft/status/raft_bootstrap_time", b"?").is_ok());
    }
}
