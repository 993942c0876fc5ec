//! Reads and writes raw keys as the engine has them. Lesson 1 of the course is about this file.
//!
//! Values are in their [stored form](codec::expiry) here, and reads also return expired ones.

use bytes::Bytes;
use codec::expiry::{decode, has_expired};
use engine::{Cf, KeyRange, WriteBatch};
use proto::kvrpcpb::Context;

use super::{RawBatchGet, RawPair, RawScan, expiry};
use crate::backend::{Changes, Storage, TermEpoch, earlier_end};
use crate::budget::RequestContext;
use crate::error::{Error, Result};
use crate::limits::{Limits, Page, ResponseSize};
use crate::mvcc::scanner::RECORDS_PER_YIELD;
use crate::pipeline::{LatchGuard, Pipeline, ReadPhase, View, YieldNow};
use crate::txn::KEYS_PER_YIELD;

/// The raw keys of a storage.
#[derive(Clone, Copy)]
pub(super) struct Stored<'a>(pub(super) &'a Pipeline);

impl Stored<'_> {
    fn storage(&self) -> &dyn Storage {
        &*self.0.storage
    }

    fn limits(&self) -> &Limits {
        &self.0.limits
    }

    /// Returns the value of a key, which must be in the region. The value may be empty.
    pub(super) async fn get(
        &self,
        context: &Context,
        cf: &str,
        key: Bytes,
    ) -> Result<Option<Bytes>> {
        let cf = self.cf(cf)?;
        self.limits().check_key(&key)?;
        let reader = self.storage().snapshot(context).await?;
        reader.check(&key)?;
        self.0.read_key(&reader, cf, key).await
    }

    /// Sets the value of a key.
    pub(super) async fn put(
        &self,
        context: &Context,
        cf: &str,
        key: Bytes,
        value: Bytes,
    ) -> Result<()> {
        let cf = self.cf(cf)?;
        self.limits().check_key(&key)?;
        self.limits().check_value(&value)?;
        let mut batch = WriteBatch::new();
        batch.put(cf, key.clone(), value);
        self.write(context, key, batch).await
    }

    /// Deletes a key, which need not exist.
    pub(super) async fn delete(&self, context: &Context, cf: &str, key: Bytes) -> Result<()> {
        let cf = self.cf(cf)?;
        self.limits().check_key(&key)?;
        let mut batch = WriteBatch::new();
        batch.delete(cf, key.clone());
        self.write(context, key, batch).await
    }

    /// Writes a batch that changes one key, but not during a compare-and-swap of this key.
    async fn write(&self, context: &Context, key: Bytes, batch: WriteBatch) -> Result<()> {
        let guard = self.0.raw_latches.begin_blind_write(key).await?;
        self.storage().write(context, blind(batch, guard)).await
    }

    /// Returns those keys that have a value which has not expired at `now_ms`, from one snapshot.
    pub(super) async fn batch_get(
        &self,
        context: RequestContext<'_>,
        cf: &str,
        request: RawBatchGet,
        now_ms: u64,
    ) -> Result<Vec<RawPair>> {
        let cf = self.cf(cf)?;
        let RequestContext { region, budget } = context;
        let reader = self.storage().snapshot(region).await?;
        Ok(self.0.read_phase(BatchGetPhase { cf, request, now_ms }, &reader, budget).await?.1)
    }

    /// Sets the keys with a value and deletes the others, in their order and atomically.
    pub(super) async fn batch_write(
        &self,
        context: &Context,
        cf: &str,
        writes: Vec<(Bytes, Option<Bytes>)>,
    ) -> Result<()> {
        let cf = self.cf(cf)?;
        self.limits().check_count(writes.len())?;
        let mut batch = WriteBatch::new();
        let mut keys = Vec::new();
        for (key, value) in writes {
            self.limits().check_key(&key)?;
            keys.push(key.clone());
            if let Some(value) = value {
                self.limits().check_value(&value)?;
                expiry::put(&mut batch, cf, key, value);
            } else {
                batch.delete(cf, key);
            }
        }
        if batch.is_empty() {
            return Ok(());
        }
        let guard = self.0.raw_latches.acquire(keys)?.await;
        self.storage().write(context, blind(batch, guard)).await
    }

    /// Deletes the keys of the region from `start` to `end`, exclusive. An empty `end` means no end.
    pub(super) async fn delete_range(
        &self,
        context: &Context,
        cf: &str,
        start: Bytes,
        end: Bytes,
    ) -> Result<()> {
        let cf = self.cf(cf)?;
        self.limits().check_boundary(&start)?;
        self.limits().check_boundary(&end)?;
        let end = earlier_end(end, self.storage().snapshot(context).await?.end());
        let guard = self.0.raw_latches.acquire_range(&start, &end).await;
        let mut batch = WriteBatch::new();
        batch.delete_range(cf, start.clone(), end.clone());
        if cf == Cf::Raw {
            batch.delete_range(Cf::Expiry, start, end);
        }
        self.storage().write(context, blind(batch, guard)).await
    }

    /// Returns the first `limit` keys that are greater than or equal to `start`. It returns fewer
    /// only at the end of the region.
    /// The key `start` must be in the region.
    pub(super) async fn scan(
        &self,
        context: RequestContext<'_>,
        cf: &str,
        start: Bytes,
        limit: u32,
    ) -> Result<Vec<RawPair>> {
        let cf = self.cf(cf)?;
        self.limits().check_boundary(&start)?;
        let RequestContext { region, budget } = context;
        let reader = self.storage().snapshot(region).await?;
        reader.check(&start)?;
        let scan = RawScan { ranges: vec![(start, Bytes::new())], limit, ..RawScan::default() };
        Ok(self.0.read_phase(ScanPhase { cf, request: scan, now_ms: 0 }, &reader, budget).await?.1)
    }

    /// Returns the keys of one range after the other, from one snapshot, without those that have expired at `now_ms`.
    pub(super) async fn batch_scan(
        &self,
        context: RequestContext<'_>,
        cf: &str,
        scan: RawScan,
        now_ms: u64,
    ) -> Result<Vec<RawPair>> {
        let cf = self.cf(cf)?;
        self.limits().check_count(scan.ranges.len())?;
        for (lower, upper) in &scan.ranges {
            self.limits().check_boundary(lower)?;
            self.limits().check_boundary(upper)?;
        }
        let RequestContext { region, budget } = context;
        let reader = self.storage().snapshot(region).await?;
        Ok(self.0.read_phase(ScanPhase { cf, request: scan, now_ms }, &reader, budget).await?.1)
    }

    /// Returns the column family with this name. An empty name means `default`.
    pub(super) fn cf(self, name: &str) -> Result<Cf> {
        let named = if name.is_empty() { Some(Cf::Default) } else { Cf::from_name(name) };
        let Some(cf) = named else {
            // Truncated, because escaping can make a name six times as long, and write responses have no size limit.
            let name: String = name.chars().take(32).collect();
            return Err(Error::invalid(format!("there is no column family {name:?}")));
        };
        self.storage().raw_cf(cf).ok_or_else(|| {
            Error::invalid(format!(
                "raw requests have no access to the column family {name:?} here"
            ))
        })
    }
}

fn blind(batch: WriteBatch, guard: LatchGuard) -> Changes {
    Changes::new(TermEpoch::NONE, batch, Some(guard))
}

struct BatchGetPhase {
    cf: Cf,
    request: RawBatchGet,
    now_ms: u64,
}

impl ReadPhase for BatchGetPhase {
    type Output = Vec<RawPair>;

    async fn execute(&self, view: &View<'_>) -> Result<Vec<RawPair>> {
        let mut pairs = Vec::new();
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let mut page = Page::new(self.request.page_bytes);
        for (index, key) in self.request.keys.iter().enumerate() {
            view.limits.check_key(key)?;
            view.reader.check(key)?;
            if let Some(stored) = view.reader.get(self.cf, key)?
                && !has_expired(&stored, self.now_ms)
            {
                size.add(key, &stored)?;
                page.add(key, decode(&stored).0);
                pairs.push((key.clone(), stored));
            }
            if page.is_full() {
                break;
            }
            if size.should_yield() || (index + 1).is_multiple_of(KEYS_PER_YIELD) {
                YieldNow::default().await;
            }
        }
        Ok(pairs)
    }
}

struct ScanPhase {
    cf: Cf,
    request: RawScan,
    now_ms: u64,
}

impl ReadPhase for ScanPhase {
    type Output = Vec<RawPair>;

    async fn execute(&self, view: &View<'_>) -> Result<Vec<RawPair>> {
        let ScanPhase { cf, request: scan, now_ms } = self;
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let mut page = Page::new(scan.page_bytes);
        let mut pairs = Vec::new();
        for (index, (lower, upper)) in scan.ranges.iter().enumerate() {
            if index > 0 {
                YieldNow::default().await;
            }
            let mut cursor = view.reader.cursor(*cf, KeyRange::new(lower, upper))?;
            let full_at = pairs.len() + scan.limit as usize;
            let mut visited = 0_u64;
            while pairs.len() < full_at && !page.is_full() {
                let is_valid = match (visited, scan.reverse) {
                    (0, false) => cursor.seek_to_first()?,
                    (0, true) => cursor.seek_to_last()?,
                    (_, false) => cursor.next()?,
                    (_, true) => cursor.prev()?,
                };
                if !is_valid {
                    break;
                }
                visited += 1;
                let (key, stored) = cursor.entry();
                if !has_expired(stored, *now_ms) {
                    // The header stays even without the value, because it has the time at which the key expires.
                    let value = if scan.key_only { expiry::header(stored) } else { stored };
                    size.add(key, value)?;
                    page.add(key, decode(value).0);
                    pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                }
                if size.should_yield() || visited.is_multiple_of(RECORDS_PER_YIELD) {
                    YieldNow::default().await;
                }
            }
        }
        Ok(pairs)
    }
}
