//! Reads that return the *version* of each value, which is its commit timestamp. The course does not have this.
//!
//! A lock has no commit timestamp, so these reads do not use the list of [committed](super::ReadOptions::committed) ones.

use bytes::Bytes;
use engine::Cf;
use proto::Timestamp;

use super::{Get, KEYS_PER_YIELD, Keys, Query, ReadPhase, View};
use crate::error::{KeyError, Locked, Result};
use crate::limits::Limits;
use crate::mvcc::reader::value_is_missing;
use crate::mvcc::{MvccReader, Row, WriteKind, encode_key, encode_user_key};
use crate::pipeline::{ReadKind, YieldNow};

/// A get with the version. At the maximum timestamp it is linearizable, because it does not ignore the lock of a primary key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetVersioned(pub Get);

impl Query for GetVersioned {
    fn check(&self, limits: &Limits) -> Result<()> {
        self.0.check(limits)
    }

    fn version(&self) -> Timestamp {
        self.0.version
    }

    fn reads(&self) -> (Keys<'_>, Timestamp) {
        self.0.reads()
    }
}

impl ReadPhase for GetVersioned {
    type Output = Option<(Bytes, Timestamp)>;

    const KIND: ReadKind = ReadKind::Short;

    async fn execute(&self, view: &View<'_>) -> Result<Self::Output> {
        let Get { key, version, options } = &self.0;
        view.reader.check(&encode_user_key(key))?;
        let mut reader = MvccReader::new(view.reader);
        if let Some(lock) = reader.lock(key)?
            && lock.blocks_read_at(*version)
            && !options.ignores(lock.ts)
        {
            return Err(KeyError::Locked(Locked { key: key.clone(), lock }).into());
        }
        reader.versioned(key, *version)
    }
}

/// A batch get or a scan with the versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WithCommitTs<Q>(pub Q);

impl<Q: Query<Output = Vec<Row>>> Query for WithCommitTs<Q> {
    fn check(&self, limits: &Limits) -> Result<()> {
        self.0.check(limits)
    }

    fn version(&self) -> Timestamp {
        self.0.version()
    }

    fn reads(&self) -> (Keys<'_>, Timestamp) {
        self.0.reads()
    }
}

impl<Q: Query<Output = Vec<Row>>> ReadPhase for WithCommitTs<Q> {
    type Output = Vec<(Row, Timestamp)>;

    async fn execute(&self, view: &View<'_>) -> Result<Vec<(Row, Timestamp)>> {
        let mut rows = Vec::new();
        for (count, row) in (1..).zip(self.0.execute(view).await?) {
            if count % KEYS_PER_YIELD == 0 {
                YieldNow::default().await;
            }
            let change = MvccReader::new(view.reader).newest_change(row.key(), self.version())?;
            rows.push((row, change.map_or(Timestamp::ZERO, |(_, commit_ts)| commit_ts)));
        }
        Ok(rows)
    }
}

impl MvccReader<'_> {
    /// Returns the value at a timestamp with its version, regardless of locks.
    pub(super) fn versioned(
        &mut self,
        key: &[u8],
        at: Timestamp,
    ) -> Result<Option<(Bytes, Timestamp)>> {
        let put = self.newest_change(key, at)?.filter(|(write, _)| write.kind == WriteKind::Put);
        let Some((put, commit_ts)) = put else { return Ok(None) };
        let value = match self.short_value()? {
            None => self.snapshot().get(Cf::Default, &encode_key(key, put.start_ts))?,
            short_value => short_value,
        };
        Ok(Some((value.ok_or_else(|| value_is_missing(put.start_ts))?, commit_ts)))
    }
}
