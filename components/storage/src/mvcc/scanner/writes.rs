//! Determines the visible version of each key.

use std::cmp::Ordering;

use engine::Cursor;
use proto::Timestamp;

use super::Direction;
use super::pace::Pace;
use crate::error::Result;
use crate::mvcc::encode_ts;
use crate::mvcc::key::split_key;
use crate::mvcc::write::{Write, WriteKind};

/// A cursor over the commit records.
pub(super) struct Writes<'a> {
    cursor: Box<dyn Cursor + 'a>,
    /// The current key, encoded, without a timestamp.
    user: Vec<u8>,
    /// Whether the cursor may still be on records of the current key.
    is_inside: bool,
    /// The record of the put that [`Writes::visible`] has found. A reverse scan has moved past it.
    put: Vec<u8>,
    pub(super) pace: Pace,
}

impl<'a> Writes<'a> {
    /// Creates the cursor before the first key of a scan.
    pub(super) fn new(mut cursor: Box<dyn Cursor + 'a>, direction: Direction) -> Result<Self> {
        match direction {
            Direction::Forward => cursor.seek_to_first()?,
            Direction::Reverse => cursor.seek_to_last()?,
        };
        Ok(Writes {
            cursor,
            user: Vec::new(),
            is_inside: false,
            put: Vec::new(),
            pace: Pace::default(),
        })
    }

    /// Returns the current key, encoded.
    pub(super) fn user(&self) -> &[u8] {
        &self.user
    }

    /// Returns the short value of the visible put.
    pub(super) fn short_value(&self) -> Result<Option<&[u8]>> {
        Ok(Write::parse_with_value(&self.put)?.1)
    }

    /// Moves to the next key of the scan. Returns false if there is none.
    pub(super) fn enter_next_key(&mut self, direction: Direction) -> Result<bool> {
        self.leave(direction)?;
        let is_written = self.cursor.is_valid();
        if is_written {
            self.enter()?;
        }
        Ok(is_written)
    }

    /// Returns the start timestamp of the put that is visible at `version`.
    pub(super) fn visible(
        &mut self,
        version: Timestamp,
        direction: Direction,
    ) -> Result<Option<Timestamp>> {
        match direction {
            Direction::Forward => self.visible_forward(version),
            Direction::Reverse => self.visible_reverse(version),
        }
    }

    /// Returns the encoded user key at the cursor.
    fn user_here(&self) -> Result<Option<&[u8]>> {
        if !self.cursor.is_valid() {
            return Ok(None);
        }
        Ok(Some(split_key(self.cursor.key())?.0))
    }

    /// Decodes the record at the cursor, and keeps it if it is a put.
    fn read(&mut self) -> Result<Write> {
        let record = self.cursor.value();
        let write = Write::parse(record)?;
        if write.kind == WriteKind::Put {
            record.clone_into(&mut self.put);
        }
        Ok(write)
    }

    fn enter(&mut self) -> Result<()> {
        let (user, _) = split_key(self.cursor.key())?;
        self.user.clear();
        self.user.extend_from_slice(user);
        self.is_inside = true;
        self.pace.begin_key();
        Ok(())
    }

    /// Returns the timestamp at the cursor, if it is still on the current key.
    fn ts_here(&self) -> Result<Option<Timestamp>> {
        if !self.cursor.is_valid() {
            return Ok(None);
        }
        let (user, ts) = split_key(self.cursor.key())?;
        Ok((user == self.user).then_some(ts))
    }

    /// Moves past the remaining records of the current key. This happens as late as possible, so
    /// that a scan that ends with this key does not search for the next one.
    fn leave(&mut self, direction: Direction) -> Result<()> {
        if !self.is_inside {
            return Ok(());
        }
        self.is_inside = false;
        match direction {
            Direction::Forward => self.leave_forward(),
            Direction::Reverse => self.leave_reverse(),
        }
    }

    fn leave_forward(&mut self) -> Result<()> {
        while self.ts_here()?.is_some() {
            if !self.pace.may_step() {
                util::mark!("a scan seeks past the rest of a key");
                self.pace.seek();
                // Zero is the oldest possible version, so at most one record of the key is left
                // after this seek.
                self.seek_user(Timestamp::ZERO)?;
                if self.ts_here()?.is_some() {
                    self.cursor.next()?;
                }
                return Ok(());
            }
            self.cursor.next()?;
        }
        Ok(())
    }

    fn leave_reverse(&mut self) -> Result<()> {
        // The search for the visible version may have moved the cursor to another key, or to the
        // end.
        while let Some(user) = self.user_here()? {
            match user.cmp(&self.user) {
                Ordering::Less => return Ok(()),
                Ordering::Equal if self.pace.may_step() => self.cursor.prev()?,
                Ordering::Equal | Ordering::Greater => break,
            };
        }
        self.pace.seek();
        self.cursor.seek_for_prev(&self.user)?;
        Ok(())
    }

    /// Moves to the first record of the current key at or before `ts`.
    fn seek_user(&mut self, ts: Timestamp) -> Result<bool> {
        let len = self.user.len();
        self.user.extend_from_slice(&encode_ts(ts));
        let outcome = self.cursor.seek(&self.user);
        self.user.truncate(len);
        Ok(outcome?)
    }

    /// Returns the start timestamp of the put that is visible at `version`. Searches the records of
    /// the current key from the newest to the oldest.
    fn visible_forward(&mut self, version: Timestamp) -> Result<Option<Timestamp>> {
        while let Some(ts) = self.ts_here()? {
            if ts <= version {
                let write = self.read()?;
                match write.kind {
                    WriteKind::Put => return Ok(Some(write.start_ts)),
                    WriteKind::Delete => return Ok(None),
                    WriteKind::Rollback | WriteKind::Lock => self.pace.must_step(),
                }
            } else if !self.pace.may_step() {
                util::mark!("a scan seeks past versions that are too new");
                self.pace.seek();
                self.seek_user(version)?;
                continue;
            }
            self.cursor.next()?;
        }
        Ok(None)
    }

    /// Searches from the oldest record to the newest. The last one at or before `version` is
    /// visible.
    fn visible_reverse(&mut self, version: Timestamp) -> Result<Option<Timestamp>> {
        let mut visible = None;
        while let Some(ts) = self.ts_here()?
            && ts <= version
        {
            if !self.pace.may_step() {
                util::mark!("a reverse scan seeks to the version");
                self.pace.seek();
                self.seek_user(version)?;
                return self.visible_forward(version);
            }
            let write = self.read()?;
            match write.kind {
                WriteKind::Put => visible = Some(write.start_ts),
                WriteKind::Delete => visible = None,
                WriteKind::Rollback | WriteKind::Lock => {}
            }
            self.cursor.prev()?;
        }
        Ok(visible)
    }
}
