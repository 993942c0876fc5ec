//! A snapshot with the writes of a Txn, and the ranges on which these writes depend.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::mvccpb::KeyValue;
use tinykv_client::{Entry, Environment, KeyRange, Scan, Snapshot, Transaction};

use crate::Result;
use crate::keys::{self, Span};

/// See the [module](self).
pub(super) struct View<E> {
    pub(super) snapshot: Snapshot<E>,
    /// The new pair of each written record, or `None` if it is deleted.
    pub(super) written: BTreeMap<Bytes, Option<KeyValue>>,
    /// The attachments to write, or with `false` to delete.
    attachments: BTreeMap<Bytes, bool>,
    dependencies: Vec<KeyRange>,
    /// The last record that was read from the snapshot, because most Txns compare the key that they write. It lacks its
    /// value, whose memory nobody would count.
    last_read: Option<(Bytes, Option<KeyValue>)>,
}

impl<E: Environment> View<E> {
    pub(super) fn new(snapshot: Snapshot<E>) -> Self {
        View {
            snapshot,
            written: BTreeMap::new(),
            attachments: BTreeMap::new(),
            dependencies: Vec::new(),
            last_read: None,
        }
    }

    /// Returns the pair of a record. It may lack its value, unless the caller `needs_value`.
    pub(super) async fn get(
        &mut self,
        stored: &Bytes,
        needs_value: bool,
    ) -> Result<Option<KeyValue>> {
        let last = self.last_read.as_ref().filter(|(key, _)| key == stored).map(|(_, pair)| pair);
        let last = last.filter(|pair| pair.is_none() || !needs_value);
        if let Some(known) = self.written.get(stored).or(last) {
            return Ok(known.clone());
        }
        let entry = self.snapshot.get_versioned(stored.clone()).await?;
        let pair = entry.as_ref().map(keys::decode_entry).transpose()?;
        let without_value = pair.clone().map(|pair| KeyValue { value: Bytes::new(), ..pair });
        self.last_read = Some((stored.clone(), without_value));
        Ok(pair)
    }

    /// Returns a scan of the snapshot, without the writes.
    pub(super) fn scan(&self, span: &Span) -> Scan<'static, Entry> {
        self.snapshot.scan(span.range.clone()).versioned()
    }

    pub(super) fn depend_on(&mut self, range: KeyRange) {
        self.dependencies.push(range);
    }

    /// Returns the smallest range that covers the dependencies on several keys, if there are writes.
    pub(super) fn contested_range(&self) -> Option<KeyRange> {
        let is_single = |it: &&KeyRange| it.end.strip_suffix(b"\0") == Some(&it.start);
        let ranges = self.dependencies.iter().filter(|range| !is_single(range));
        let start = ranges.clone().map(|range| &range.start).min()?;
        let end = ranges.map(|range| &range.end).max()?;
        (!self.written.is_empty()).then(|| KeyRange::new(start.clone(), end.clone()))
    }

    /// Writes a pair in place of one with the lease `old_lease`.
    pub(super) fn put(&mut self, pair: KeyValue, old_lease: i64) {
        if pair.lease != old_lease {
            self.set_attached(old_lease, &pair.key, false);
            self.set_attached(pair.lease, &pair.key, true);
        }
        self.written.insert(keys::record(&pair.key), Some(pair));
    }

    pub(super) fn delete(&mut self, pair: &KeyValue) {
        self.set_attached(pair.lease, &pair.key, false);
        self.written.insert(keys::record(&pair.key), None);
    }

    fn set_attached(&mut self, lease: i64, key: &[u8], is_attached: bool) {
        if lease != 0 {
            self.attachments.insert(keys::attachment(lease, key), is_attached);
        }
    }

    /// Passes the writes and their dependencies to a transaction with the same snapshot.
    pub(super) fn prepare(&self, txn: &mut Transaction<E>) -> tinykv_client::Result<()> {
        for (stored, pair) in &self.written {
            match pair {
                Some(pair) => txn.put(stored.clone(), keys::encode(pair))?,
                None => txn.delete(stored.clone())?,
            }
        }
        for (stored, is_attached) in &self.attachments {
            if *is_attached {
                txn.put(stored.clone(), Bytes::new())?;
            } else {
                txn.delete(stored.clone())?;
            }
        }
        for range in &self.dependencies {
            txn.depend_on(range.clone());
        }
        Ok(())
    }
}
