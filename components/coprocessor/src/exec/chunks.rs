//! The rows of a response, in chunks of 64.
//!
//! A `SelectResponse` consists mostly of its chunks. So this module writes the encoded message
//! directly while the rows arrive, and does not copy them at the end.

use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use proto::tipb::{self, SelectResponse};

use crate::error::Result;
use crate::memory::PlanMemory;

/// The number of rows in a chunk.
const CHUNK_ROWS: usize = 64;

/// The field numbers of `SelectResponse.chunks` and `Chunk.rows_data`.
const CHUNKS: u32 = 3;
const ROWS_DATA: u32 = 3;

/// The rows of a response.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    complete: Vec<u8>,
    /// The rows of the current chunk.
    open: Vec<u8>,
    open_rows: usize,
}

impl Chunks {
    /// Appends the row that `write` writes.
    pub(crate) fn push(
        &mut self,
        memory: &mut PlanMemory<'_>,
        write: impl FnOnce(&mut Vec<u8>, &mut PlanMemory<'_>) -> Result<()>,
    ) -> Result<()> {
        let before = self.open.len();
        write(&mut self.open, memory)?;
        self.open_rows += 1;
        memory.take(self.open.len() - before)?;
        if self.open_rows == CHUNK_ROWS {
            self.close();
        }
        Ok(())
    }

    fn close(&mut self) {
        if self.open_rows == 0 {
            return;
        }
        let rows_len = self.open.len() as u64;
        let chunk_len = 1 + encoded_len_varint(rows_len) as u64 + rows_len;
        encode_key(CHUNKS, WireType::LengthDelimited, &mut self.complete);
        encode_varint(chunk_len, &mut self.complete);
        encode_key(ROWS_DATA, WireType::LengthDelimited, &mut self.complete);
        encode_varint(rows_len, &mut self.complete);
        self.complete.extend_from_slice(&self.open);
        self.open.clear();
        self.open_rows = 0;
    }

    /// Returns the encoded response. The numbers of its other fields are greater than that of the
    /// chunks, so they come after them.
    pub(crate) fn into_response(mut self, warnings: Vec<tipb::Error>) -> Vec<u8> {
        self.close();
        let rest = SelectResponse { warnings, ..SelectResponse::default() };
        rest.encode(&mut self.complete).expect("writing to memory cannot fail");
        self.complete
    }
}
