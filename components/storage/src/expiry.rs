//! Raw keys that expire.
//!
//! The expiry is part of the [stored form](codec::expiry) of a value. Its clock is the scheduler's expiry clock, which never goes
//! back, so a key that has expired stays so under every later leader. Only a request that meets an expiry asks for the
//! time:
//!
//! ```text
//!   read ── no value has an expiry ───────────────────────────────────────────────► respond
//!        └─ get a timestamp ── none has expired ──────────────────────────────────► respond
//!                           └─ wait for the published swaps ── read again ────────► respond
//! ```
//!
//! The wait is necessary because a compare-and-swap may have found the key alive just before, and is about to renew it.
//! Like a [one-phase commit](crate::txn::one_phase), such a swap publishes its latch before it gets the time.
//!
//! A put with an expiry also writes a record into the column family `expiry`, by which the leader finds the keys to
//! delete. Other writes do not touch that record, so they cost nothing more. It is removed when it is due, or when the
//! leader finds it *stale*: its key is deleted, or has become permanent.

use std::sync::Arc;

use bytes::Bytes;
use codec::expiry::{decode, encode, has_expired};
use engine::{Cf, KeyRange, WriteBatch};
use proto::RegionId;
use proto::kvrpcpb::Context;
use raftstore::{ReadDelegate, Router};
use util::Rng;

use crate::budget::{RequestContext, Unlimited};
use crate::error::Result;
use crate::kv::Kv;
use crate::latches::{Keys, LatchGuard};
use crate::mvcc::TS_MAX;
use crate::raw::{RawPair, RawScan};
use crate::read_phase::Short;
use crate::region_reader::RegionReader;
use crate::storage::Reader;
use crate::txn::View;

/// The number of records in the column family `expiry` that one step reads.
const PAGE_RECORDS: usize = 1024;

/// The size of the keys at which a step ends early, so that their deletes fit into a log entry.
const PAGE_BYTES: usize = 128 << 10;

/// The same for the values that a search for stale records reads.
const PAGE_VALUE_BYTES: usize = 4 << 20;

/// Returns the stored form of a value that expires `ttl_secs` after `now_ms`. A time to live of zero means never.
pub fn stored_form(value: Bytes, ttl_secs: u64, now_ms: u64) -> Bytes {
    let expires_ms = (ttl_secs > 0).then(|| now_ms.saturating_add(ttl_secs.saturating_mul(1000)));
    encode(&value, expires_ms).map_or(value, Bytes::from)
}

/// Returns the value in a stored form.
pub fn plain(mut stored: Bytes) -> Bytes {
    match header(&stored).len() {
        0 => stored,
        length => stored.split_off(length),
    }
}

/// Returns a stored form without its value.
pub(crate) fn header(stored: &[u8]) -> &[u8] {
    &stored[..stored.len() - decode(stored).0.len()]
}

/// Adds the put of a stored form to a batch.
pub(crate) fn put(batch: &mut WriteBatch, cf: Cf, key: Bytes, stored: Bytes) {
    if let Some(expires_ms) = decode(&stored).1 {
        batch.put(Cf::Expiry, key.clone(), expires_ms.to_be_bytes().to_vec());
    }
    batch.put(cf, key, stored);
}

/// The reads of raw keys that have not expired.
impl Kv {
    /// Returns the time by which keys expire.
    pub async fn expiry_time(&self) -> Result<u64> {
        Ok(self.oracle.expiry_time().await?.earliest_ms)
    }

    /// Returns the time from which a new time to live counts.
    pub async fn ttl_start(&self) -> Result<u64> {
        Ok(self.oracle.expiry_time().await?.latest_ms)
    }

    /// Returns the value of a key, and its remaining seconds, rounded up. Zero means that it never expires.
    pub async fn live_get(
        &self,
        context: &Context,
        cf: &str,
        key: Bytes,
    ) -> Result<Option<(Bytes, u64)>> {
        let mut found = self.raw_get(context, cf, key.clone()).await?;
        let mut now_ms = 0;
        if found.as_deref().is_some_and(expires) {
            now_ms = self.expiry_time().await?;
        }
        if found.as_deref().is_some_and(|stored| has_expired(stored, now_ms)) {
            self.await_swaps(context, Keys::One(&key)).await?;
            found = Box::pin(self.raw_get(context, cf, key)).await?;
        }
        Ok(found.filter(|stored| !has_expired(stored, now_ms)).map(|stored| {
            let ttl_secs = decode(&stored).1.map_or(0, |ms| (ms - now_ms).div_ceil(1000));
            (plain(stored), ttl_secs)
        }))
    }

    /// Like [`Kv::raw_batch_get`].
    pub async fn live_batch_get(
        &self,
        context: RequestContext<'_>,
        cf: &str,
        keys: Vec<Bytes>,
    ) -> Result<Vec<RawPair>> {
        let pairs = self.raw_batch_get(context, cf, keys.clone()).await?;
        let Some(now_ms) = self.find_expired(&pairs).await? else { return Ok(pairs) };
        drop(pairs);
        self.await_swaps(context.region, Keys::Many(&keys)).await?;
        let mut pairs = self.raw_batch_get(context, cf, keys).await?;
        pairs.retain(|(_, stored)| !has_expired(stored, now_ms));
        Ok(pairs)
    }

    /// Removes the expired keys from the result of `scan`, and continues it to fill their places.
    pub async fn live_rows(
        &self,
        context: RequestContext<'_>,
        cf: &str,
        scan: RawScan,
        rows: Vec<RawPair>,
    ) -> Result<Vec<RawPair>> {
        let Some(now_ms) = self.find_expired(&rows).await? else { return Ok(rows) };
        drop(rows);
        // The second scan goes further than the first, so it may meet any key of the region.
        self.await_swaps(context.region, Keys::Range(b"", b"")).await?;
        self.raw_batch_scan(context, cf, RawScan { now_ms, ..scan }).await
    }

    /// Returns the value that a swap finds in a stored form, unless it has expired. `latch` is that of its key.
    pub(crate) async fn live_value(
        &self,
        context: &Context,
        latch: &LatchGuard,
        stored: Option<Bytes>,
    ) -> Result<Option<Bytes>> {
        let Some(stored) = stored else { return Ok(None) };
        if !expires(&stored) {
            return Ok(Some(plain(stored)));
        }
        latch.publish(RegionId::new(context.region_id), 0);
        let is_expired = has_expired(&stored, self.expiry_time().await?);
        Ok((!is_expired).then(|| plain(stored)))
    }

    /// Returns the time if one of the pairs has expired.
    async fn find_expired(&self, pairs: &[RawPair]) -> Result<Option<u64>> {
        if !pairs.iter().any(|(_, stored)| expires(stored)) {
            return Ok(None);
        }
        let now_ms = self.expiry_time().await?;
        Ok(pairs.iter().any(|(_, stored)| has_expired(stored, now_ms)).then_some(now_ms))
    }

    /// Waits for the swaps that may have found one of the keys alive. The caller already has its time, so the
    /// swaps that are published later get a later one.
    async fn await_swaps(&self, context: &Context, keys: Keys<'_>) -> Result<()> {
        let region = RegionId::new(context.region_id);
        if let Some(swaps) = self.raw_latches.commits(region, keys, TS_MAX) {
            self.await_as_leader(context, swaps).await?;
        }
        Ok(())
    }
}

fn expires(stored: &[u8]) -> bool {
    decode(stored).1.is_some()
}

/// The removal of expired keys.
impl Kv {
    /// Deletes the expired keys in one page of a region that this store leads. Returns the start of the next page.
    /// A region without such keys is not woken.
    pub async fn remove_expired(
        &self,
        router: &Router,
        delegate: &ReadDelegate,
        start: Bytes,
    ) -> Result<Option<Bytes>> {
        let reader: Arc<dyn Reader> = Arc::new(RegionReader::new(router.read_stale(delegate)?));
        let estimate_ms = self.oracle.expiry_estimate_ms();
        let find = Short(move |view: &View<'_>| find_due(view.reader, &start, estimate_ms));
        let (_, (due, next)) = self.read_phase(find, &reader, &Unlimited).await?;
        drop(reader);
        if !due.is_empty() {
            let context = Context {
                region_id: delegate.region.id,
                region_epoch: delegate.region.region_epoch,
                peer: Some(delegate.peer),
                ..Context::default()
            };
            self.delete_if_expired(&context, due).await?;
        }
        Ok(next)
    }

    /// Works like a compare-and-swap of each key, because a put may have renewed it.
    pub(crate) async fn delete_if_expired(
        &self,
        context: &Context,
        keys: Vec<Bytes>,
    ) -> Result<()> {
        let now_ms = self.expiry_time().await?;
        let guard = self.raw_latches.acquire(keys.clone())?.await;
        for key in &keys {
            guard.await_blind_writes(key).await;
        }
        let reader = self.storage().snapshot(context).await?;
        let decide = Short(move |view: &View<'_>| deletes(view.reader, &keys, now_ms));
        let (_, batch) = self.read_phase(decide, &reader, &Unlimited).await?;
        self.write(context, reader, batch, guard).await
    }
}

/// Returns the keys of one page whose records are due or stale, and the start of the next page.
fn find_due(reader: &dyn Reader, start: &[u8], now_ms: u64) -> Result<(Vec<Bytes>, Option<Bytes>)> {
    let mut cursor = reader.cursor(Cf::Expiry, KeyRange::new(start, b""))?;
    let mut records = Vec::new();
    let mut key_bytes = 0;
    cursor.seek_to_first()?;
    while cursor.is_valid() && records.len() < PAGE_RECORDS && key_bytes < PAGE_BYTES {
        let (key, expires_ms) = cursor.entry();
        key_bytes += key.len();
        records.push((Bytes::copy_from_slice(key), expires_ms <= &now_ms.to_be_bytes()[..]));
        cursor.next()?;
    }
    // Only its value shows whether a record is stale. So a page is searched only if a random sample is.
    let Some((sample, _)) = Rng::new(now_ms).pick(&records) else { return Ok((Vec::new(), None)) };
    let has_stale = !reader.get(Cf::Raw, sample)?.as_deref().is_some_and(expires);
    let mut found = Vec::new();
    let mut value_bytes = 0;
    for (key, is_due) in records {
        if value_bytes >= PAGE_VALUE_BYTES {
            return Ok((found, Some(key)));
        }
        if is_due {
            found.push(key);
        } else if has_stale {
            let stored = reader.get(Cf::Raw, &key)?.unwrap_or_default();
            value_bytes += stored.len();
            found.extend((!expires(&stored)).then_some(key));
        }
    }
    Ok((found, cursor.is_valid().then(|| Bytes::copy_from_slice(cursor.key()))))
}

/// Returns the deletes of the keys that have expired, and of the records that no value needs.
fn deletes(reader: &dyn Reader, keys: &[Bytes], now_ms: u64) -> Result<WriteBatch> {
    let mut batch = WriteBatch::new();
    for key in keys {
        match reader.get(Cf::Raw, key)?.and_then(|stored| decode(&stored).1) {
            Some(expires_ms) if expires_ms > now_ms => continue,
            Some(_) => batch.delete(Cf::Raw, key.clone()),
            None => {}
        }
        batch.delete(Cf::Expiry, key.clone());
    }
    Ok(batch)
}
