//! Raw requests: keys and values without versions and transactions.
//!
//! In a cluster, raw keys have a column family of their own, which clients call `default`. So a raw request can neither
//! see nor change the records of transactions. On a single engine, raw requests use the three column families of
//! transactions, because the tests of the first project require it.
//!
//! Values are in their [stored form](codec::expiry) here, and reads also return expired ones. [`expiry`]
//! hides those.
//!
//! No write may come between the read and the write of a compare-and-swap. Latches exclude the writes of this store,
//! and the write's stamp (the term and the epoch of its snapshot) excludes those of other leaders and of other regions.

use std::sync::Arc;

use bytes::Bytes;
use codec::expiry::has_expired;
use engine::{Cf, KeyRange, WriteBatch};
use proto::kvrpcpb::Context;

use crate::budget::{RequestContext, Unlimited};
use crate::error::{Error, Result};
use crate::expiry;
use crate::kv::Kv;
use crate::limits::ResponseSize;
use crate::mvcc::scanner::RECORDS_PER_YIELD;
use crate::read_phase::{ReadPhase, Short};
use crate::storage::{Changes, Reader, Stamp};
use crate::txn::{KEYS_PER_YIELD, LatchGuard, View};
use crate::yield_now::YieldNow;

/// A raw key and its value.
pub type RawPair = (Bytes, Bytes);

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
    /// Keys that have expired at this time are skipped.
    pub now_ms: u64,
}

impl Kv {
    /// Returns the value of a key. The value may be empty.
    pub async fn raw_get(&self, context: &Context, cf: &str, key: Bytes) -> Result<Option<Bytes>> {
        let cf = self.raw_cf(cf)?;
        self.limits().check_key(&key)?;
        let reader = self.storage().snapshot(context).await?;
        self.raw_read(&reader, cf, key).await
    }

    async fn raw_read(
        &self,
        reader: &Arc<dyn Reader>,
        cf: Cf,
        key: Bytes,
    ) -> Result<Option<Bytes>> {
        reader.check(&key)?;
        let get = Short(move |view: &View<'_>| view.reader.get(cf, &key));
        Ok(self.read_phase(get, reader, &Unlimited).await?.1)
    }

    /// Sets the value of a key.
    pub async fn raw_put(
        &self,
        context: &Context,
        cf: &str,
        key: Bytes,
        value: Bytes,
    ) -> Result<()> {
        let cf = self.raw_cf(cf)?;
        self.limits().check_key(&key)?;
        self.limits().check_value(&value)?;
        let mut batch = WriteBatch::new();
        batch.put(cf, key.clone(), value);
        self.raw_write(context, key, batch).await
    }

    /// Deletes a key, which need not exist.
    pub async fn raw_delete(&self, context: &Context, cf: &str, key: Bytes) -> Result<()> {
        let cf = self.raw_cf(cf)?;
        self.limits().check_key(&key)?;
        let mut batch = WriteBatch::new();
        batch.delete(cf, key.clone());
        self.raw_write(context, key, batch).await
    }

    /// Writes a batch that changes one key, but not during a compare-and-swap of this key.
    async fn raw_write(&self, context: &Context, key: Bytes, batch: WriteBatch) -> Result<()> {
        let guard = self.raw_latches.begin_blind_write(key).await?;
        self.storage().write(context, blind(batch, guard)).await
    }

    /// Returns those of `keys` that have a value, from one snapshot.
    pub async fn raw_batch_get<'a>(
        &self,
        context: impl Into<RequestContext<'a>>,
        cf: &str,
        keys: Vec<Bytes>,
    ) -> Result<Vec<RawPair>> {
        let cf = self.raw_cf(cf)?;
        let RequestContext { region, budget } = context.into();
        let reader = self.storage().snapshot(region).await?;
        Ok(self.read_phase(BatchGet { cf, keys }, &reader, budget).await?.1)
    }

    /// Sets the keys with a value and deletes the others, in their order and atomically.
    pub async fn raw_batch_write(
        &self,
        context: &Context,
        cf: &str,
        writes: Vec<(Bytes, Option<Bytes>)>,
    ) -> Result<()> {
        let cf = self.raw_cf(cf)?;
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
        let guard = self.raw_latches.acquire(keys)?.await;
        self.storage().write(context, blind(batch, guard)).await
    }

    /// Returns the value of a key, and replaces it if it is `expected`. `None` expects that the key does not exist.
    pub async fn raw_compare_and_swap(
        &self,
        context: &Context,
        cf: &str,
        (key, value): RawPair,
        expected: Option<&[u8]>,
    ) -> Result<Option<Bytes>> {
        let cf = self.raw_cf(cf)?;
        self.limits().check_key(&key)?;
        self.limits().check_value(&value)?;
        let guard = self.raw_latches.acquire([key.clone()])?.await;
        guard.await_blind_writes(&key).await;
        let reader = self.storage().snapshot(context).await?;
        let stored = self.raw_read(&reader, cf, key.clone()).await?;
        let previous = self.live_value(context, &guard, stored).await?;
        if previous.as_deref() == expected {
            let mut batch = WriteBatch::new();
            expiry::put(&mut batch, cf, key, value);
            self.write(context, reader, batch, guard).await?;
        }
        Ok(previous)
    }

    /// Deletes the keys of the region from `start` to `end`, exclusive. An empty `end` means no end.
    pub async fn raw_delete_range(
        &self,
        context: &Context,
        cf: &str,
        start: Bytes,
        end: Bytes,
    ) -> Result<()> {
        let cf = self.raw_cf(cf)?;
        self.limits().check_boundary(&start)?;
        self.limits().check_boundary(&end)?;
        let end = crate::kv::earlier_end(end, self.storage().snapshot(context).await?.end());
        let guard = self.raw_latches.acquire_range(&start, &end).await;
        let mut batch = WriteBatch::new();
        batch.delete_range(cf, start.clone(), end.clone());
        if cf == Cf::Raw {
            batch.delete_range(Cf::Expiry, start, end);
        }
        self.storage().write(context, blind(batch, guard)).await
    }

    /// Returns the first `limit` keys that are greater than or equal to `start`. It returns fewer
    /// only at the end of the region.
    pub async fn raw_scan<'a>(
        &self,
        context: impl Into<RequestContext<'a>>,
        cf: &str,
        start: Bytes,
        limit: u32,
    ) -> Result<Vec<RawPair>> {
        let cf = self.raw_cf(cf)?;
        self.limits().check_boundary(&start)?;
        let RequestContext { region, budget } = context.into();
        let reader = self.storage().snapshot(region).await?;
        reader.check(&start)?;
        let scan = RawScan { ranges: vec![(start, Bytes::new())], limit, ..RawScan::default() };
        Ok(self.read_phase(Scan { cf, scan }, &reader, budget).await?.1)
    }

    /// Returns the keys of one range after the other, from one snapshot.
    ///
    /// A range need not begin in the region, because TiKV's Rust client does not cut reverse scans at boundaries. The
    /// epoch proves that the client knows which part it gets.
    pub async fn raw_batch_scan<'a>(
        &self,
        context: impl Into<RequestContext<'a>>,
        cf: &str,
        scan: RawScan,
    ) -> Result<Vec<RawPair>> {
        let cf = self.raw_cf(cf)?;
        self.limits().check_count(scan.ranges.len())?;
        for (lower, upper) in &scan.ranges {
            self.limits().check_boundary(lower)?;
            self.limits().check_boundary(upper)?;
        }
        let RequestContext { region, budget } = context.into();
        let reader = self.storage().snapshot(region).await?;
        Ok(self.read_phase(Scan { cf, scan }, &reader, budget).await?.1)
    }

    /// Returns the column family with this name. An empty name means `default`.
    fn raw_cf(&self, name: &str) -> Result<Cf> {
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
    Changes::new(Stamp::NONE, batch, Some(guard))
}

struct BatchGet {
    cf: Cf,
    keys: Vec<Bytes>,
}

impl ReadPhase for BatchGet {
    type Output = Vec<RawPair>;

    async fn read(&self, view: &View<'_>) -> Result<Vec<RawPair>> {
        let mut pairs = Vec::new();
        let mut size = ResponseSize::new(&view.limits, view.budget);
        for (index, key) in self.keys.iter().enumerate() {
            view.limits.check_key(key)?;
            view.reader.check(key)?;
            if let Some(value) = view.reader.get(self.cf, key)? {
                size.add(key, &value)?;
                pairs.push((key.clone(), value));
            }
            if size.should_yield() || (index + 1).is_multiple_of(KEYS_PER_YIELD) {
                YieldNow::default().await;
            }
        }
        Ok(pairs)
    }
}

struct Scan {
    cf: Cf,
    scan: RawScan,
}

impl ReadPhase for Scan {
    type Output = Vec<RawPair>;

    async fn read(&self, view: &View<'_>) -> Result<Vec<RawPair>> {
        let Scan { cf, scan } = self;
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let mut pairs = Vec::new();
        for (index, (lower, upper)) in scan.ranges.iter().enumerate() {
            if index > 0 {
                YieldNow::default().await;
            }
            let mut cursor = view.reader.cursor(*cf, KeyRange::new(lower, upper))?;
            let full_at = pairs.len() + scan.limit as usize;
            let mut visited = 0_u64;
            while pairs.len() < full_at {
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
                if !has_expired(stored, scan.now_ms) {
                    let value = if scan.key_only { expiry::header(stored) } else { stored };
                    size.add(key, value)?;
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
