//! Ends a lease in two steps: close it for attachments and renewals, and then delete its keys at one revision.

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, TryStreamExt as _};
use proto::etcdserverpb::{LeaseRevokeRequest, LeaseRevokeResponse};
use tinykv_client::{Atomic, Environment, Options, Snapshot, Timestamp, Transaction};
use tokio::sync::OnceCell;

use crate::{Error, Layer, Result, keys};

/// The value of the renewal of a closed lease.
pub(crate) const CLOSED: &str = "0";

/// The number of records that a revoke reads at a time.
const READS_MAX: usize = 32;

/// A lease with more keys is large. Its revoke may take tens of MiB, so a layer runs only one such revoke at a time.
const SMALL_LEASE_MAX: u64 = 16;

impl<E: Environment> Layer<E> {
    /// Deletes a lease with its keys.
    pub async fn lease_revoke(
        &self,
        LeaseRevokeRequest { id }: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse> {
        if !self.scope.prefix().is_empty() {
            self.check_attachments(id, self.client.timestamp().await?).await?;
        }
        if !self.close(id, Atomic::new()).await? {
            self.finish_revoke(id).await?;
            return Err(Error::LeaseNotFound);
        }
        let finished = async {
            match self.finish_revoke(id).await? {
                Some(at) => Ok(at),
                // Another request has finished it.
                None => Ok(self.client.timestamp().await?),
            }
        };
        let at = finished.await.map_err(Error::with_unknown_outcome)?;
        Ok(LeaseRevokeResponse { header: Some(self.header(at)?) })
    }

    /// Closes a lease if it is open, and the conditions hold. Returns whether it did.
    pub(super) async fn close(&self, lease: i64, conditions: Atomic) -> Result<bool> {
        let close = conditions.delete(keys::open(lease)).put(keys::renewal(lease), CLOSED);
        Ok(self.if_open(lease, close).await?.failed.is_none())
    }

    /// Deletes a closed lease with its keys. Returns the commit timestamp, or `None` if the lease is open or gone.
    ///
    /// No key can join the lease any more, and one that leaves it is a write conflict. So this needs no validation.
    pub(crate) async fn finish_revoke(&self, lease: i64) -> Result<Option<Timestamp>> {
        let large_revoke = &OnceCell::new();
        let finish = async move |txn: &mut Transaction<E>| -> Result<()> {
            if txn.get(keys::renewal(lease)).await?.is_none_or(|ttl| ttl != CLOSED) {
                return Ok(());
            }
            if txn.count(keys::attachments(lease)).await? > SMALL_LEASE_MAX {
                large_revoke.get_or_init(|| self.large_revoke.lock()).await;
                // Another request may have finished the revoke meanwhile.
                let renewal = self.client.get(keys::renewal(lease)).await?;
                if renewal.is_none_or(|it| it.value != CLOSED) {
                    return Ok(());
                }
            }
            self.delete_keys(txn, lease).await?;
            Ok(txn.delete(keys::renewal(lease))?)
        };
        let finished = Box::pin(self.client.transact_committed(Options::default(), finish)).await;
        Ok(finished?.1.at())
    }

    async fn delete_keys(&self, txn: &mut Transaction<E>, lease: i64) -> Result<()> {
        let mut attachments = txn.scan(keys::attachments(lease)).await?.into_iter();
        let snapshot = self.client.snapshot(txn.version());
        let mut reads = FuturesUnordered::new();
        loop {
            for (attachment, _) in attachments.by_ref().take(READS_MAX - reads.len()) {
                reads.push(leased_record(&snapshot, keys::key_of_attachment(&attachment), lease));
                txn.delete(attachment)?;
            }
            let Some(record) = reads.try_next().await? else { return Ok(()) };
            record.map_or(Ok(()), |stored| txn.delete(stored))?;
        }
    }
}

/// Returns the key of a record if it has this lease. A restore may have replaced the record, and has left its attachment.
async fn leased_record<E: Environment>(
    snapshot: &Snapshot<E>,
    key: Bytes,
    lease: i64,
) -> Result<Option<Bytes>> {
    let stored = keys::record(&key);
    let record = snapshot.get(stored.clone()).await?;
    let pair = record.and_then(|record| keys::decode(&stored, record, Timestamp::ZERO).ok());
    Ok(pair.is_some_and(|pair| pair.lease == lease).then_some(stored))
}
