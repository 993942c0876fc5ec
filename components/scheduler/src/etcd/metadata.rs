//! The scheduler's metadata in etcd.
//!
//! A write that has timed out may still reach etcd after a later one, and would revert a record. So each write has a
//! sequence number, and etcd accepts only a higher number than the last one.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse,
};
use tonic::Status;

use super::{Etcd, EtcdClient, RpcResult, created_at, first_range, get_prefix, put};
use crate::error::{Error, Result};
use crate::key_space::Pair;
use crate::metadata::{CLUSTER, Loaded, MetadataStore, RECORDS_MAX, Record};
use crate::rebuild::records_after;

/// The name of the key with the number of the last write.
const SEQUENCE: &str = "sequence";

impl<E: Etcd> EtcdClient<E> {
    /// Writes records in their order. Returns `false` if the cluster is bootstrapped, or a scheduler leads.
    pub(crate) async fn create_metadata(&self, records: &[Record]) -> RpcResult<bool> {
        let root = &self.root;
        let absent = [self.term_key(), format!("{root}{CLUSTER}")];
        for part in records.chunks(RECORDS_MAX) {
            let compare = absent.iter().map(|name| created_at(name, 0)).collect();
            let puts = part.iter().map(|record| self.write(record));
            let request = TxnRequest { compare, success: puts.collect(), failure: Vec::new() };
            if !self.etcd.txn(request).await?.succeeded {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Copies the records and the keys of clients from a single scheduler. No scheduler may lead yet. An interrupted
    /// copy may be older, so this overwrites it.
    pub(crate) async fn import(
        &self,
        records: Vec<(String, Bytes)>,
        keys: Vec<Pair>,
    ) -> RpcResult<()> {
        let records =
            records.into_iter().map(|(name, value)| (format!("{}{name}", self.root).into(), value));
        let puts = records.chain(keys).map(|(key, value)| {
            let put = PutRequest { key, value, ..PutRequest::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        });
        for part in puts.collect::<Vec<_>>().chunks(RECORDS_MAX) {
            self.execute(part.to_vec()).await?;
        }
        Ok(())
    }

    /// Skips the timestamps and ids that lost members may have issued without this one knowing.
    pub(crate) async fn jump_ahead(&self, wall: Duration) -> Result<()> {
        let failed = |status: Status| Error::Metadata(status.to_string());
        let response = self.execute(vec![get_prefix(&self.root)]).await;
        let loaded = self.parse(&response.map_err(failed)?)?;
        let records = records_after(loaded.timestamp, loaded.ids, wall);
        let puts = records.iter().map(|record| self.write(record)).collect();
        self.execute(puts).await.map(drop).map_err(failed)
    }

    /// Returns the records in a response to a read of all keys of the cluster.
    fn parse(&self, response: &TxnResponse) -> Result<Loaded> {
        let mut loaded = Loaded::default();
        for kv in first_range(response) {
            if let Some(name) = kv.key.strip_prefix(self.root.as_bytes())
                && let Ok(name) = std::str::from_utf8(name)
            {
                loaded.add(name, &kv.value)?;
            }
        }
        Ok(loaded)
    }

    /// Returns the operation that writes or removes a record.
    fn write(&self, record: &Record) -> RequestOp {
        let name = format!("{}{}", self.root, record.name());
        let Some(value) = record.value() else {
            let delete = DeleteRangeRequest { key: name.into(), ..DeleteRangeRequest::default() };
            return RequestOp { request: Some(Request::RequestDeleteRange(delete)) };
        };
        put(&name, value, 0)
    }
}

/// Metadata in etcd. Only the leader can access it.
pub struct EtcdMetadataStore<E> {
    client: EtcdClient<E>,
    /// The create revision of the leader key, or 0 if this scheduler is not the leader.
    guard: Arc<AtomicI64>,
    sequence: AtomicU64,
}

impl<E: Etcd> EtcdMetadataStore<E> {
    /// Creates a handle for the metadata of the client's cluster.
    pub fn new(client: EtcdClient<E>) -> Self {
        EtcdMetadataStore { client, guard: Arc::default(), sequence: AtomicU64::new(0) }
    }

    /// Returns the create revision of the leader key, which the election sets.
    pub fn guard(&self) -> Arc<AtomicI64> {
        Arc::clone(&self.guard)
    }

    fn guarded(&self, also: Option<Compare>, success: Vec<RequestOp>) -> Result<TxnResponse> {
        let guard = self.guard.load(Ordering::SeqCst);
        if guard == 0 {
            return Err(Error::NotLeader);
        }
        let compare = vec![created_at(&self.client.leader_key(), guard)];
        let compare = compare.into_iter().chain(also).collect();
        let request = TxnRequest { compare, success, failure: Vec::new() };
        let etcd = &self.client.etcd;
        let response = etcd.wait(etcd.txn(request));
        let response = response.map_err(|status| Error::Metadata(status.to_string()))?;
        if response.succeeded { Ok(response) } else { Err(Error::NotLeader) }
    }
}

impl<E: Etcd> MetadataStore for EtcdMetadataStore<E> {
    fn load(&self) -> Result<Loaded> {
        let root = &self.client.root;
        // Every comparison with the value of a missing key fails.
        let sequence = format!("{root}{SEQUENCE}");
        let create = TxnRequest {
            compare: vec![created_at(&sequence, 0)],
            success: vec![put(&sequence, Bytes::from_static(&[0; 8]), 0)],
            failure: Vec::new(),
        };
        let create = RequestOp { request: Some(Request::RequestTxn(create)) };
        // The transaction also checks the leader key, so no other scheduler changes what it reads.
        let response = self.guarded(None, vec![get_prefix(root), create])?;
        if let Some(kv) = first_range(&response).iter().find(|kv| kv.key == sequence) {
            let last = (&kv.value[..]).try_get_u64().unwrap_or_default();
            self.sequence.fetch_max(last, Ordering::SeqCst);
        }
        self.client.parse(&response)
    }

    fn save(&self, records: &[Record]) -> Result<()> {
        let puts = records.iter().map(|record| self.client.write(record));
        let sequence = format!("{}{SEQUENCE}", self.client.root);
        let number = self.sequence.fetch_add(1, Ordering::SeqCst) + 1;
        let number = Bytes::copy_from_slice(&number.to_be_bytes());
        let puts = puts.chain([put(&sequence, number.clone(), 0)]);
        let is_newest = Compare {
            result: CompareResult::Less.into(),
            target: CompareTarget::Value.into(),
            key: sequence.into(),
            target_union: Some(TargetUnion::Value(number)),
            range_end: Bytes::new(),
        };
        self.guarded(Some(is_newest), puts.collect()).map(|_| ())
    }
}
