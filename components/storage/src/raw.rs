//! Raw calls: keys and values without versions and transactions.
//!
//! In a cluster, raw keys have a column family of their own, which clients call `default`. So a raw call can neither
//! see nor change the records of transactions. On a single engine, raw calls use the three column families of
//! transactions, because the tests of the first project require it.

use bytes::Bytes;
use engine::{Cf, KeyRange, WriteBatch};
use proto::kvrpcpb::Context;

use crate::budget::RequestContext;
use crate::error::{Error, Result};
use crate::kv::Kv;
use crate::limits::ResponseSize;
use crate::mvcc::scanner::TURN_RECORDS;
use crate::storage::Changes;
use crate::yield_now::YieldNow;

/// A raw key and its value.
pub type RawPair = (Bytes, Bytes);

impl Kv {
    /// Returns the value of a key. The value may be empty.
    pub async fn raw_get(&self, context: &Context, cf: &str, key: Bytes) -> Result<Option<Bytes>> {
        let cf = self.raw_cf(cf)?;
        self.limits().check_key(&key)?;
        let reader = self.storage().snapshot(context).await?;
        reader.check(&key)?;
        reader.get(cf, &key)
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
        batch.put(cf, key, value);
        self.storage().write(context, Changes::blind(batch)).await
    }

    /// Deletes a key, which need not exist.
    pub async fn raw_delete(&self, context: &Context, cf: &str, key: Bytes) -> Result<()> {
        let cf = self.raw_cf(cf)?;
        self.limits().check_key(&key)?;
        let mut batch = WriteBatch::new();
        batch.delete(cf, key);
        self.storage().write(context, Changes::blind(batch)).await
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
        self.limits().check_border(&start)?;
        self.limits().check_border(&end)?;
        let mut batch = WriteBatch::new();
        batch.delete_range(cf, start, end);
        self.storage().write(context, Changes::blind(batch)).await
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
        self.limits().check_border(&start)?;
        let RequestContext { region, budget } = context.into();
        let reader = self.storage().snapshot(region).await?;
        reader.check(&start)?;
        let mut pairs = Vec::new();
        if limit == 0 {
            return Ok(pairs);
        }
        let mut size = ResponseSize::new(self.limits(), budget);
        let mut cursor = reader.cursor(cf, KeyRange::from(&start))?;
        let mut is_valid = cursor.seek_to_first()?;
        while is_valid && (pairs.len() as u64) < u64::from(limit) {
            let (key, value) = cursor.entry();
            size.add(key, value)?;
            pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            if size.is_turn_over() || (pairs.len() as u64).is_multiple_of(TURN_RECORDS) {
                YieldNow::default().await;
            }
            is_valid = cursor.next()?;
        }
        Ok(pairs)
    }

    /// Returns the column family with this name. An empty name means `default`.
    fn raw_cf(&self, name: &str) -> Result<Cf> {
        let named = if name.is_empty() { Some(Cf::Default) } else { Cf::from_name(name) };
        let Some(cf) = named else {
            return Err(Error::invalid(format!("there is no column family {name:?}")));
        };
        self.storage().raw_cf(cf).ok_or_else(|| {
            Error::invalid(format!("raw calls have no access to the column family {name:?} here"))
        })
    }
}
