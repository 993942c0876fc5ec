//! Reads a range of keys at a timestamp.

use bytes::Bytes;

use super::{Keys, Query, View};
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
    /// The keys with a value or a lock, in order. Both count for the limit.
    type Answer = Vec<Row>;

    fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_start(&self.start)
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn reads(&self) -> (Keys<'_>, u64) {
        match self.direction {
            Direction::Forward => (Keys::Range(&self.start, b""), self.version),
            Direction::Reverse => (Keys::Range(b"", &self.start), self.version),
        }
    }

    async fn execute(&self, view: &View<'_>) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        if self.limit == 0 {
            return Ok(rows);
        }
        let (start, end) = match self.direction {
            Direction::Forward => {
                view.reader.check(&encode_user_key(&self.start))?;
                (self.start.as_ref(), &b""[..])
            }
            Direction::Reverse => (&b""[..], self.start.as_ref()),
        };
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let scanner = Scanner::new(view.reader, start, end, self.version, self.direction)?;
        let mut scanner = scanner.expect_rows(self.limit as usize);
        loop {
            let row = match scanner.step()? {
                Step::Row(row) => row,
                Step::Pause => {
                    YieldNow::default().await;
                    continue;
                }
                Step::End => break,
            };
            match &row {
                Row::Value { key, value } => size.add(key, value)?,
                Row::Locked(locked) => {
                    size.add(&locked.key, &locked.lock.primary)?;
                    if let Some(value) = &locked.lock.short_value {
                        size.add(b"", value)?;
                    }
                }
            }
            rows.push(row);
            if rows.len() as u64 == u64::from(self.limit) {
                break;
            }
            if size.is_turn_over() {
                YieldNow::default().await;
            }
        }
        Ok(rows)
    }
}
