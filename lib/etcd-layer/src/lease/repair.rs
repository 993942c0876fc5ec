//! Makes leases, attachments and records agree after a `tinykv-ctl recover`.
//!
//! Each region may have lost other commits. A key whose lease or attachment is lost would stay for ever, and may be a lock.

use tinykv_client::{Atomic, Entry, Environment, KeyRange, Options, Timestamp, Transaction};

use super::revoke::CLOSED;
use crate::{Layer, Result, keys};

/// The number of keys in one read.
const PAGE: usize = 64;

impl<E: Environment> Layer<E> {
    /// Repairs the leases, unless that was done for this generation of the layer's regions. It reads all keys, and
    /// deletes only those that a lost commit has left without a lease. So clients and other layers may go on.
    pub async fn repair(&self, generation: u64) -> Result<()> {
        let generation = generation.cast_signed();
        let stored = self.client.get(keys::generation()).await?;
        let repaired = stored.map_or(Ok(0), |it| keys::number(&it.key, &it.value))?;
        if repaired >= generation {
            return Ok(());
        }
        let mut rest = Some(keys::leases());
        while let Some(range) = rest.take() {
            for entry in self.page(range, &mut rest).await? {
                if let Some(lease) = keys::lease_of(&entry.key) {
                    self.repair_lease(lease).await?;
                }
            }
        }
        let mut rest = Some(keys::records());
        while let Some(range) = rest.take() {
            for entry in self.page(range, &mut rest).await? {
                if let Ok(pair) = keys::decode_entry(entry)
                    && pair.lease != 0
                {
                    self.repair_key(&pair.key).await?;
                }
            }
        }
        self.client.atomic(Atomic::new().put(keys::generation(), generation.to_string())).await?;
        Ok(())
    }

    /// Returns the first entries of a range, and sets the rest. GC would overtake one snapshot for all of them.
    async fn page(&self, range: KeyRange, rest: &mut Option<KeyRange>) -> Result<Vec<Entry>> {
        let snapshot = self.client.snapshot(self.client.timestamp().await?);
        let page = snapshot.scan(range.clone()).versioned().limit(PAGE).page().await?;
        *rest = page.next.map(|next| KeyRange::new(next, range.end));
        Ok(page.pairs)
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
            let Some(record) = txn.get(stored.clone()).await? else { return Ok(()) };
            let lease = keys::decode(stored, record, Timestamp::ZERO)?.lease;
            let attachment = keys::attachment(lease, key);
            let is_attached = txn.get(attachment.clone()).await?.is_some();
            let exists = txn.get(keys::renewal(lease)).await?.is_some();
            if lease == 0 || (is_attached && exists) {
                return Ok(());
            }
            if txn.get(keys::open(lease)).await?.is_some() {
                return Ok(txn.put(attachment, "")?);
            }
            txn.delete(attachment)?;
            Ok(txn.delete(stored.clone())?)
        };
        let options = Options { serializable: true, ..Options::default() };
        Box::pin(self.client.transact_with(options, repair)).await
    }
}
