//! Reads several keys at a timestamp. The course does not have this command.

use bytes::Bytes;
use proto::Timestamp;

use super::{Get, KEYS_PER_YIELD, Keys, Query, ReadOptions, ReadPhase, View};
use crate::error::{KeyError, Result};
use crate::limits::{Limits, ResponseSize};
use crate::mvcc::Row;
use crate::pipeline::YieldNow;

/// Reads several keys of a region in one snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchGet {
    /// The user keys.
    pub keys: Vec<Bytes>,
    /// The timestamp to read at.
    pub version: Timestamp,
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
        let mut get = Get { options: self.options.clone(), ..Get::new(Bytes::new(), self.version) };
        for (count, key) in (1..).zip(&self.keys) {
            if count % KEYS_PER_YIELD == 0 || size.should_yield() {
                YieldNow::default().await;
            }
            get.key = key.clone();
            let row = match get.execute(view).await {
                Ok(None) => continue,
                Ok(Some(value)) => Row::Value { key: key.clone(), value },
                Err(error) => match error.as_key_error() {
                    Some(KeyError::Locked(locked)) => Row::Locked(locked.clone()),
                    Some(_) | None => return Err(error),
                },
            };
            size.add_row(&row)?;
            rows.push(row);
        }
        Ok(rows)
    }
}
