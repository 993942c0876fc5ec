//! Reads the values of the visible versions.
//!
//! If keys have one or two versions, the values of a scan are close to each other. Then a cursor
//! that steps forwards is the fastest. If keys have many versions, most steps would read old
//! values. Then a batch of point reads takes half the time.

use std::cmp::Ordering;
use std::ops::Range;

use engine::{Cf, Cursor};
use proto::Timestamp;

use super::Direction;
use super::pace::STEPS_BEFORE_SEEK;
use crate::backend::Reader;
use crate::error::Result;
use crate::mvcc::encode_ts;
use crate::mvcc::reader::value_is_missing;

/// The visible versions whose values are read, in the order of the scan.
#[derive(Default)]
pub(super) struct Wanted {
    versions: Vec<Version>,
    /// Their keys, concatenated.
    keys: Vec<u8>,
    /// Their short values, concatenated.
    short_values: Vec<u8>,
}

struct Version {
    start_ts: Timestamp,
    /// The end of its key. The key starts at the end of the one before.
    end: usize,
    short_value: Option<Range<usize>>,
}

impl Wanted {
    pub(super) fn clear(&mut self) {
        self.versions.clear();
        self.keys.clear();
        self.short_values.clear();
    }

    pub(super) fn len(&self) -> usize {
        self.versions.len()
    }

    /// Adds the value that the transaction with `start_ts` has written for an encoded user key.
    pub(super) fn push(&mut self, user: &[u8], start_ts: Timestamp, short_value: Option<&[u8]>) {
        self.keys.extend_from_slice(user);
        self.keys.extend_from_slice(&encode_ts(start_ts));
        let start = self.short_values.len();
        self.short_values.extend_from_slice(short_value.unwrap_or_default());
        let short_value = short_value.map(|value| start..start + value.len());
        self.versions.push(Version { start_ts, end: self.keys.len(), short_value });
    }

    /// Returns the encoded user keys, each with its timestamp.
    pub(super) fn users(&self) -> impl Iterator<Item = &[u8]> {
        self.iter().map(|(key, ..)| key)
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], Timestamp, Option<&[u8]>)> {
        let mut start = 0;
        self.versions.iter().map(move |version| {
            let key = &self.keys[start..version.end];
            start = version.end;
            (key, version.start_ts, version.short_value.clone().map(|at| &self.short_values[at]))
        })
    }
}

/// Reads the values. The cursor has no position before the first value.
pub(super) struct Values<'a> {
    pub(super) reader: &'a dyn Reader,
    pub(super) cursor: Box<dyn Cursor + 'a>,
}

impl Values<'_> {
    /// Passes all keys of `wanted` with their values to `visit`.
    pub(super) fn fetch(
        &mut self,
        wanted: &Wanted,
        far_apart: bool,
        direction: Direction,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut together = Vec::new().into_iter();
        if far_apart {
            let long = wanted.iter().filter(|(.., short_value)| short_value.is_none());
            let keys: Vec<_> = long.map(|(key, ..)| key).collect();
            if !keys.is_empty() {
                util::mark!("a scan looks values up together");
                together = self.reader.get_many(Cf::Default, &keys)?.into_iter();
            }
        }
        for (key, start_ts, short_value) in wanted.iter() {
            if let Some(value) = short_value {
                visit(key, value)?;
            } else if let Some(value) = together.next() {
                visit(key, &value.ok_or_else(|| value_is_missing(start_ts))?)?;
            } else {
                visit(key, self.get(key, start_ts, direction)?)?;
            }
        }
        Ok(())
    }

    fn get(&mut self, target: &[u8], start_ts: Timestamp, direction: Direction) -> Result<&[u8]> {
        if !self.step_to(target, direction)? {
            self.cursor.seek(target)?;
        }
        if self.cursor.is_valid() && self.cursor.key() == target {
            return Ok(self.cursor.value());
        }
        Err(value_is_missing(start_ts))
    }

    /// Tries to reach the target with a few steps.
    fn step_to(&mut self, target: &[u8], direction: Direction) -> Result<bool> {
        for _ in 0..STEPS_BEFORE_SEEK {
            if !self.cursor.is_valid() {
                return Ok(false);
            }
            match (self.cursor.key().cmp(target), direction) {
                (Ordering::Equal, _) => return Ok(true),
                (Ordering::Less, Direction::Forward) => self.cursor.next()?,
                (Ordering::Greater, Direction::Reverse) => self.cursor.prev()?,
                (Ordering::Less, Direction::Reverse) | (Ordering::Greater, Direction::Forward) => {
                    return Ok(false);
                }
            };
        }
        Ok(false)
    }
}
