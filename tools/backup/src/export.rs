//! Writes the keys of a range as lines of JSON.
//!
//! The export reads one page after the other, so it needs the memory of one page. All pages are read at one timestamp.
//! The export sets a service safe point there. If that expires, stores reject the reads, and the export fails.

use std::io::{self, ErrorKind, Write};

use bytes::Bytes;
use tinykv_client::Client;

use crate::cluster::Source;
use crate::pages::{PAGE_BYTES, Pages, explain};
use crate::service_safe_point::{LEASE, ServiceSafePoint};
use crate::{Error, Kind, Progress, Report, Result, line, marker};

/// Progress is reported after this many pages.
const PROGRESS_EVERY: u64 = 16;

/// Writes all keys from the first one of `range` up to, but not including, the second one. Returns their number.
///
/// Without `only`, the raw keys follow the transactional ones.
/// Raw keys have no versions: each one is written as it was at some moment during the export.
pub async fn export(
    client: &Client,
    only: Option<Kind>,
    range: (Bytes, Bytes),
    out: &mut (dyn Write + Send),
    progress: Progress<'_>,
) -> Result<u64> {
    let timestamp = client.timestamp().await?;
    let service_safe_point = ServiceSafePoint::of_export(client, timestamp);
    // The limit on service safe points may be reached. A short export needs none.
    let _ = service_safe_point.set(LEASE).await;
    let mut renewal = service_safe_point.clone().renew(LEASE);
    let write = async {
        marker::check_none_at(client, timestamp).await?;
        let mut keys = 0;
        for kind in [Kind::Transactional, Kind::Raw] {
            if only.is_none_or(|only| only == kind) {
                let pages =
                    Pages::new(Source::new(client, kind, timestamp), range.clone(), PAGE_BYTES);
                keys += write_lines(pages, kind, out, progress).await?;
            }
        }
        // A restore may have begun in the meantime, and raw keys would include its writes.
        marker::check_none(client).await?;
        Ok(keys)
    };
    let written = write.await;
    renewal.shutdown().await;
    service_safe_point.release().await;
    match written {
        Ok(keys) => Ok(keys),
        Err(error) => Err(explain(client, timestamp, error, "export").await),
    }
}

async fn write_lines(
    mut pages: Pages,
    kind: Kind,
    out: &mut (dyn Write + Send),
    progress: Progress<'_>,
) -> Result<u64> {
    let mut keys = 0;
    let mut count = 0;
    let mut lines = Vec::new();
    while let Some(page) = pages.next().await? {
        lines.clear();
        for pair in &page.pairs {
            line::write(&mut lines, pair, kind == Kind::Raw);
        }
        match out.write_all(&lines).and_then(|()| out.flush()) {
            // The reader has closed the pipe, as `head` does.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(keys),
            written => written.map_err(|error| rejected(&error))?,
        }
        keys += page.pairs.len() as u64;
        count += 1;
        if count % PROGRESS_EVERY == 0 {
            progress(Report::Status(format!("{keys} keys")));
        }
    }
    Ok(keys)
}

fn rejected(error: &io::Error) -> Error {
    let what = format!("cannot write the export: {error}");
    Error::rejected(what, "check the space and the permissions there, and run the export again")
}
