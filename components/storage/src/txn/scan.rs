//! Reads a range of keys at a timestamp.

use bytes::Bytes;
use proto::region::is_before_end;

use super::{Keys, KnownLocks, Query, View};
use crate::error::Result;
use crate::limits::{Limits, ResponseSize};
use crate::mvcc::{Direction, Row, Scanner, Step, encode_user_key};
use crate::yield_now::YieldNow;

/// Reads the keys from `start` on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The first user key. In reverse direction, the first user key that is not read. Empty means
    /// the start of the region, or its end in reverse direction.
    pub start: Bytes,
    /// The maximum number of rows. The response has fewer rows only at the end of the region.
    pub limit: u32,
    /// The timestamp to read at.
    pub version: u64,
    /// The direction.
    pub direction: Direction,
}

impl Query for Scan {
    /// The keys with a value or a lock, in order. Both count towards the limit.
    type Output = Vec<Row>;

    fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_start(&self.start)
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn reads(&self) -> (Keys<'_>, u64) {
        let (lower, upper) = self.bounds(b"");
        (Keys::Range(lower, upper), self.version)
    }

    async fn execute(&self, view: &View<'_>) -> Result<Vec<Row>> {
        self.rows(view, b"", false, &KnownLocks::default()).await
    }
}

impl Scan {
    /// Returns the lower and the upper bound of a scan that stops at `end`.
    pub(super) fn bounds<'a>(&'a self, end: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        match self.direction {
            Direction::Forward => (self.start.as_ref(), end),
            Direction::Reverse => (end, self.start.as_ref()),
        }
    }

    /// Collects the rows. Only [`TikvScan`](super::TikvScan) uses the options.
    pub(super) async fn rows(
        &self,
        view: &View<'_>,
        end: &[u8],
        keys_only: bool,
        known: &KnownLocks,
    ) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        let (lower, upper) = self.bounds(end);
        if self.limit == 0 || !is_before_end(lower, upper) {
            return Ok(rows);
        }
        if self.direction == Direction::Forward {
            view.reader.check(&encode_user_key(lower))?;
        }
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let scanner = Scanner::new(view.reader, lower, upper, self.version, self.direction)?;
        let mut scanner = scanner.expect_rows(self.limit as usize).keys_only(keys_only);
        loop {
            let row = match scanner.step()? {
                Step::Row(Row::Locked(locked)) => known.row(view, locked, self.version)?,
                Step::Row(row) => Some(row),
                Step::Pause => None,
                Step::End => break,
            };
            let Some(mut row) = row else {
                YieldNow::default().await;
                continue;
            };
            if keys_only && let Row::Value { value, .. } = &mut row {
                *value = Bytes::new(); // a row read through a lock has its value
            }
            size.add_row(&row)?;
            rows.push(row);
            if rows.len() as u64 == u64::from(self.limit) {
                break;
            }
            if size.should_yield() {
                YieldNow::default().await;
            }
        }
        Ok(rows)
    }
}
