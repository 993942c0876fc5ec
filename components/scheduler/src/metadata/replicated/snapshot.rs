//! Reads and writes the keys of a cluster, with checksums.
//!
//! etcd does not detect a flipped bit in its database. The bit may change a value, hide a key, or reveal an older
//! revision. So `term` has a checksum of *all* records, and one of its own. Each write changes both `term` and the
//! record `writes`, so that an older revision of either does not match the other.
//!
//! Each member of etcd evaluates a comparison by itself. So one that has misread `term` once rejects all later writes,
//! and keeps an old state whose checksums match. Therefore a rejected write leaves its number in `rejected`. Only on
//! such a member can that be ahead of the last write.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, RequestOp, TxnRequest, TxnResponse};
use proto::schedulerpb::Member;
use proto::tinykvext::{FitnessReport, Term};

use super::registration::decode_report;
use super::{Etcd, EtcdClient, MEMBERS, REPORTS, created_at, first_range, get_prefix, put};
use crate::error::{Error, Result};
use crate::metadata::{Loaded, Record};

const TERM: &str = "term";
const REJECTED: &str = "rejected";
const WRITES: &str = "writes";

/// New values of records, by their names. `None` removes a record.
pub(super) type Changes = BTreeMap<String, Option<Bytes>>;

pub(super) fn changes(records: &[Record]) -> Changes {
    records.iter().map(|record| (record.name(), record.value())).collect()
}

/// All keys of a cluster at one revision.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshot {
    pub(super) term: Term,
    /// The value of `term`, unless the key is missing.
    sealed: Option<Bytes>,
    records: BTreeMap<String, Bytes>,
    /// The running schedulers.
    pub(super) members: Vec<Member>,
    /// Their reports, by their names.
    reports: BTreeMap<String, FitnessReport>,
}

impl Snapshot {
    fn parse(root: &str, response: &TxnResponse) -> Result<Self> {
        let mut snapshot = Snapshot::default();
        let mut rejected = 0;
        for kv in first_range(response) {
            let name = String::from_utf8_lossy(kv.key.get(root.len()..).unwrap_or_default());
            if name.starts_with(MEMBERS) {
                snapshot.members.extend(Member::decode(kv.value.clone()));
            } else if let Some(name) = name.strip_prefix(REPORTS) {
                let report = decode_report(&String::from_utf8_lossy(&kv.value));
                snapshot.reports.insert(name.to_owned(), report);
            } else if name == REJECTED {
                rejected = unseal(&kv.value).map_or(0, |term| term.writes);
            } else if name == TERM {
                snapshot.term = unseal(&kv.value).ok_or(Error::MetadataDamaged)?;
                snapshot.sealed = Some(kv.value.clone());
            } else {
                snapshot.records.insert(name.into_owned(), kv.value.clone());
            }
        }
        let checksum =
            snapshot.records.iter().fold(0, |sum, (name, value)| sum ^ checksum(name, value));
        if snapshot.sealed.is_none() && !snapshot.records.contains_key(WRITES) {
            // The cluster is new.
            snapshot.term.checksum = checksum;
        }
        let is_intact = snapshot.term.checksum == checksum
            && (rejected <= snapshot.term.writes || snapshot.sealed.is_none());
        if is_intact { Ok(snapshot) } else { Err(Error::MetadataDamaged) }
    }

    pub(super) fn load(&self) -> Result<Loaded> {
        let mut loaded = Loaded::default();
        self.records.iter().try_for_each(|(name, value)| loaded.add(name, value))?;
        Ok(loaded)
    }

    pub(super) fn lease(&self) -> Duration {
        Duration::from_millis(self.term.lease_ms)
    }

    /// Returns the reports of all schedulers but one.
    pub(super) fn reports_except(&self, own: &str) -> BTreeMap<String, FitnessReport> {
        let mut others = self.reports.clone();
        others.remove(own);
        others
    }
}

fn checksum(name: &str, value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(name.as_bytes());
    hasher.update(value);
    hasher.finalize()
}

fn seal(term: &Term) -> Bytes {
    let mut value = term.encode_to_vec();
    value.extend(crc32fast::hash(&value).to_be_bytes());
    value.into()
}

fn unseal(value: &[u8]) -> Option<Term> {
    let (term, checksum) = value.split_last_chunk()?;
    Term::decode(term).ok().filter(|_| crc32fast::hash(term).to_be_bytes() == *checksum)
}

impl<E: Etcd> EtcdClient<E> {
    /// Reads and verifies all keys.
    pub(super) async fn snapshot(&self) -> Result<Snapshot> {
        Snapshot::parse(&self.root, &self.execute(vec![get_prefix(&self.root)]).await?)
    }

    /// Writes `term` and the changes, if nothing was written since `snapshot`, and returns whether it has. In both cases
    /// the snapshot is current afterwards. After an error it is unchanged, and the outcome is unknown.
    pub(super) async fn write(
        &self,
        snapshot: &mut Snapshot,
        mut term: Term,
        mut changes: Changes,
    ) -> Result<bool> {
        term.writes = snapshot.term.writes + 1;
        term.checksum = snapshot.term.checksum;
        changes.insert(WRITES.to_owned(), Some(term.writes.to_string().into()));
        for (name, new) in &changes {
            // XOR takes the old value out of the checksum, and puts the new one in.
            for value in snapshot.records.get(name).into_iter().chain(new) {
                term.checksum ^= checksum(name, value);
            }
        }
        let sealed = seal(&term);
        let operations = changes.iter().map(|(name, value)| self.change(name, value.clone()));
        let request = TxnRequest {
            compare: vec![self.is_unchanged(snapshot)],
            success: operations.chain([self.change(TERM, Some(sealed.clone()))]).collect(),
            failure: vec![get_prefix(&self.root), self.change(REJECTED, Some(sealed.clone()))],
        };
        let response = self.etcd.txn(request).await?;
        if !response.succeeded {
            *snapshot = Snapshot::parse(&self.root, &response)?;
            return Ok(false);
        }
        snapshot.term = term;
        snapshot.sealed = Some(sealed);
        for (name, value) in changes {
            match value {
                Some(value) => snapshot.records.insert(name, value),
                None => snapshot.records.remove(&name),
            };
        }
        Ok(true)
    }

    fn is_unchanged(&self, snapshot: &Snapshot) -> Compare {
        let is_missing = created_at(&self.path(TERM), 0);
        let Some(sealed) = snapshot.sealed.clone() else { return is_missing };
        Compare {
            target: CompareTarget::Value.into(),
            target_union: Some(TargetUnion::Value(sealed)),
            ..is_missing
        }
    }

    fn change(&self, name: &str, value: Option<Bytes>) -> RequestOp {
        let Some(value) = value else {
            let delete = DeleteRangeRequest { key: self.path(name).into(), ..Default::default() };
            return RequestOp { request: Some(Request::RequestDeleteRange(delete)) };
        };
        put(&self.path(name), value, 0)
    }
}
