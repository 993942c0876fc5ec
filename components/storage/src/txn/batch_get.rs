//! Reads several keys at a timestamp. The course does not have this command.

use std::num::NonZeroU32;

use bytes::Bytes;
use proto::Timestamp;

use super::{Get, KEYS_PER_YIELD, Keys, Query, ReadOptions, ReadPhase, View};
use crate::error::{KeyError, Result};
use crate::limits::{Limits, Page, ResponseSize};
use crate::mvcc::{MvccReader, Row, WriteKind, encode_user_key};
use crate::pipeline::YieldNow;

/// Reads several keys of a region in one snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchGet {
    /// The user keys.
    pub keys: Vec<Bytes>,
    /// The timestamp to read at.
    pub version: Timestamp,
    /// The read ends after the row with which its keys and values reach this size. Locks do not count.
    pub page_bytes: Option<NonZeroU32>,
    /// Whether the values in the response are empty.
    pub keys_only: bool,
    /// The locks that do not stop the read.
    pub options: ReadOptions,
}

impl Query for BatchGet {
    fn check(&self, limits: &Limits) -> Result<()> {
        self.options.check(limits)?;
        limits.check_count(self.keys.len())?;
        self.keys.iter().try_for_each(|key| limits.check_key(key))
    }

    fn version(&self) -> Timestamp {
        self.version
    }

    fn reads(&self) -> (Keys<'_>, Timestamp) {
        (Keys::Many(&self.keys), self.version)
    }
}

impl ReadPhase for BatchGet {
    /// The keys with a value or a lock, in the order of the request.
    type Output = Vec<Row>;

    async fn execute(&self, view: &View<'_>) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let mut page = Page::new(self.page_bytes);
        let mut get = Get { options: self.options.clone(), ..Get::new(Bytes::new(), self.version) };
        for (count, key) in (1..).zip(&self.keys) {
            if count % KEYS_PER_YIELD == 0 || size.should_yield() {
                YieldNow::default().await;
            }
            get.key = key.clone();
            let found = if self.keys_only {
                get_without_value(&get, view).await
            } else {
                get.execute(view).await
            };
            let row = match found {
                Ok(None) => continue,
                Ok(Some(value)) => {
                    page.add(key, &value);
                    Row::Value { key: key.clone(), value }
                }
                // A lock fails only its own key, so that the client can resolve all locks of the batch at once.
                Err(error) => match error.as_key_error() {
                    Some(KeyError::Locked(locked)) => Row::Locked(locked.clone()),
                    Some(_) | None => return Err(error),
                },
            };
            size.add_row(&row)?;
            rows.push(row);
            if page.is_full() {
                break;
            }
        }
        Ok(rows)
    }
}

/// Executes a get, and returns an empty value if the key has one.
async fn get_without_value(get: &Get, view: &View<'_>) -> Result<Option<Bytes>> {
    view.reader.check(&encode_user_key(&get.key))?;
    let mut reader = MvccReader::new(view.reader);
    let exists = if reader.lock(&get.key)?.is_some() {
        // The lock may block the read, or belong to a committed transaction. Only a full get can tell.
        get.execute(view).await?.is_some()
    } else {
        // The commit record is enough, so a large value stays on the disk.
        let change = reader.newest_change(&get.key, get.version)?;
        change.is_some_and(|(write, _)| write.kind == WriteKind::Put)
    };
    Ok(exists.then(Bytes::new))
}
