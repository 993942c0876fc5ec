//! Reads and decodes rows in batches.

use super::decode::Decoder;
use super::ranges::{Points, Ranges};
use crate::column::{Batch, Vector};
use crate::error::{Error, Result};
use crate::plan::{Access, Scan};

/// The size at which a batch is full.
const BATCH_BYTES: usize = 1 << 20;

/// Fills a batch with the next rows of a scan.
pub(crate) struct Source<'a> {
    ranges: Ranges<'a>,
    decoder: Decoder<'a>,
    batch: Batch,
    /// How many bytes a row may grow when a function pads its strings of type CHAR.
    padding_bytes: usize,
}

/// What follows the rows of a batch.
#[derive(Debug)]
pub(crate) enum Filled {
    /// Perhaps more rows.
    More,
    /// No more rows.
    End,
    /// An error.
    Failed(Error),
}

impl<'a> Source<'a> {
    /// Creates a source of the columns that the plan uses.
    pub(crate) fn new(scan: &'a Scan, used: &[bool], ranges: Ranges<'a>) -> Self {
        let points = match scan.access {
            Access::Table => Points::Records,
            Access::Index { is_unique: true, .. } => Points::Any,
            Access::Index { is_unique: false, .. } => Points::None,
        };
        let decoder = Decoder::new(scan, used);
        let ranges = ranges.with_points(points).keys_only(!decoder.needs_values());
        let ranges = if scan.is_descending { ranges.reverse() } else { ranges };
        let padded = scan.columns.iter().zip(used).filter(|(_, is_used)| **is_used);
        let padding_bytes = padded.map(|(column, _)| column.ty.padded_len()).sum();
        let columns = scan.columns.iter();
        let columns = columns.map(|column| Vector::of_class(column.ty.class())).collect();
        Source { ranges, decoder, batch: Batch { columns, rows: 0 }, padding_bytes }
    }

    /// Returns the current batch.
    pub(crate) fn batch(&self) -> &Batch {
        &self.batch
    }

    /// Replaces the batch by at most `rows_max` next rows. An error is returned together with the
    /// rows before it, except if the request was cancelled.
    pub(crate) fn fill(&mut self, rows_max: usize) -> Result<Filled> {
        self.batch.clear();
        let mut bytes = 0;
        while self.batch.rows < rows_max && bytes < BATCH_BYTES {
            let decoder = &mut self.decoder;
            let batch = &mut self.batch;
            match self.ranges.next(|key, value| decoder.push(key, value, batch)) {
                Ok(Some(Ok(size))) => bytes += size + self.padding_bytes,
                Ok(Some(Err(error))) => {
                    self.batch.truncate();
                    return Ok(Filled::Failed(error));
                }
                Ok(None) => return Ok(Filled::End),
                Err(error @ Error::Interrupted(_)) => return Err(error),
                Err(error) => return Ok(Filled::Failed(error)),
            }
        }
        Ok(Filled::More)
    }
}

impl Batch {
    fn clear(&mut self) {
        self.rows = 0;
        self.columns.iter_mut().for_each(Vector::clear);
    }

    /// Removes the incomplete row after an error.
    fn truncate(&mut self) {
        for column in &mut self.columns {
            column.truncate(self.rows);
        }
    }
}
