//! Deletes a range of keys, region by region. Each region has its own timeout.

use proto::region::ends_within;
use proto::tikvpb::RawDeleteRangeRequest;
use rpc::keys::check_order;
use rpc::request::{Operation, check_write};
use rpc::{Cluster as _, Error, Result};

use crate::reserved::spare_reserved;
use crate::{Client, KeyRange, Raw};

impl Client {
    /// Deletes the transactional keys of a range. Writes that commit after the delete has started may remain.
    ///
    /// **This is not a transaction, and it also removes old versions**: older snapshots lose the keys, too. After any
    /// error, part of the range may be deleted. A running backup fails, and the next one is a full backup.
    ///
    /// The [keys of the etcd layer](crate::RESERVED_PREFIX) remain, unless the range is exactly theirs.
    ///
    /// # Errors
    ///
    /// Fails for the [general causes](crate#errors), or with
    /// [`Cause::Undetermined`](crate::error::Cause::Undetermined). Call it again to delete the rest.
    pub async fn delete_range(&self, range: impl Into<KeyRange>) -> Result<()> {
        let range = range.into();
        let parts = spare_reserved(range.clone());
        let parts = parts.map_err(|cause| Error::without_attempts("delete a range", cause))?;
        let admin = self.admin();
        let unlocked = admin.unlock_range(range.start, range.end, false).await?;
        for KeyRange { start, end } in parts {
            admin.delete_unlocked_range(start, end, unlocked.version).await?;
        }
        Ok(())
    }
}

impl Raw {
    /// Deletes the keys of a range.
    ///
    /// After any error, part of the range may be deleted.
    ///
    /// # Errors
    ///
    /// Fails for the [general causes](crate#errors), or with
    /// [`Cause::Undetermined`](crate::error::Cause::Undetermined). Call it again to delete the rest.
    pub async fn delete_range(&self, range: impl Into<KeyRange>) -> Result<()> {
        let KeyRange { start: start_key, end: end_key } = range.into();
        let mut request =
            RawDeleteRangeRequest { start_key, end_key, ..RawDeleteRangeRequest::default() };
        loop {
            let delete = async |operation: &mut Operation| {
                check_order(&request.start_key, &request.end_key)?;
                let (response, region) =
                    self.requests.send(operation, &request.start_key, &request).await?;
                check_write(operation, response.error, response.is_not_done)
                    .map(|()| region.end_key.clone())
            };
            let next = self.requests.run("delete a range", delete).await?;
            if ends_within(&request.end_key, &next) {
                return Ok(());
            }
            request.start_key = next;
        }
    }
}
