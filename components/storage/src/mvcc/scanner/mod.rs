//! Scans ranges of keys at a timestamp, in both directions.
//!
//! A scan uses three cursors. The *write* cursor moves from key to key and determines the visible
//! version. The *value* cursor reads its value, unless it is short. The *lock* cursor finds the locked
//! keys, including those without a committed version. Each row takes a few steps of each cursor:
//!
//! ```text
//!   at 25:       key a             key b                    key c
//!   write:   20 put(18)     30 put(27) 22 put(21)         -
//!   value:      @18           @27        @21             @24
//!   lock:        -                 -                    put(24)
//!
//!   rows:     a = @18         b = @21                   c is locked
//! ```
//!
//! If a key has many records, the write cursor seeks to the next key instead of stepping over them,
//! and also does so for the next keys (`pace`). So a key with a thousand versions takes no longer
//! than one with ten. The values of such keys are far apart, so they are read in batches
//! (`values`).
//!
//! # Chunks
//!
//! Every transaction writes and deletes locks, and the engine keeps the tombstones of deleted locks
//! for a while. A cursor that searches for the next lock has to skip all of them, even if that lock
//! is far away: after a hundred thousand recent commits, this took longer than the scan itself.
//! Therefore a scan works in chunks. First it collects some rows. Then it searches for locks only up
//! to the last of these keys. A chunk also ends when the scan has read a limited number of
//! records, so that a scan that finds nothing for a long time can pause ([`Step::Pause`]).

mod chunk;
mod pace;
mod values;
mod writes;

use bytes::Bytes;
use engine::{Cf, KeyRange};
use proto::Timestamp;

use super::key::{decode_user_key, encode_bound};
use crate::backend::Reader;
use crate::error::{Locked, Result};
use crate::phases::count_skipped;

use chunk::{Chunk, Next, RowBounds, Rows};
use values::{Values, Wanted};
use writes::Writes;

/// The number of rows in the first chunk, if the caller has not set it. Each chunk has twice as
/// many as the one before.
const CHUNK_ROWS_MIN: usize = 16;

/// The maximum number of rows in a chunk.
const CHUNK_ROWS_MAX: usize = 512;

/// The size of keys and values at which a chunk is full.
const CHUNK_BYTES: usize = 1 << 20;

/// The maximum number of values that are read in one batch.
const VALUE_BATCH_MAX: usize = 32;

/// The approximate number of records that a scan reads before it yields.
pub const RECORDS_PER_YIELD: u64 = 4096;

/// The number of keys that are read before the number of records is checked.
const KEYS_BETWEEN_COUNTS: usize = 256;

/// The direction of a scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Direction {
    /// From the first key to the last.
    #[default]
    Forward,
    /// From the last key to the first.
    Reverse,
}

/// A row of a scan. Keys without a visible value have none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    /// A key with a value.
    Value {
        /// The user key.
        key: Bytes,
        /// The value.
        value: Bytes,
    },
    /// A locked key. The client must resolve the lock to read the value.
    Locked(Locked),
}

impl Row {
    /// Returns the user key.
    pub fn key(&self) -> &Bytes {
        match self {
            Row::Value { key, .. } | Row::Locked(Locked { key, .. }) => key,
        }
    }
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The next row.
    Row(Row),
    /// No row yet, but other requests should run before the scan continues.
    Pause,
    /// The end of the range.
    End,
}

/// The result of a step, for callers that do not keep the row.
#[derive(Debug, PartialEq, Eq)]
pub enum StepRef<'w> {
    /// The next row.
    Row {
        /// The user key.
        key: &'w [u8],
        /// The value.
        value: &'w [u8],
    },
    /// A locked key.
    Locked(Locked),
    /// Like [`Step::Pause`].
    Pause,
    /// Like [`Step::End`].
    End,
}

/// The common part of [`Step`] and [`StepRef`].
enum Found {
    /// A row of the chunk.
    Row(RowBounds),
    Locked(Locked),
    Pause,
    End,
}

/// Scans a range of keys at a timestamp.
pub struct Scanner<'a> {
    reader: &'a dyn Reader,
    version: Timestamp,
    direction: Direction,
    writes: Writes<'a>,
    values: Values<'a>,
    wanted: Wanted,
    keys_only: bool,
    /// The user keys that no chunk has covered yet. An empty end means that the range has no end.
    rest: (Vec<u8>, Vec<u8>),
    /// Whether the last chunk reaches the end of the range.
    is_finished: bool,
    chunk: Option<Chunk<'a>>,
    chunk_rows: usize,
    /// The size of the largest value so far. It determines how many values are read in one batch.
    largest_value: Option<usize>,
    /// The number of records since the last pause.
    records_since_yield: u64,
}

impl<'a> Scanner<'a> {
    /// Creates a scan of the user keys from `start` up to `end`, without `end`. An empty `end`
    /// means that the range has no end.
    pub fn new(
        reader: &'a dyn Reader,
        start: &[u8],
        end: &[u8],
        version: Timestamp,
        direction: Direction,
    ) -> Result<Self> {
        let first = encode_bound(start);
        let last = encode_bound(end);
        let encoded = KeyRange::new(&first, &last);
        let writes = Writes::new(reader.cursor(Cf::Write, encoded)?, direction)?;
        let values = Values { reader, cursor: reader.cursor(Cf::Default, encoded)? };
        Ok(Scanner {
            reader,
            version,
            direction,
            writes,
            values,
            wanted: Wanted::default(),
            keys_only: false,
            rest: (start.to_vec(), end.to_vec()),
            is_finished: false,
            chunk: None,
            chunk_rows: CHUNK_ROWS_MIN,
            largest_value: None,
            records_since_yield: 0,
        })
    }

    /// Sets the number of rows that the caller needs, so that the first chunk does not collect
    /// more.
    #[must_use]
    pub fn expect_rows(mut self, rows: usize) -> Self {
        self.chunk_rows = rows.clamp(1, CHUNK_ROWS_MAX);
        self
    }

    /// Returns empty values. Reading the values takes half of the time.
    #[must_use]
    pub fn keys_only(mut self, keys_only: bool) -> Self {
        self.keys_only = keys_only;
        self
    }

    /// Returns the next row, regardless of how long it takes.
    #[cfg(any(test, feature = "testing"))]
    pub fn next_row(&mut self) -> Result<Option<Row>> {
        loop {
            match self.step()? {
                Step::Row(row) => return Ok(Some(row)),
                Step::Pause => {}
                Step::End => return Ok(None),
            }
        }
    }

    /// Returns the next row, or a pause if the search takes long.
    pub fn step(&mut self) -> Result<Step> {
        Ok(match self.advance()? {
            Found::Row(RowBounds { key, value }) => {
                let bytes = self.chunk.as_ref().expect("a row is in a chunk").bytes();
                let key = bytes.slice(key);
                let value = bytes.slice(value);
                Step::Row(Row::Value { key, value })
            }
            Found::Locked(locked) => Step::Row(Row::Locked(locked)),
            Found::Pause => Step::Pause,
            Found::End => Step::End,
        })
    }

    /// Like [`step`](Self::step), but returns references to the row.
    pub fn step_ref(&mut self) -> Result<StepRef<'_>> {
        Ok(match self.advance()? {
            Found::Row(RowBounds { key, value }) => {
                let bytes = self.chunk.as_ref().expect("a row is in a chunk").bytes();
                StepRef::Row { key: &bytes[key], value: &bytes[value] }
            }
            Found::Locked(locked) => StepRef::Locked(locked),
            Found::Pause => StepRef::Pause,
            Found::End => StepRef::End,
        })
    }

    fn advance(&mut self) -> Result<Found> {
        loop {
            if let Some(chunk) = &mut self.chunk {
                match chunk.next(self.version, self.direction)? {
                    Some(Next::Row(bounds)) => return Ok(Found::Row(bounds)),
                    Some(Next::Locked(locked)) => return Ok(Found::Locked(locked)),
                    None => {}
                }
            }
            if self.is_finished {
                return Ok(Found::End);
            }
            if self.records_since_yield >= RECORDS_PER_YIELD {
                util::mark!("a scan pauses");
                self.records_since_yield = 0;
                return Ok(Found::Pause);
            }
            if self.chunk.is_some() {
                util::mark!("a scan fetches another chunk");
            }
            self.next_chunk()?;
        }
    }

    /// Collects rows, and opens the lock cursor for their range.
    fn next_chunk(&mut self) -> Result<()> {
        let rows = self.collect()?;
        // The lock cursor covers only the keys up to the last one that was visited, so that it does
        // not skip the tombstones of the whole range. The last chunk takes all that is left,
        // because a locked key may have no record yet.
        let (start, end) = std::mem::take(&mut self.rest);
        let (range, rest) = if self.is_finished {
            ((start, end), (Vec::new(), Vec::new()))
        } else {
            let last = decode_user_key(self.writes.user())?;
            match self.direction {
                Direction::Forward => {
                    // A range excludes its end, and this is the first key after `last`.
                    let after = [&last[..], &[0]].concat();
                    ((start, after.clone()), (after, end))
                }
                Direction::Reverse => ((last.clone(), end), (start, last)),
            }
        };
        self.rest = rest;
        let mut locks = self.reader.cursor(Cf::Lock, KeyRange::new(&range.0, &range.1))?;
        match self.direction {
            Direction::Forward => locks.seek_to_first()?,
            Direction::Reverse => locks.seek_to_last()?,
        };
        self.chunk = Some(Chunk::new(rows, locks));
        self.chunk_rows = (self.chunk_rows * 2).min(CHUNK_ROWS_MAX);
        Ok(())
    }

    /// Collects visible rows until the chunk is full, a pause is due, or the range ends.
    fn collect(&mut self) -> Result<Rows> {
        let last_bytes = self.chunk.as_ref().map_or(0, |chunk| chunk.bytes().len());
        let mut rows = Rows::with_capacity(self.chunk_rows, last_bytes.min(CHUNK_BYTES));
        while rows.len() < self.chunk_rows
            && rows.size_bytes() < CHUNK_BYTES
            && self.records_since_yield < RECORDS_PER_YIELD
            && !self.is_finished
        {
            self.decide(self.value_batch_size().min(self.chunk_rows - rows.len()))?;
            // Each row takes one step too.
            count_skipped(self.writes.pace.steps().saturating_sub(self.wanted.len() as u64));
            let (records, far_apart) = self.writes.pace.take();
            self.records_since_yield += records;
            if self.keys_only {
                for user in self.wanted.users() {
                    rows.push(user, b"")?;
                }
                continue;
            }
            self.values.fetch(&self.wanted, far_apart, self.direction, |key, value| {
                self.largest_value = self.largest_value.max(Some(value.len()));
                rows.push(key, value)
            })?;
        }
        Ok(rows)
    }

    /// Returns how many values are read in one batch, so that they are probably not too large.
    fn value_batch_size(&self) -> usize {
        if self.keys_only {
            return VALUE_BATCH_MAX;
        }
        // Nothing is known about the size of the values until the first one has been read.
        let Some(largest) = self.largest_value else { return 1 };
        let values_per_chunk = CHUNK_BYTES / largest.max(1);
        values_per_chunk.clamp(1, VALUE_BATCH_MAX)
    }

    /// Determines the visible versions of the next keys, at most `rows` of them.
    fn decide(&mut self, rows: usize) -> Result<()> {
        self.wanted.clear();
        for _ in 0..KEYS_BETWEEN_COUNTS {
            if self.wanted.len() == rows {
                break;
            }
            if !self.writes.enter_next_key(self.direction)? {
                self.is_finished = true;
                break;
            }
            if let Some(start_ts) = self.writes.visible(self.version, self.direction)? {
                self.wanted.push(self.writes.user(), start_ts, self.writes.short_value()?);
            }
        }
        Ok(())
    }
}
