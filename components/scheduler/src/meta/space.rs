//! The keys, their versions and the log of changes, in memory and as records on disk.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use engine::{Cf, Engine, KeyRange as EngineRange, WriteBatch};
use prost::Message;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, LeaseGrantRequest, ResponseHeader,
};
use proto::mvccpb::KeyValue;
use util::clock::Instant;

use super::error::MetaError;
use super::key_range::KeyRange;
use super::lease::Leases;
use crate::error::{self, Error};

/// The column family of all records. Clients of the store cannot access it.
const CF: Cf = Cf::Local;

/// `m/r`, the revision, and the position in the transaction -> a version of a key.
const VERSIONS: &[u8] = b"m/r";
/// `m/l` and the lease id -> the granted time to live in seconds.
const LEASES: &[u8] = b"m/l";
/// The revision of the last compaction.
const COMPACTED: &[u8] = b"m/c";
/// The newest revision at the last compaction. The compaction may have deleted the version with that revision.
const REVISION: &[u8] = b"m/n";

/// The ids in the header of every response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The id of the cluster.
    pub cluster: u64,
    /// The id of the scheduler.
    pub member: u64,
}

/// The limits of the key space.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum size of all versions. Beyond it, writes are rejected until a compaction.
    pub bytes: usize,
    /// Maximum size of a request.
    pub request_bytes: usize,
    /// Maximum number of comparisons, and of operations, in a transaction.
    pub txn_ops: usize,
    /// Number of revisions that are kept for watchers. The key space is compacted when it has twice this
    /// number.
    pub revisions: i64,
    /// Maximum number of leases, over all clients.
    pub leases: usize,
}

impl Default for Limits {
    fn default() -> Self {
        let bytes = 256 << 20;
        let request_bytes = 3 << 19;
        Limits { bytes, request_bytes, txn_ops: 128, revisions: 100_000, leases: 100_000 }
    }
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The new version of the key. Its `version` is 0 if the key was deleted.
    pub kv: Arc<KeyValue>,
    /// The previous version, if it exists and has not been compacted.
    pub prev: Option<Arc<KeyValue>>,
}

/// The changes of one transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct Revision {
    /// The number of the revision.
    pub number: i64,
    /// The changes, in the order of the operations.
    pub changes: Vec<Change>,
}

/// A version of a key, and its position in the transaction that wrote it.
#[derive(Debug)]
struct Version {
    kv: Arc<KeyValue>,
    position: u32,
}

/// A key space with revisions.
#[derive(Debug)]
pub struct KeySpace {
    pub(crate) leases: Leases,
    pub(crate) limits: Limits,
    identity: Identity,
    revision: i64,
    compacted: i64,
    /// The versions of each key, oldest first. A deletion is also a version.
    keys: BTreeMap<Bytes, Vec<Version>>,
    /// The changes since the last compaction.
    log: VecDeque<Revision>,
    /// Size of all versions.
    bytes: usize,
    /// Changes that are not on disk yet. They must be written before any later response.
    batch: WriteBatch,
}

/// The compaction revision before the first compaction. It is below 0, because etcd allows one compaction at
/// revision 0.
const NOT_COMPACTED: i64 = -1;

/// Memory that a version needs in addition to its key and value.
const VERSION_BYTES: usize = 128;

impl KeySpace {
    /// Reads the key space from an engine. An empty engine has revision 1.
    pub fn open(
        engine: &dyn Engine,
        identity: Identity,
        limits: Limits,
        now: Instant,
    ) -> error::Result<Self> {
        let mut space = KeySpace {
            leases: Leases::default(),
            limits,
            identity,
            revision: 1,
            compacted: NOT_COMPACTED,
            keys: BTreeMap::new(),
            log: VecDeque::new(),
            bytes: 0,
            batch: WriteBatch::new(),
        };
        let number = |key: &[u8]| -> error::Result<Option<i64>> {
            let Some(mut value) = engine.get(CF, key)? else { return Ok(None) };
            value.try_get_i64().map(Some).map_err(|_| corrupt("a revision"))
        };
        space.compacted = number(COMPACTED)?.unwrap_or(NOT_COMPACTED);
        scan(engine, LEASES, |mut key, mut ttl| {
            let record = key.try_get_i64().and_then(|id| Ok((id, ttl.try_get_i64()?)));
            let (id, ttl) = record.map_err(|_| corrupt("a lease"))?;
            space.leases.insert(id, ttl, now);
            Ok(())
        })?;
        scan(engine, VERSIONS, |mut key, value| {
            let bad = || corrupt("a version of a key");
            let kv = KeyValue::decode(value).map_err(|_| bad())?;
            let revision = key.try_get_i64().map_err(|_| bad())?;
            let position = key.try_get_u32().map_err(|_| bad())?;
            if revision != kv.mod_revision {
                return Err(bad());
            }
            space.load(Version { kv: Arc::new(kv), position });
            Ok(())
        })?;
        space.revision = space.revision.max(number(REVISION)?.unwrap_or(1));
        Ok(space)
    }

    /// Adds a version that was read from disk. The versions arrive in the order of revisions.
    fn load(&mut self, version: Version) {
        let kv = &version.kv;
        self.revision = kv.mod_revision;
        let prev = self.newest(&kv.key).cloned();
        if kv.mod_revision >= self.compacted {
            self.append(Change { kv: Arc::clone(kv), prev: prev.clone() });
        }
        self.update_lease(kv, prev.as_deref());
        self.bytes += size(kv);
        self.keys.entry(kv.key.clone()).or_default().push(version);
    }

    /// Returns the newest revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the revision of the last compaction, which is the oldest one that can be read.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// Returns the size of all versions.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the header of a response.
    pub fn header(&self) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.identity.cluster,
            member_id: self.identity.member,
            revision: self.revision,
            raft_term: 1,
        }
    }

    /// Returns the changes since the last call. They must be written before any later response.
    pub fn take_batch(&mut self) -> WriteBatch {
        std::mem::take(&mut self.batch)
    }

    /// Returns whether there are changes to write.
    pub fn is_dirty(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Returns the newest version of a key, if the key exists.
    pub fn newest(&self, key: &[u8]) -> Option<&Arc<KeyValue>> {
        self.keys.get(key)?.last().map(|version| &version.kv).filter(|kv| kv.version > 0)
    }

    /// Returns the keys of a range as of a revision.
    pub fn at(&self, range: &KeyRange, revision: i64) -> Vec<Arc<KeyValue>> {
        let Some(bounds) = range.bounds() else { return Vec::new() };
        let visible = |versions: &Vec<Version>| {
            let until = versions.partition_point(|version| version.kv.mod_revision <= revision);
            versions[..until].last().map(|version| &version.kv).filter(|kv| kv.version > 0).cloned()
        };
        let keys = self.keys.range::<[u8], _>(bounds);
        keys.filter_map(|(_, versions)| visible(versions)).collect()
    }

    /// Returns the changes since a revision, as far as they have not been compacted.
    pub fn since(&self, revision: i64) -> impl Iterator<Item = &Revision> {
        let from = self.log.partition_point(|logged| logged.number < revision);
        self.log.range(from..)
    }

    /// Begins a transaction.
    pub(super) fn begin(&self) -> WriteTxn {
        WriteTxn { revision: self.revision + 1, changes: 0 }
    }

    /// Writes a key, and returns its previous version.
    pub(super) fn put(
        &mut self,
        txn: &mut WriteTxn,
        (key, value): (Bytes, Bytes),
        lease: i64,
    ) -> Option<Arc<KeyValue>> {
        let prev = self.newest(&key).cloned();
        let (create_revision, version) = prev
            .as_ref()
            .map_or((txn.revision, 1), |prev| (prev.create_revision, prev.version + 1));
        let mod_revision = txn.revision;
        let kv = KeyValue { key, create_revision, mod_revision, version, value, lease };
        self.change(txn, kv, prev.clone());
        prev
    }

    /// Deletes a range, and returns the deleted keys.
    pub(super) fn delete(&mut self, txn: &mut WriteTxn, range: &KeyRange) -> Vec<Arc<KeyValue>> {
        let found = self.at(range, i64::MAX);
        for prev in &found {
            let key = prev.key.clone();
            let mod_revision = txn.revision;
            let kv = KeyValue { key, mod_revision, ..KeyValue::default() };
            self.change(txn, kv, Some(Arc::clone(prev)));
        }
        found
    }

    fn change(&mut self, txn: &mut WriteTxn, kv: KeyValue, prev: Option<Arc<KeyValue>>) {
        let kv = Arc::new(kv);
        let position = txn.changes;
        txn.changes += 1;
        self.batch.put(CF, version_key(txn.revision, position), kv.encode_to_vec());
        self.update_lease(&kv, prev.as_deref());
        self.bytes += size(&kv);
        self.keys
            .entry(kv.key.clone())
            .or_default()
            .push(Version { kv: Arc::clone(&kv), position });
        assert!(kv.mod_revision <= self.revision + 1, "E1: a revision was left out");
        self.revision = kv.mod_revision;
        self.append(Change { kv, prev });
    }

    fn append(&mut self, change: Change) {
        let number = change.kv.mod_revision;
        match self.log.back_mut() {
            Some(newest) if newest.number == number => newest.changes.push(change),
            Some(_) | None => self.log.push_back(Revision { number, changes: vec![change] }),
        }
    }

    /// E3: detaches the key from its old lease, and attaches it to the new one.
    fn update_lease(&mut self, kv: &KeyValue, prev: Option<&KeyValue>) {
        if let Some(prev) = prev.filter(|prev| prev.lease != 0 && prev.lease != kv.lease) {
            self.leases.detach(prev.lease, &kv.key);
        }
        if kv.lease != 0 && self.leases.contains(kv.lease) {
            self.leases.attach(kv.lease, kv.key.clone());
        }
    }

    /// Deletes the versions that only revisions before this one need.
    pub fn compact(&mut self, request: CompactionRequest) -> Result<CompactionResponse, MetaError> {
        let revision = request.revision;
        if revision <= self.compacted {
            return Err(MetaError::Compacted);
        }
        if revision > self.revision {
            return Err(MetaError::FutureRevision);
        }
        let older = self.log.iter().take_while(|logged| logged.number <= revision);
        let changes = older.flat_map(|logged| &logged.changes);
        let mut touched: Vec<Bytes> = changes.map(|change| change.kv.key.clone()).collect();
        touched.sort_unstable();
        touched.dedup();
        for key in touched {
            self.trim(&key, revision);
        }
        self.compacted = revision;
        self.batch.put(CF, COMPACTED, revision.to_be_bytes().to_vec());
        self.batch.put(CF, REVISION, self.revision.to_be_bytes().to_vec());
        self.trim_log(revision);
        Ok(CompactionResponse { header: Some(self.header()) })
    }

    /// Of the versions up to `revision`, keeps only the last one. Deletes that one, too, if it is a deletion.
    fn trim(&mut self, key: &Bytes, revision: i64) {
        let Some(versions) = self.keys.get_mut(key) else { return };
        let until = versions.partition_point(|version| version.kv.mod_revision <= revision);
        let Some(last) = until.checked_sub(1) else { return };
        let keep = usize::from(versions[last].kv.version > 0);
        for gone in versions.drain(..until - keep) {
            self.bytes -= size(&gone.kv);
            self.batch.delete(CF, version_key(gone.kv.mod_revision, gone.position));
        }
        if versions.is_empty() {
            self.keys.remove(key);
        }
    }

    fn trim_log(&mut self, revision: i64) {
        while self.log.front().is_some_and(|logged| logged.number < revision) {
            self.log.pop_front();
        }
        // Watchers can still see the versions of this revision that remain, as after a restart.
        if let Some(first) = self.log.front_mut().filter(|first| first.number == revision) {
            let keys = &self.keys;
            let survives = |change: &Change| {
                let versions = keys.get(&change.kv.key);
                versions.is_some_and(|all| all.iter().any(|v| Arc::ptr_eq(&v.kv, &change.kv)))
            };
            first.changes.retain(survives);
            first.changes.iter_mut().for_each(|change| change.prev = None);
            if first.changes.is_empty() {
                self.log.pop_front();
            }
        }
    }

    /// Compacts the key space if it has twice as many revisions as it keeps.
    pub fn auto_compact(&mut self) {
        let keep = self.limits.revisions;
        if self.revision - self.compacted > 2 * keep {
            let request = CompactionRequest { revision: self.revision - keep, physical: false };
            // This cannot fail: the revision is between the last compaction and the newest revision.
            let _ = self.compact(request);
        }
    }

    pub(super) fn save_lease(&mut self, granted: &LeaseGrantRequest) {
        self.batch.put(CF, lease_key(granted.id), granted.ttl.to_be_bytes().to_vec());
    }

    pub(super) fn delete_lease(&mut self, id: i64) {
        self.batch.delete(CF, lease_key(id));
    }
}

/// A transaction in progress.
#[derive(Debug)]
pub(super) struct WriteTxn {
    revision: i64,
    changes: u32,
}

fn size(kv: &KeyValue) -> usize {
    VERSION_BYTES + 2 * kv.key.len() + kv.value.len()
}

fn version_key(revision: i64, position: u32) -> Vec<u8> {
    [VERSIONS, &revision.to_be_bytes(), &position.to_be_bytes()].concat()
}

fn lease_key(id: i64) -> Vec<u8> {
    [LEASES, &id.to_be_bytes()].concat()
}

fn corrupt(what: &str) -> Error {
    Error::MetadataStore(format!("{what} cannot be read from the disk"))
}

/// Calls `each` for every record with this prefix, with the rest of its key and its value.
fn scan(
    engine: &dyn Engine,
    prefix: &[u8],
    mut each: impl FnMut(&[u8], &[u8]) -> error::Result<()>,
) -> error::Result<()> {
    let snapshot = engine.snapshot()?;
    let end = [&prefix[..prefix.len() - 1], &[prefix[prefix.len() - 1] + 1]].concat();
    let mut cursor = snapshot.cursor(CF, EngineRange::new(prefix, &end))?;
    let mut is_there = cursor.seek_to_first()?;
    while is_there {
        let (key, value) = cursor.entry();
        each(&key[prefix.len()..], value)?;
        is_there = cursor.next()?;
    }
    Ok(())
}
