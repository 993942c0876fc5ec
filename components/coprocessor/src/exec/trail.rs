//! Remembers how far a plan has read, so that a region whose response is too large can be split at a good key.

use std::cell::{Cell, RefCell};

use bytes::Bytes;

use crate::error::Error;

/// A plan leaves this many marks while it reads as many bytes as it may keep in memory.
const MARKS_PER_LIMIT: usize = 32;

/// A plan that has left fewer marks has read little.
const MARKS_MIN: usize = 4;

/// Keys that a plan has passed, at equal distances.
pub(crate) struct Trail {
    memory_bytes: usize,
    bytes_since_mark: Cell<usize>,
    marks: RefCell<Vec<Bytes>>,
}

impl Trail {
    pub(crate) fn new(memory_bytes: usize) -> Self {
        Trail { memory_bytes, bytes_since_mark: Cell::new(0), marks: RefCell::default() }
    }

    #[inline]
    pub(super) fn pass(&self, key: &[u8], value: &[u8]) {
        if self.bytes_since_mark.get() > self.memory_bytes / MARKS_PER_LIMIT {
            self.marks.borrow_mut().push(Bytes::copy_from_slice(key));
            self.bytes_since_mark.set(0);
        }
        self.bytes_since_mark.update(|bytes| bytes + key.len() + value.len());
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
        if !is_out_of_memory || marks.len() < MARKS_MIN {
            return None;
        }
        // This is never the last mark, which may be at the very row that did not fit.
        Some(marks[marks.len() * 3 / 4 - 1].clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_split_key_is_inside_what_was_read_unless_that_is_little() {
        for (rows, expected) in [(1, None), (8, None), (9, Some(6)), (100, Some(72))] {
            // Two rows pass the distance between two marks.
            let limit = 15 * MARKS_PER_LIMIT;
            let trail = Trail::new(limit);
            (0..rows).for_each(|key| trail.pass(&[key], &[0; 9]));
            let found = trail.split_key(&Error::TooLarge { limit });
            assert_eq!(found.map(|key| key[0]), expected, "{rows} rows");
            assert_eq!(trail.split_key(&Error::TooLarge { limit: 1 }), None);
        }
    }
}
