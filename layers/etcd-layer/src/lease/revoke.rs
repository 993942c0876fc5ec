//! Ends a lease in two steps: close it for attachments and renewals, and then delete its keys at one revision.

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::{LeaseRevokeRequest, LeaseRevokeResponse};
use tinykv_client::{Atomic, Environment, Options, Timestamp, Transaction};

use crate::{Error, Layer, Result, keys};

/// The value of the renewal of a closed lease.
pub(crate) const CLOSED: &str = "0";

/// The number of records in one read. Each may have a value of the maximum size.
const RECORDS_STEP: usize = 32;

/// The longest wait for another attempt to finish a revoke. That one may belong to a stream that its client does not read.
const FINISHER_WAIT_MAX: Duration = Duration::from_secs(2);

impl<E: Environment> Layer<E> {
    /// Deletes a lease with its keys.
    pub async fn lease_revoke(
        &self,
        LeaseRevokeRequest { id }: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse> {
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
        Ok(LeaseRevokeResponse { header: Some(self.header(at)) })
    }

    /// Closes a lease if it is open, and the conditions hold. Returns whether it did.
    pub(super) async fn close(&self, lease: i64, conditions: Atomic) -> Result<bool> {
        let open = keys::open(lease);
        let close =
            conditions.if_exists(open.clone()).delete(open).put(keys::renewal(lease), CLOSED);
        Ok(self.client.atomic(close).await?.failed.is_none())
    }

    /// Deletes a closed lease with its keys. Returns the commit timestamp, or `None` if the lease is open or gone.
    ///
    /// No key can join the lease any more, and one that leaves it is a write conflict. So this needs no validation.
    pub(crate) async fn finish_revoke(&self, lease: i64) -> Result<Option<Timestamp>> {
        tokio::select! {
            biased;
            () = self.finishers.wait(lease) => {}
            () = self.client.sleep(FINISHER_WAIT_MAX) => {}
        }
        self.finish_revoke_with(lease, drop).await
    }

    /// The same without a wait for another attempt. Passes the keys of each read of attachments or records to `on_read` first.
    pub(super) async fn finish_revoke_with(
        &self,
        lease: i64,
        on_read: impl Fn(Vec<Bytes>) + Clone,
    ) -> Result<Option<Timestamp>> {
        let _finisher = self.finishers.register(lease);
        let finish = async move |txn: &mut Transaction<E>| -> Result<()> {
            if txn.get(keys::renewal(lease)).await?.is_none_or(|ttl| ttl != CLOSED) {
                return Ok(());
            }
            on_read(vec![keys::attachments(lease).start]);
            let attachments = txn.scan(keys::attachments(lease)).await?;
            for step in attachments.chunks(RECORDS_STEP) {
                let records = delete_attachments(txn, step)?;
                on_read(records.clone());
                delete_records(txn, lease, records).await?;
            }
            Ok(txn.delete(keys::renewal(lease))?)
        };
        let finished = Box::pin(self.client.transact_committed(Options::default(), finish)).await;
        Ok(finished?.1.at())
    }
}

/// Returns the keys of their records.
fn delete_attachments<E: Environment>(
    txn: &mut Transaction<E>,
    attachments: &[(Bytes, Bytes)],
) -> Result<Vec<Bytes>> {
    let mut records = Vec::new();
    for (attachment, _) in attachments {
        records.push(keys::record(&keys::key_of_attachment(attachment)));
        txn.delete(attachment.clone())?;
    }
    Ok(records)
}

async fn delete_records<E: Environment>(
    txn: &mut Transaction<E>,
    lease: i64,
    records: Vec<Bytes>,
) -> Result<()> {
    for (stored, record) in txn.batch_get(records).await? {
        // A restore may have replaced the key, and has left its attachment.
        if keys::decode(&stored, record, Timestamp::ZERO).is_ok_and(|pair| pair.lease == lease) {
            txn.delete(stored)?;
        }
    }
    Ok(())
}
