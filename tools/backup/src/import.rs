//! Writes the keys of an export into a cluster.
//!
//! Lines are written in batches, one after the other. If a line is malformed, all lines before it are written:
//!
//! ```text
//!   lines 1 to 900 ── sort, write      lines 901 to 950 ── sort, write      line 951: malformed
//! ```
//!
//! An import can be repeated, because writing the same value again changes nothing. If a key occurs several times, its
//! last line wins.

use std::collections::BTreeMap;
use std::io::{BufRead, Read as _};

use bytes::Bytes;
use tinykv_client::Client;

use crate::data_file::Pair;
use crate::target::{Change, Target};
use crate::{Error, Progress, Report, Result, line, marker};

/// Soft limit on the size of a batch. The last line may exceed it.
const BATCH_BYTES: usize = 16 << 20;

/// Maximum length of a line. The largest value has 6 MiB, and JSON may need six characters for a byte.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// Writes the keys of all lines, with `is_raw` all as raw keys. Returns the number of lines.
pub async fn import(
    client: &Client,
    is_raw: bool,
    input: &mut (dyn BufRead + Send),
    progress: Progress<'_>,
) -> Result<u64> {
    marker::check_absent(client).await?;
    let target = Target { client: client.clone(), marker: None };
    let mut lines = Lines { input, is_raw, number: 0 };
    let mut written = 0;
    loop {
        let first = lines.number + 1;
        let (batch, end) = lines.next_batch();
        written += batch.lines;
        let write = async {
            let notice = target.write(Change::Put, batch.pairs.into_iter().collect()).await?;
            notice.into_iter().for_each(&mut *progress);
            target.write(Change::RawPut, batch.raw.into_iter().collect()).await
        };
        write.await.map_err(|error| match error {
            Error::Cluster(error) => {
                Error::Lines { first, last: lines.number, error: Box::new(error) }
            }
            Error::Lines { .. }
            | Error::SnapshotLost(_)
            | Error::Corrupt(_)
            | Error::Rejected { .. } => error,
        })?;
        match end {
            End::Full => progress(Report::Status(format!("{written} lines"))),
            End::Input => return Ok(written),
            End::Malformed(reason) => {
                let what = format!("line {}: {reason}", lines.number);
                let advice =
                    "all lines before it are written: correct this line, and run the import again";
                return Err(Error::rejected(what, advice));
            }
        }
    }
}

/// The lines that are written together.
#[derive(Debug, Default, PartialEq, Eq)]
struct Batch {
    pairs: BTreeMap<Bytes, Bytes>,
    raw: BTreeMap<Bytes, Bytes>,
    /// The number of lines, of which several may have the same key.
    lines: u64,
}

/// Why a batch ends.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// It has reached its size limit.
    Full,
    /// There are no more lines.
    Input,
    /// The next line is malformed, for this reason.
    Malformed(String),
}

struct Lines<'a> {
    input: &'a mut (dyn BufRead + Send),
    /// Whether all keys are raw, whatever their lines say.
    is_raw: bool,
    /// The number of the last line that was read.
    number: u64,
}

impl Lines<'_> {
    fn next_batch(&mut self) -> (Batch, End) {
        let mut batch = Batch::default();
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            let ((key, value), is_raw) = match self.next_pair() {
                Ok(Some(found)) => found,
                Ok(None) => return (batch, End::Input),
                Err(reason) => return (batch, End::Malformed(reason.to_string())),
            };
            bytes += key.len() + value.len();
            let pairs = if is_raw { &mut batch.raw } else { &mut batch.pairs };
            pairs.insert(key, value);
            batch.lines += 1;
        }
        (batch, End::Full)
    }

    /// Returns the pair of the next line that is not blank, and whether it is raw. Returns `None` after the last line.
    fn next_pair(&mut self) -> Result<Option<(Pair, bool)>, line::LineError> {
        let mut line = Vec::new();
        while line.trim_ascii().is_empty() {
            line.clear();
            self.number += 1;
            let length = (&mut *self.input).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
            if length == 0 {
                self.number -= 1;
                return Ok(None);
            }
            if length as u64 == LINE_BYTES_MAX && !line.ends_with(b"\n") {
                return Err(line::LineError::TooLong { mib: LINE_BYTES_MAX >> 20 });
            }
        }
        line::read(&line, self.is_raw).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batches(mut text: &[u8]) -> Vec<(Batch, End, u64)> {
        let mut lines = Lines { input: &mut text, is_raw: false, number: 0 };
        let mut all = Vec::new();
        loop {
            let (batch, end) = lines.next_batch();
            let is_last = end != End::Full;
            all.push((batch, end, lines.number));
            if is_last {
                return all;
            }
        }
    }

    #[test]
    fn lines_before_a_malformed_one_are_a_batch() {
        let text = [
            r#"{"key":"b","value":"1"}"#,
            "",
            "{\"key\":\"a\",\"value\":\"\"}\r",
            r#"{"key":"b","value":"2"}"#,
            "oops",
        ];
        let pairs = BTreeMap::from([("a".into(), "".into()), ("b".into(), "2".into())]);
        let end = End::Malformed("expected value at column 1".to_owned());
        assert_eq!(
            batches(text.join("\n").as_bytes()),
            [(Batch { pairs, lines: 3, ..Batch::default() }, end, 5)]
        );
    }

    #[test]
    fn batches_have_a_limited_size() {
        let value = "x".repeat(BATCH_BYTES / 4);
        let line = |key: &str| format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n");
        let text = ["a", "b", "c", "d", "e"].map(line).concat();
        let found = batches(text.trim_end().as_bytes());
        let sizes: Vec<_> =
            found.iter().map(|(batch, end, number)| (batch.lines, end, *number)).collect();
        assert_eq!(sizes, [(4, &End::Full, 4), (1, &End::Input, 5)]);
    }

    #[test]
    fn a_line_without_an_end_does_not_fill_the_memory() {
        struct Endless;
        impl std::io::Read for Endless {
            fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
                buffer.fill(b' ');
                Ok(buffer.len())
            }
        }
        let mut input = std::io::BufReader::new(Endless);
        let (_, end) = Lines { input: &mut input, is_raw: false, number: 0 }.next_batch();
        assert_eq!(end, End::Malformed("it is longer than 64 MiB".to_owned()));
    }
}
