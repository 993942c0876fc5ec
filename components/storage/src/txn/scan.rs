//! Reads a range of keys at a timestamp.

use std::num::NonZeroU32;

use bytes::Bytes;
use proto::Timestamp;
use proto::region::is_before_end;

use super::{Keys, Query, ReadOptions, ReadPhase, View};
use crate::error::Result;
use crate::limits::{Limits, Page, ResponseSize};
use crate::mvcc::{Direction, Row, Scanner, Step, encode_user_key};
use crate::pipeline::YieldNow;

/// Reads the keys from `start` on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// The first user key. In reverse direction, the first user key that is not read. Empty means
    /// the start of the region, or its end in reverse direction.
    pub start: Bytes,
    /// The first user key that is not read. In reverse direction, the last one that is read. Empty means no end.
    pub end: Bytes,
    /// The maximum number of rows. The response has fewer rows only at the end of the region, or at `page_bytes`.
    pub limit: u32,
    /// The scan ends after the row with which its keys and values reach this size. Locks do not count.
    pub page_bytes: Option<NonZeroU32>,
    /// The timestamp to read at.
    pub version: Timestamp,
    /// The direction.
    pub direction: Direction,
    /// Whether the values in the response are empty.
    pub keys_only: bool,
    /// The locks that do not stop the read.
    pub options: ReadOptions,
}

impl Query for Scan {
    fn check(&self, limits: &Limits) -> Result<()> {
        self.options.check(limits)?;
        limits.check_start(&self.start)?;
        limits.check_start(&self.end)
    }

    fn version(&self) -> Timestamp {
        self.version
    }

    fn reads(&self) -> (Keys<'_>, Timestamp) {
        let (lower, upper) = self.bounds();
        (Keys::Range(lower, upper), self.version)
    }
}

impl ReadPhase for Scan {
    /// The keys with a value or a lock, in order. Both count towards the limit.
    type Output = Vec<Row>;

    async fn execute(&self, view: &View<'_>) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        let (lower, upper) = self.bounds();
        if self.limit == 0 || !is_before_end(lower, upper) {
            return Ok(rows);
        }
        if self.direction == Direction::Forward {
            view.reader.check(&encode_user_key(lower))?;
        }
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let scanner = Scanner::new(view.reader, lower, upper, self.version, self.direction)?;
        let mut scanner = scanner.expect_rows(self.limit as usize).keys_only(self.keys_only);
        let mut page = Page::new(self.page_bytes);
        loop {
            let row = match scanner.step()? {
                Step::Row(Row::Locked(locked)) => self.options.row(view, locked, self.version)?,
                Step::Row(row) => Some(row),
                Step::Pause => None,
                Step::End => break,
            };
            let Some(mut row) = row else {
                // A step without a row does not count towards the limit, and there may be many such
                // steps in a row, so other requests get their turn here.
                YieldNow::default().await;
                continue;
            };
            if let Row::Value { key, value } = &mut row {
                if self.keys_only {
                    *value = Bytes::new(); // a row read through a lock has its value
                }
                page.add(key, value);
            }
            size.add_row(&row)?;
            rows.push(row);
            if rows.len() as u64 == u64::from(self.limit) || page.is_full() {
                break;
            }
            if size.should_yield() {
                YieldNow::default().await;
            }
        }
        Ok(rows)
    }
}

impl Scan {
    /// Returns the lower and the upper bound.
    fn bounds(&self) -> (&[u8], &[u8]) {
        match self.direction {
            Direction::Forward => (&self.start, &self.end),
            Direction::Reverse => (&self.end, &self.start),
        }
    }
}
