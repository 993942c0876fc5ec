//! Reads the keys and values of a request's ranges at its timestamp.
//!
//! A range with at most one key is a point read, which needs no cursor. Other ranges are scanned.
//! In both cases a lock is reported only if the request has to read the key, and not if the lock is
//! after the last required row or outside the ranges.
//!
//! # Reads at the maximum timestamp
//!
//! ANALYZE reads at the maximum timestamp, so all locks are older. If it had to wait for all of
//! them, it could not run while clients write. Therefore at this timestamp only a lock on the
//! primary key of its transaction blocks the read, because the client can resolve it. The changes of other
//! keys are not committed before their primary key.

use bytes::Bytes;
use proto::Timestamp;
use proto::coprocessor::KeyRange;
use storage::mvcc::{Direction, MvccReader, Scanner, StepRef};
use storage::{KeyError, Locked, Reader};

use super::Trail;
use crate::error::{Error, Interrupt, Result, decimal_list};
use crate::table::{RECORD_KEY_LEN, is_point};

/// The number of keys or ranges between two checks of the cancellation.
const PAIRS_PER_CHECK: usize = 256;

/// The snapshot to read, and when to stop.
#[derive(Clone, Copy)]
pub(crate) struct ReadContext<'a> {
    /// The snapshot.
    pub reader: &'a dyn Reader,
    /// The timestamp to read at.
    pub version: Timestamp,
    /// Whether the request is cancelled.
    pub cancellation: &'a dyn Cancellation,
    /// Gets every pair that is read.
    pub trail: &'a Trail,
}

/// Tells a request when to stop.
pub trait Cancellation {
    /// Returns why the request must stop, or `None`.
    fn interrupt_reason(&self) -> Option<Interrupt>;
}

impl<F: Fn() -> Option<Interrupt>> Cancellation for F {
    fn interrupt_reason(&self) -> Option<Interrupt> {
        self()
    }
}

/// The ranges for which a point read is possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Points {
    /// Ranges with the key of one row.
    Records,
    /// All ranges that can contain only one key.
    Any,
    /// No ranges.
    None,
}

/// Iterates over the keys and values of several ranges.
pub(crate) struct Ranges<'a> {
    context: ReadContext<'a>,
    /// The remaining ranges in reverse order.
    rest: Vec<&'a KeyRange>,
    direction: Direction,
    points: Points,
    keys_only: bool,
    lookup: MvccReader<'a>,
    scanner: Option<Scanner<'a>>,
    since_check: usize,
}

impl<'a> Ranges<'a> {
    /// Checks the ranges. The iteration starts before the first key.
    pub(crate) fn new(context: ReadContext<'a>, ranges: &'a [KeyRange]) -> Result<Self> {
        for range in ranges {
            if range.start >= range.end {
                let start = decimal_list(&range.start);
                let end = decimal_list(&range.end);
                return Err(Error::Range { start, end });
            }
        }
        Ok(Ranges {
            context,
            rest: ranges.iter().rev().collect(),
            direction: Direction::Forward,
            points: Points::None,
            keys_only: false,
            lookup: MvccReader::new(context.reader),
            scanner: None,
            since_check: 0,
        })
    }

    /// Iterates from the last range to the first, and from the end of each range.
    #[must_use]
    pub(crate) fn reverse(mut self) -> Self {
        self.direction = Direction::Reverse;
        self.rest.reverse();
        self
    }

    /// Uses point reads for these ranges.
    #[must_use]
    pub(crate) fn with_points(mut self, points: Points) -> Self {
        self.points = points;
        self
    }

    /// Skips the values, because the caller does not read them.
    #[must_use]
    pub(crate) fn keys_only(mut self, keys_only: bool) -> Self {
        self.keys_only = keys_only;
        self
    }

    /// Passes references to the next key and value to `visit`. Returns `None` at the end.
    pub(crate) fn next<T>(&mut self, visit: impl FnOnce(&[u8], &[u8]) -> T) -> Result<Option<T>> {
        let trail = self.context.trail;
        let visit = |key: &[u8], value: &[u8]| {
            trail.pass(key, value);
            visit(key, value)
        };
        loop {
            self.check_cancelled()?;
            if let Some(scanner) = &mut self.scanner {
                match scanner.step_ref()? {
                    StepRef::Row { key, value } => return Ok(Some(visit(key, value))),
                    StepRef::Locked(locked) => {
                        let key = locked.key.clone();
                        self.reject(locked)?;
                        if let Some(value) = self.lookup.value(&key, self.context.version)? {
                            return Ok(Some(visit(&key, &value)));
                        }
                    }
                    // The scan has not found anything for a while, so the cancellation is checked.
                    StepRef::Pause => self.since_check = 0,
                    StepRef::End => self.scanner = None,
                }
                continue;
            }
            let Some(range) = self.rest.pop() else { return Ok(None) };
            if self.is_looked_up(range) {
                if let Some(value) = self.look_up(&range.start)? {
                    return Ok(Some(visit(&range.start, &value)));
                }
                continue;
            }
            let ReadContext { reader, version, .. } = self.context;
            let scanner = Scanner::new(reader, &range.start, &range.end, version, self.direction)?;
            self.scanner = Some(scanner.keys_only(self.keys_only));
        }
    }

    fn is_looked_up(&self, range: &KeyRange) -> bool {
        let may_be = match self.points {
            Points::Records => range.start.len() == RECORD_KEY_LEN,
            Points::Any => true,
            Points::None => false,
        };
        may_be && is_point(&range.start, &range.end)
    }

    fn look_up(&mut self, key: &Bytes) -> Result<Option<Bytes>> {
        if let Some(lock) = self.lookup.lock(key)?
            && lock.blocks_read_at(self.context.version)
        {
            self.reject(Locked { key: key.clone(), lock })?;
        }
        Ok(self.lookup.value(key, self.context.version)?)
    }

    /// Fails because of a lock, unless the read ignores it.
    fn reject(&self, locked: Locked) -> Result<()> {
        if self.context.version == Timestamp::MAX
            && locked.lock.primary != locked.key
            && !locked.lock.is_async
        {
            return Ok(());
        }
        Err(Error::Storage(KeyError::Locked(locked).into()))
    }

    /// Checks regularly whether the request is cancelled.
    fn check_cancelled(&mut self) -> Result<()> {
        if self.since_check == 0
            && let Some(interrupt) = self.context.cancellation.interrupt_reason()
        {
            return Err(interrupt.into());
        }
        self.since_check = (self.since_check + 1) % PAIRS_PER_CHECK;
        Ok(())
    }
}
