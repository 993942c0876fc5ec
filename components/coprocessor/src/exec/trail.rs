//! Remembers how far a plan has read, so that a region whose response is too large can be split at a good key.

use std::cell::{Cell, RefCell};

use bytes::Bytes;

use crate::error::Error;

/// A plan leaves this many marks while it reads as many bytes as it may keep in memory.
const MARKS_PER_LIMIT: usize = 32;

/// A plan has read little if that is less than its memory, divided by this.
const LITTLE_DIVISOR: usize = 8;

/// Keys that a plan has passed, at equal distances.
pub(crate) struct Trail {
    memory_bytes: usize,
    bytes_read: Cell<usize>,
    bytes_at_last_mark: Cell<usize>,
    marks: RefCell<Vec<Bytes>>,
}

impl Trail {
    pub(crate) fn new(memory_bytes: usize) -> Self {
        Trail {
            memory_bytes,
            bytes_read: Cell::new(0),
            bytes_at_last_mark: Cell::new(0),
            marks: RefCell::default(),
        }
    }

    #[inline]
    pub(super) fn pass(&self, key: &[u8], value: &[u8]) {
        let bytes_read = self.bytes_read.get();
        if bytes_read - self.bytes_at_last_mark.get() > self.memory_bytes / MARKS_PER_LIMIT {
            self.marks.borrow_mut().push(Bytes::copy_from_slice(key));
            self.bytes_at_last_mark.set(bytes_read);
        }
        self.bytes_read.set(bytes_read + key.len() + value.len());
    }

    /// Returns a key up to which the plan would fit into its memory, with some room to spare.
    ///
    /// Returns `None` if the plan has run out of memory after reading little. The plan itself is then too large, and
    /// splitting for it would make tiny regions.
    pub(crate) fn split_key(&self, error: &Error) -> Option<Bytes> {
        let marks = self.marks.borrow();
        // A single row has a limit of its own.
        let is_out_of_memory =
            matches!(error, Error::TooLarge { limit } if *limit == self.memory_bytes);
        let has_read_little = self.bytes_read.get() < self.memory_bytes / LITTLE_DIVISOR;
        if !is_out_of_memory || has_read_little {
            return None;
        }
        // This is never the last mark, which may be at the very row that did not fit.
        marks[..marks.len() * 3 / 4].last().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_split_key_is_inside_what_was_read_unless_that_is_little() {
        // Two small rows pass the distance between two marks, and three large ones exceed the limit.
        let limit = 15 * MARKS_PER_LIMIT;
        let small = [0; 9].as_slice();
        let large = [0; 199].as_slice();
        for (rows, value, expected) in [
            (5, small, None),
            (9, small, Some(6)),
            (100, small, Some(72)),
            (2, large, None),
            (3, large, Some(1)),
        ] {
            let trail = Trail::new(limit);
            (0..rows).for_each(|key| trail.pass(&[key], value));
            let found = trail.split_key(&Error::TooLarge { limit });
            assert_eq!(found.map(|key| key[0]), expected, "{rows} rows of {}", value.len());
            assert_eq!(trail.split_key(&Error::TooLarge { limit: 1 }), None);
        }
    }
}
