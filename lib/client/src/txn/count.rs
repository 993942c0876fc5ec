//! Counts the keys of a range, without transferring them.

use proto::region::is_before_end;
use proto::tinykvext::CountRequest;
use rpc::Environment;
use rpc::error::Result;
use rpc::failure::check_key_error;
use rpc::keys::{encode, first_key};
use rpc::request::Operation;

use super::buffer::Write;
use super::{Snapshot, Transaction};
use crate::KeyRange;
use crate::entry::Versions;

impl<E: Environment> Snapshot<E> {
    /// Returns the number of keys in a range. The stores read each of them, and each page has its own timeout.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn count(&self, range: impl Into<KeyRange>) -> Result<u64> {
        let KeyRange { start: start_key, end: end_key } = range.into();
        let version = self.version.get();
        let mut request = CountRequest { context: None, start_key, end_key, version };
        let mut total = 0;
        while is_before_end(&request.start_key, &request.end_key) {
            let page = async |operation: &mut Operation| {
                let start = encode(&request.start_key);
                let (response, region) = self.requests.send(operation, &start, &request).await?;
                check_key_error(response.error)?;
                let mut count = response.count;
                // The store cannot tell whether a locked key exists. A get resolves the lock.
                for key in response.locked_keys {
                    let entry = self.try_get(operation, key, Versions::Without).await?;
                    count += u64::from(entry.is_some());
                }
                let next = Some(response.next_key).filter(|next| !next.is_empty());
                Ok((count, next.unwrap_or_else(|| first_key(&region.end_key))))
            };
            let (count, next) = self.requests.run("count", page).await?;
            total += count;
            if next.is_empty() {
                break;
            }
            request.start_key = next;
        }
        Ok(total)
    }
}

impl<E: Environment> Transaction<E> {
    /// Returns the number of keys in a range, with the transaction's own writes.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn count(&self, range: impl Into<KeyRange>) -> Result<u64> {
        let range = range.into();
        let mut count = self.noting_failure(self.snapshot.count(range.clone()).await)?;
        let own: Vec<_> = self.buffer.range(&range.start, &range.end).collect();
        let keys = own.iter().map(|(key, _)| (*key).clone());
        let existing = self.noting_failure(self.snapshot.entries(keys, Versions::Only).await)?;
        count += own.iter().filter(|(_, write)| matches!(write, Write::Put(_))).count() as u64;
        count = count.saturating_sub(existing.len() as u64);
        self.depend_on(range)?;
        Ok(count)
    }
}
