//! A snapshot with the writes of a Txn, and the ranges on which these writes depend.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::mvccpb::KeyValue;
use tinykv_client::{
    Budget, Client, Entry, Environment, KeyRange, Scan, Snapshot, Timestamp, Transaction,
};

use crate::Result;
use crate::keys::{self, Span};

/// See the [module](self).
pub(super) struct View<E> {
    pub(super) snapshot: Snapshot<E>,
    /// The new pair of each written record, or `None` if it is deleted.
    pub(super) written: BTreeMap<Bytes, Option<KeyValue>>,
    /// The keys that join or leave a lease, in the order of the writes.
    attachments: Vec<Attachment>,
    dependencies: Vec<KeyRange>,
    /// The last record that was read from the snapshot, because most Txns compare the key that they write. It lacks its
    /// value, which few Txns need again.
    last_read: Option<(Bytes, Option<KeyValue>)>,
    budget: Budget,
}

struct Attachment {
    lease: i64,
    key: Bytes,
    is_attached: bool,
}

impl<E: Environment> View<E> {
    pub(super) fn new(client: &Client<E>, at: Timestamp) -> Self {
        View {
            snapshot: client.snapshot(at),
            written: BTreeMap::new(),
            attachments: Vec::new(),
            dependencies: Vec::new(),
            last_read: None,
            budget: client.budget().clone(),
        }
    }

    /// Returns the pair of a record. It may lack its value, unless the caller `needs_value`.
    pub(super) async fn get(
        &mut self,
        stored: &Bytes,
        needs_value: bool,
    ) -> Result<Option<KeyValue>> {
        if let Some(written) = self.written.get(stored) {
            return written.as_ref().map(|pair| self.copy_of_written(pair)).transpose();
        }
        let last = self.last_read.as_ref().filter(|(key, _)| key == stored).map(|(_, pair)| pair);
        if let Some(known) = last.filter(|pair| pair.is_none() || !needs_value) {
            return Ok(known.clone());
        }
        let entry = self.snapshot.get_versioned(stored.clone()).await?;
        let pair = entry.as_ref().map(keys::decode_entry).transpose()?;
        let without_value = pair.clone().map(|pair| KeyValue { value: Bytes::new(), ..pair });
        self.last_read = Some((stored.clone(), without_value));
        Ok(pair)
    }

    /// Returns a pair that the Txn has put, for a response. It has not come from a store, so the client has not charged it,
    /// and a Txn may ask for it a hundred times.
    pub(super) fn copy_of_written(&self, pair: &KeyValue) -> Result<KeyValue> {
        let key = self.budget.hold(pair.key.clone())?;
        let value = self.budget.hold(pair.value.clone())?;
        Ok(KeyValue { key, value, ..*pair })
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
        if self.written.is_empty() { None } else { cover(&self.dependencies) }
    }

    /// Writes a pair in place of one with the lease `old_lease`.
    pub(super) fn put(&mut self, pair: KeyValue, old_lease: i64) {
        if pair.lease != old_lease {
            self.set_attached(old_lease, &pair.key, false);
            self.set_attached(pair.lease, &pair.key, true);
        }
        self.written.insert(keys::record(&pair.key), Some(pair));
    }

    /// Deletes a record. The view keeps its key as it was read, so that the key stays charged.
    pub(super) fn delete(&mut self, stored: Bytes, pair: &KeyValue) {
        self.set_attached(pair.lease, &pair.key, false);
        self.written.insert(stored, None);
    }

    fn set_attached(&mut self, lease: i64, key: &Bytes, is_attached: bool) {
        if lease != 0 {
            self.attachments.push(Attachment { lease, key: key.clone(), is_attached });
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
        for Attachment { lease, key, is_attached } in &self.attachments {
            let stored = keys::attachment(*lease, key);
            if *is_attached {
                txn.put(stored, Bytes::new())?;
            } else {
                txn.delete(stored)?;
            }
        }
        for range in &self.dependencies {
            txn.depend_on(range.clone())?;
        }
        Ok(())
    }
}

/// Returns the smallest range that covers those of the ranges that can have several keys.
fn cover(ranges: &[KeyRange]) -> Option<KeyRange> {
    let is_single = |it: &KeyRange| it.end.strip_suffix(b"\0") == Some(&it.start);
    // The check of the scope lets an empty range pass wherever it lies, and it would stretch the result to that place.
    let is_empty = |it: &KeyRange| it.start == it.end;
    let ranges = ranges.iter().filter(|it| !is_single(it) && !is_empty(it));
    let start = ranges.clone().map(|range| &range.start).min()?;
    let end = ranges.map(|range| &range.end).max()?;
    Some(KeyRange::new(start.clone(), end.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Access, Scope};

    #[test]
    fn an_intent_lies_in_the_scope_of_its_txn() {
        let scope = Scope::new("a/".into(), Access::Write);
        let own = KeyRange::prefix(keys::record(b"a/"));
        let boundaries: [&[u8]; 9] =
            [b"", b"\0", b"a", b"a/", b"a/\0", b"a/m", b"a0", b"b", b"\xff"];
        let spans = boundaries.iter().flat_map(|key| boundaries.map(|end| (*key, end)));
        let permitted: Vec<KeyRange> = spans
            .filter(|(key, end)| scope.check(Access::Read, key, end).is_ok())
            .map(|(key, end)| Span::new(key, end).range)
            .collect();
        assert!(permitted.iter().any(|range| range.start > own.end), "an empty range passes");
        assert_eq!(cover(&permitted), Some(own));
    }
}
