//! Ends a lease in two steps: close it for attachments and renewals, and then delete its keys at one revision.

use bytes::Bytes;
use proto::etcdserverpb::{LeaseRevokeRequest, LeaseRevokeResponse};
use tinykv_client::{Atomic, Environment, Options, Timestamp, Transaction};

use crate::{Error, Layer, Result, keys};

/// The value of the renewal of a closed lease.
pub(crate) const CLOSED: &str = "0";

/// Maximum number of records in one read. No limit counts their memory, so the reads begin with one record, and grow only
/// while they stay below `STEP_BYTES`.
const STEP_MAX: usize = 32;
const STEP_BYTES: usize = 256 << 10;

impl<E: Environment> Layer<E> {
    /// Deletes a lease with its keys.
    pub async fn lease_revoke(
        &self,
        LeaseRevokeRequest { id }: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse> {
        self.check_attachments(id, self.client.timestamp().await?).await?;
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
        let finish = async move |txn: &mut Transaction<E>| -> Result<()> {
            if txn.get(keys::renewal(lease)).await?.is_none_or(|ttl| ttl != CLOSED) {
                return Ok(());
            }
            let attachments = txn.scan(keys::attachments(lease)).await?;
            let mut rest = attachments.as_slice();
            let mut step = 1;
            while let Some(next @ [_, ..]) = rest.split_off(..step.min(rest.len())) {
                let bytes = delete_keys(txn, lease, next).await?;
                step = if bytes < STEP_BYTES { STEP_MAX.min(4 * step) } else { 1 };
            }
            Ok(txn.delete(keys::renewal(lease))?)
        };
        let finished = Box::pin(self.client.transact_committed(Options::default(), finish)).await;
        Ok(finished?.1.at())
    }
}

/// Returns the size of the records.
async fn delete_keys<E: Environment>(
    txn: &mut Transaction<E>,
    lease: i64,
    attachments: &[(Bytes, Bytes)],
) -> Result<usize> {
    let mut records = Vec::new();
    for (attachment, _) in attachments {
        records.push(keys::record(&keys::key_of_attachment(attachment)));
        txn.delete(attachment.clone())?;
    }
    let mut bytes = 0;
    for (stored, record) in txn.batch_get(records).await? {
        bytes += record.len();
        // A restore may have replaced the key, and has left its attachment.
        if keys::decode(&stored, record, Timestamp::ZERO).is_ok_and(|pair| pair.lease == lease) {
            txn.delete(stored)?;
        }
    }
    Ok(bytes)
}
