//! Makes leases, attachments and records agree after a `tinykv-ctl recover`.
//!
//! Each region may have lost other commits. A key whose lease or attachment is lost would stay for ever, and may be a lock.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures_util::future::try_join_all;
use tinykv_client::{
    Atomic, Entry, Environment, KeyRange, Options, RESERVED_PREFIX, Timestamp, Transaction,
};

use super::revoke::CLOSED;
use crate::{Error, Layer, Result, keys};

/// The pause between two checks. A layer may outlive a recovery.
const INTERVAL: Duration = Duration::from_secs(10);

/// The number of keys in one read.
const PAGE: usize = 64;

/// How far the repair of a generation has come. It begins with the leases, and goes on with the records.
///
/// A repair that began again after each error or restart would renew the leases each time, and none would expire.
#[derive(Debug, Default)]
struct Progress {
    generation: u64,
    /// The next key, or nothing at the end.
    next: Bytes,
}

impl Progress {
    fn decode(mut value: Bytes) -> Self {
        let generation = value.try_get_u64();
        generation.map_or_default(|generation| Progress { generation, next: value })
    }

    fn encode(&self) -> Bytes {
        [&self.generation.to_be_bytes()[..], &self.next].concat().into()
    }

    /// Starts again if this generation is a later one.
    fn for_generation(self, generation: u64) -> Self {
        if self.generation >= generation {
            return self;
        }
        Progress { generation, next: keys::leases().start }
    }

    fn is_at_leases(&self) -> bool {
        self.next.starts_with(&keys::leases().start)
    }
}

impl<E: Environment> Layer<E> {
    /// Repairs the leases after each recovery, until the future is dropped.
    pub(crate) async fn repair_recoveries(&self, on_error: impl Fn(Error)) -> Infallible {
        loop {
            if let Some(generation @ 1..) = self.known_generation().await {
                Box::pin(self.repair(generation)).await.unwrap_or_else(&on_error);
            }
            self.client.sleep(INTERVAL).await;
        }
    }

    /// Returns the generation of the layer's regions, or at least of those with leases. Expiry waits for their repair,
    /// so a region of other keys that the scheduler does not know must not delay it.
    async fn known_generation(&self) -> Option<u64> {
        match self.client.generation(&KeyRange::prefix(RESERVED_PREFIX)).await {
            Ok(generation) => Some(generation),
            Err(_) => self.client.generation(&keys::leases()).await.ok(),
        }
    }

    /// Finishes the repair for a generation of the layer's regions. It reads all keys, and deletes only those that a
    /// lost commit has left without a lease. So clients and other layers may go on.
    pub async fn repair(&self, generation: u64) -> Result<()> {
        loop {
            let (version, mut progress) = self.progress(generation).await?;
            if progress.next.is_empty() {
                return Ok(());
            }
            progress.next = if progress.is_at_leases() {
                self.repair_leases(progress.next).await?.unwrap_or(keys::records().start)
            } else {
                self.repair_keys(progress.next).await?.unwrap_or_default()
            };
            let unchanged = Atomic::new().if_version(keys::repair(), version);
            self.client.atomic(unchanged.put(keys::repair(), progress.encode())).await?;
        }
    }

    /// Returns whether a recovery may have lost a renewal that the repair has not made up for.
    pub(super) async fn may_lack_renewals(&self) -> Result<bool> {
        let generation = self.client.generation(&keys::leases()).await?;
        Ok(generation > 0 && self.progress(generation).await?.1.is_at_leases())
    }

    async fn progress(&self, generation: u64) -> Result<(Timestamp, Progress)> {
        let stored = self.client.get(keys::repair()).await?;
        let (version, value) = stored.map_or_default(|it| (it.version, it.value));
        Ok((version, Progress::decode(value).for_generation(generation)))
    }

    /// Repairs a page of leases, and returns the start of the next one.
    async fn repair_leases(&self, start: Bytes) -> Result<Option<Bytes>> {
        let (entries, next) = self.page(KeyRange::new(start, keys::leases().end)).await?;
        let leases: BTreeSet<_> = entries.iter().filter_map(|it| keys::lease_of(&it.key)).collect();
        try_join_all(leases.into_iter().map(|lease| self.repair_lease(lease))).await?;
        Ok(next)
    }

    /// Repairs a page of records, and returns the start of the next one.
    async fn repair_keys(&self, start: Bytes) -> Result<Option<Bytes>> {
        let (entries, next) = self.page(KeyRange::new(start, keys::records().end)).await?;
        let pairs = entries.into_iter().filter_map(|entry| keys::decode_entry(&entry).ok());
        let leased: Vec<_> = pairs.filter(|pair| pair.lease != 0).map(|pair| pair.key).collect();
        try_join_all(leased.iter().map(|key| self.repair_key(key))).await?;
        Ok(next)
    }

    /// Returns the first entries of a range, and the start of the rest. GC would overtake one snapshot for all of them.
    async fn page(&self, range: KeyRange) -> Result<(Vec<Entry>, Option<Bytes>)> {
        let snapshot = self.client.snapshot(self.client.timestamp().await?);
        let page = snapshot.scan(range).versioned().limit(PAGE).page().await?;
        Ok((page.pairs, page.next))
    }

    /// Closes a lease whose two keys disagree, and renews any other. Its last renewal may be lost, or its revoke, after
    /// which no running layer knows it any more.
    async fn repair_lease(&self, lease: i64) -> Result<()> {
        let repair = async move |txn: &mut Transaction<E>| -> Result<()> {
            let is_open = txn.get(keys::open(lease)).await?.is_some();
            let ttl = txn.get(keys::renewal(lease)).await?;
            if let Some(ttl) = ttl.filter(|ttl| is_open && ttl != CLOSED) {
                return Ok(txn.put(keys::renewal(lease), ttl)?);
            }
            txn.delete(keys::open(lease))?;
            Ok(txn.put(keys::renewal(lease), CLOSED)?)
        };
        Box::pin(self.client.transact(repair)).await
    }

    /// Attaches a key to its lease if that is open, and otherwise deletes it, unless a revoke will.
    async fn repair_key(&self, key: &[u8]) -> Result<()> {
        let stored = &keys::record(key);
        let repair = async move |txn: &mut Transaction<E>| -> Result<()> {
            let Some(record) = txn.get_versioned(stored.clone()).await? else { return Ok(()) };
            let written = record.version;
            let lease = keys::decode_entry(&record)?.lease;
            let attachment = keys::attachment(lease, key);
            let is_attached = txn.get(attachment.clone()).await?.is_some();
            let exists = txn.get(keys::renewal(lease)).await?.is_some();
            if lease == 0 || (is_attached && exists) {
                return Ok(());
            }
            // A later grant may have reused the id of a lease that was revoked without this key.
            let grant = txn.get_versioned(keys::open(lease)).await?;
            if grant.is_some_and(|grant| grant.version <= written) {
                return Ok(txn.put(attachment, "")?);
            }
            txn.delete(attachment)?;
            Ok(txn.delete(stored.clone())?)
        };
        let options = Options { serializable: true, ..Options::default() };
        Box::pin(self.client.transact_with(options, repair)).await
    }
}
