//! Raw requests: keys and values without versions and transactions.
//!
//! In a cluster, raw keys have a column family of their own, which clients call `default`. So a raw request can neither
//! see nor change the records of transactions. On a single engine, raw requests use the three column families of
//! transactions, because the tests of the first project require it.
//!
//! [`RawKv`] adds the time to live to what `stored` reads and writes; [`expiry`] explains how. A put is *blind*: it reads
//! nothing, so it needs no snapshot. A compare-and-swap is a command of the [pipeline](crate::pipeline).

pub mod expiry;
mod stored;
mod swap;

use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use codec::expiry::{decode, has_expired};
use proto::RegionId;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use raftstore::{ReadDelegate, Router};

use self::expiry::{DeleteExpired, expires, find_due, plain, stored_form};
use self::stored::Stored;
use self::swap::CompareAndSwap;
use crate::backend::Reader;
use crate::backend::region_reader::RegionReader;
use crate::budget::RequestContext;
use crate::error::Result;
use crate::pipeline::{Keys, Pipeline, View};

/// A raw key and its value.
pub type RawPair = (Bytes, Bytes);

/// The new value of a raw key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawPut {
    /// The key.
    pub key: Bytes,
    /// The value, which may be empty.
    pub value: Bytes,
    /// The time to live. Zero means that the key never expires.
    pub ttl_secs: u64,
}

impl RawPut {
    /// Creates the put of a key that never expires.
    pub fn new(key: Bytes, value: Bytes) -> Self {
        RawPut { key, value, ttl_secs: 0 }
    }
}

/// A scan of the raw keys of one region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawScan {
    /// The lower bounds, and the exclusive upper bounds, which are empty for no bound. They may exceed the region.
    pub ranges: Vec<(Bytes, Bytes)>,
    /// The maximum number of keys from each range.
    pub limit: u32,
    /// Whether each range is read from its upper bound downwards.
    pub reverse: bool,
    /// Whether the values are left empty.
    pub key_only: bool,
    /// Whether the values keep their expiry, for a backup. [`RawKv::restore`] writes them.
    pub for_backup: bool,
    /// The scan ends after the pair with which its keys and values reach this size.
    pub page_bytes: Option<NonZeroU32>,
}

/// A read of several raw keys of one region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawBatchGet {
    /// The keys.
    pub keys: Vec<Bytes>,
    /// The read ends after the pair with which its keys and values reach this size.
    pub page_bytes: Option<NonZeroU32>,
}

/// Executes raw requests. No read returns an expired key. [`Kv::raw`](crate::Kv::raw) returns it.
#[derive(Clone, Copy)]
pub struct RawKv<'a> {
    pipeline: &'a Pipeline,
    stored: Stored<'a>,
}

impl<'a> RawKv<'a> {
    pub(crate) fn new(pipeline: &'a Pipeline) -> Self {
        RawKv { pipeline, stored: Stored(pipeline) }
    }

    /// Returns the value of a key, and its remaining seconds, rounded up. Zero means that it never expires.
    pub async fn get(
        self,
        context: &Context,
        cf: &str,
        key: Bytes,
    ) -> Result<Option<(Bytes, u64)>> {
        let mut found = self.stored.get(context, cf, key.clone()).await?;
        // The time costs a request to the scheduler, so only a value that can expire asks for it.
        let mut now_ms = 0;
        if found.as_deref().is_some_and(expires) {
            now_ms = self.expiry_time().await?;
        }
        if found.as_deref().is_some_and(|stored| has_expired(stored, now_ms)) {
            // A swap in flight may have found the key alive just before it expired. The key must
            // not be reported as missing and then reappear, so the get waits and reads again.
            self.await_swaps(context, Keys::One(&key)).await?;
            found = Box::pin(self.stored.get(context, cf, key)).await?;
        }
        let Some(stored) = found else { return Ok(None) };
        if has_expired(&stored, now_ms) {
            return Ok(None);
        }
        let ttl_secs = match decode(&stored).1 {
            Some(expiry_ms) => (expiry_ms - now_ms).div_ceil(1000),
            None => 0,
        };
        Ok(Some((plain(stored), ttl_secs)))
    }

    /// Returns those keys that have a value, from one snapshot.
    pub async fn batch_get<'c>(
        self,
        context: impl Into<RequestContext<'c>>,
        cf: &str,
        request: RawBatchGet,
    ) -> Result<Vec<RawPair>> {
        let context = context.into();
        let pairs = self.stored.batch_get(context, cf, request.clone(), 0).await?;
        let Some(now_ms) = self.find_expired(&pairs).await? else { return Ok(plain_pairs(pairs)) };
        drop(pairs);
        self.await_swaps(context.region, Keys::Many(&request.keys)).await?;
        let pairs = self.stored.batch_get(context, cf, request, now_ms).await?;
        Ok(plain_pairs(pairs))
    }

    /// Returns the first `limit` keys from `start` on. It returns fewer only at the end of the region.
    pub async fn scan<'c>(
        self,
        context: impl Into<RequestContext<'c>>,
        cf: &str,
        start: Bytes,
        limit: u32,
    ) -> Result<Vec<RawPair>> {
        let context = context.into();
        let rows = self.stored.scan(context, cf, start.clone(), limit).await?;
        let scan = RawScan { ranges: vec![(start, Bytes::new())], limit, ..RawScan::default() };
        self.without_expired(context, cf, scan, rows).await.map(plain_pairs)
    }

    /// Returns the keys of one range after the other, from one snapshot.
    ///
    /// A range need not begin in the region, because TiKV's Rust client does not cut reverse scans at boundaries. The
    /// epoch proves that the client knows which part it gets.
    pub async fn batch_scan<'c>(
        self,
        context: impl Into<RequestContext<'c>>,
        cf: &str,
        scan: RawScan,
    ) -> Result<Vec<RawPair>> {
        let context = context.into();
        let for_backup = scan.for_backup;
        let rows = self.stored.batch_scan(context, cf, scan.clone(), 0).await?;
        let rows = self.without_expired(context, cf, scan, rows).await?;
        Ok(if for_backup { rows } else { plain_pairs(rows) })
    }

    /// Sets the value of a key.
    pub async fn put(self, context: &Context, cf: &str, put: RawPut) -> Result<()> {
        if put.ttl_secs > 0 {
            return Box::pin(self.batch_put(context, cf, vec![put])).await;
        }
        self.stored.put(context, cf, put.key, stored_form(put.value, 0, 0)).await
    }

    /// Sets keys, in their order and atomically.
    pub async fn batch_put(self, context: &Context, cf: &str, puts: Vec<RawPut>) -> Result<()> {
        let now_ms = self.ttl_start(context, &puts).await?;
        let write = |put: RawPut| (put.key, Some(stored_form(put.value, put.ttl_secs, now_ms)));
        self.stored.batch_write(context, cf, puts.into_iter().map(write).collect()).await
    }

    /// Writes pairs that were read [for a backup](RawScan::for_backup).
    pub async fn restore(self, context: &Context, cf: &str, pairs: Vec<RawPair>) -> Result<()> {
        if pairs.iter().any(|(_, stored)| expires(stored)) {
            // A node without a clock could never read these values.
            self.time_of_write(context).await?;
        }
        let writes = pairs.into_iter().map(|(key, stored)| (key, Some(stored))).collect();
        self.stored.batch_write(context, cf, writes).await
    }

    /// Returns the value of a key, and replaces it if it is `expected`. `None` expects that the key does not exist.
    pub async fn compare_and_swap(
        self,
        context: &Context,
        cf: &str,
        put: RawPut,
        expected: Option<Bytes>,
    ) -> Result<Option<Bytes>> {
        let now_ms = self.ttl_start(context, std::slice::from_ref(&put)).await?;
        let stored = stored_form(put.value, put.ttl_secs, now_ms);
        let swap = CompareAndSwap { cf: self.stored.cf(cf)?, key: put.key, stored, expected };
        self.pipeline.run(context.into(), swap).await
    }

    /// Deletes a key, which need not exist.
    pub async fn delete(self, context: &Context, cf: &str, key: Bytes) -> Result<()> {
        self.stored.delete(context, cf, key).await
    }

    /// Deletes keys atomically.
    pub async fn batch_delete(self, context: &Context, cf: &str, keys: Vec<Bytes>) -> Result<()> {
        let deletes = keys.into_iter().map(|key| (key, None)).collect();
        self.stored.batch_write(context, cf, deletes).await
    }

    /// Deletes the keys of the region from `start` to `end`, exclusive. An empty `end` means no end.
    pub async fn delete_range(
        self,
        context: &Context,
        cf: &str,
        start: Bytes,
        end: Bytes,
    ) -> Result<()> {
        self.stored.delete_range(context, cf, start, end).await
    }

    /// Deletes the expired keys in one page of a region that this store leads. Returns the start of the next page.
    /// A region without such keys is not woken.
    pub async fn remove_expired(
        self,
        router: &Router,
        delegate: &ReadDelegate,
        start: Bytes,
    ) -> Result<Option<Bytes>> {
        let reader: Arc<dyn Reader> = Arc::new(RegionReader::new(router.read_stale(delegate)?));
        let estimate_ms = self.pipeline.oracle.expiry_estimate_ms();
        let find = move |view: &View<'_>| find_due(view.reader, &start, estimate_ms);
        let (due, next) = self.pipeline.look_up(&reader, find).await?;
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

    pub(crate) async fn delete_if_expired(self, context: &Context, keys: Vec<Bytes>) -> Result<()> {
        let now_ms = self.expiry_time().await?;
        self.pipeline.run(context.into(), DeleteExpired { keys, now_ms }).await
    }

    /// Returns the time by which keys expire.
    async fn expiry_time(self) -> Result<u64> {
        Ok(self.pipeline.oracle.expiry_time().await?.earliest_ms)
    }

    /// Returns the time from which times to live count. A write without one does not ask the scheduler.
    async fn ttl_start(self, context: &Context, puts: &[RawPut]) -> Result<u64> {
        if puts.iter().all(|put| put.ttl_secs == 0) {
            return Ok(0);
        }
        self.time_of_write(context).await
    }

    /// Returns the latest time that it may be, for a write that has not met its region yet.
    async fn time_of_write(self, context: &Context) -> Result<u64> {
        let time = self.pipeline.oracle.expiry_time().await;
        if time.is_err() {
            // A store without timestamps gives its leaders away. Its clients follow only if they get that error.
            self.pipeline.storage.snapshot(context).await?;
        }
        Ok(time?.latest_ms)
    }

    /// Removes the expired keys from the result of `scan`, and continues it to fill their places.
    async fn without_expired(
        self,
        context: RequestContext<'_>,
        cf: &str,
        scan: RawScan,
        rows: Vec<RawPair>,
    ) -> Result<Vec<RawPair>> {
        let Some(now_ms) = self.find_expired(&rows).await? else { return Ok(rows) };
        drop(rows);
        // The second scan goes further than the first, so it may meet any key of the region.
        self.await_swaps(context.region, Keys::Range(b"", b"")).await?;
        self.stored.batch_scan(context, cf, scan, now_ms).await
    }

    /// Returns the time if one of the pairs has expired.
    async fn find_expired(self, pairs: &[RawPair]) -> Result<Option<u64>> {
        if !pairs.iter().any(|(_, stored)| expires(stored)) {
            return Ok(None);
        }
        let now_ms = self.expiry_time().await?;
        let any_has_expired = pairs.iter().any(|(_, stored)| has_expired(stored, now_ms));
        Ok(any_has_expired.then_some(now_ms))
    }

    /// Waits for the swaps that may have found one of the keys alive. The caller already has its time, so the
    /// swaps that are published later get a later one.
    async fn await_swaps(self, context: &Context, keys: Keys<'_>) -> Result<()> {
        let region = RegionId::new(context.region_id);
        if let Some(swaps) = self.pipeline.raw_latches.commits(region, keys, Timestamp::MAX) {
            self.pipeline.await_as_leader(context, swaps).await?;
        }
        Ok(())
    }
}

fn plain_pairs(pairs: Vec<RawPair>) -> Vec<RawPair> {
    pairs.into_iter().map(|(key, stored)| (key, plain(stored))).collect()
}
