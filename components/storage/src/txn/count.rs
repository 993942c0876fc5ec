//! Counts the keys of a range at a timestamp. The course does not have this.

use bytes::Bytes;
use proto::Timestamp;

use super::scan_changes::{CHANGES_PAGE_KEYS, LOCKS_MAX};
use super::{KEYS_PER_YIELD, Keys, Query, ReadPhase, View};
use crate::error::Result;
use crate::limits::{Limits, ResponseSize};
use crate::mvcc::{Direction, Scanner, StepRef, encode_user_key};
use crate::pipeline::YieldNow;

/// Counts the keys that have a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// The first user key.
    pub start: Bytes,
    /// The user key before which the range ends. Empty means the end of the region.
    pub end: Bytes,
    /// The timestamp to read at.
    pub version: Timestamp,
}

/// The count of a part of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// The number of keys with a value, without the locked ones.
    pub count: u64,
    /// The keys that the client must read by itself.
    pub locked: Vec<Bytes>,
    /// The key at which the next request continues, or `None` at the end of the region.
    pub next: Option<Bytes>,
}

impl Query for Count {
    fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_start(&self.start)?;
        limits.check_start(&self.end)
    }

    fn version(&self) -> Timestamp {
        self.version
    }

    fn reads(&self) -> (Keys<'_>, Timestamp) {
        (Keys::Range(&self.start, &self.end), self.version)
    }
}

impl ReadPhase for Count {
    type Output = Counted;

    async fn execute(&self, view: &View<'_>) -> Result<Counted> {
        let Count { start, end, version } = self;
        view.reader.check(&encode_user_key(start))?;
        let scanner = Scanner::new(view.reader, start, end, *version, Direction::Forward)?;
        let mut scanner = scanner.keys_only(true);
        let mut size = ResponseSize::new(&view.limits, view.budget);
        let mut counted = Counted::default();
        for steps in 1_usize.. {
            // A full page takes one more step, to find the key at which the next page begins.
            let is_full = steps > CHANGES_PAGE_KEYS || counted.locked.len() == LOCKS_MAX;
            match scanner.step_ref()? {
                StepRef::Row { key, .. } if is_full => {
                    counted.next = Some(Bytes::copy_from_slice(key));
                }
                StepRef::Locked(locked) if is_full => counted.next = Some(locked.key),
                StepRef::Row { .. } => counted.count += 1,
                StepRef::Locked(locked) => {
                    size.add(&locked.key, b"")?;
                    counted.locked.push(locked.key);
                }
                StepRef::Pause => YieldNow::default().await,
                StepRef::End => break,
            }
            if counted.next.is_some() {
                break;
            }
            if steps.is_multiple_of(KEYS_PER_YIELD) {
                YieldNow::default().await;
            }
        }
        Ok(counted)
    }
}
