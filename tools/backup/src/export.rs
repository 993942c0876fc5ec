//! Writes the keys of a range as lines of JSON.
//!
//! The export reads one page after the other, so it needs the memory of one page. All pages are read at one timestamp.
//! The export sets a service safe point there. If that expires, stores reject the reads, and the export fails.

use std::io::{self, ErrorKind, Write};

use tinykv_client::{Client, KeyRange, Timestamp};

use crate::cluster::Source;
use crate::history::{History, check_timestamp};
use crate::pages::{PAGE_BYTES, Pages, explain};
use crate::service_safe_point::{LEASE, ServiceSafePoint};
use crate::{Error, Kind, Progress, Report, Result, line, marker};

/// Progress is reported after this many pages.
const PROGRESS_EVERY: u64 = 16;

const USE_A_BACKUP: &str =
    "choose a later time, or restore a backup into a scratch cluster, and export from there";

/// Writes all keys of a range. Returns their number.
///
/// Without `only`, the raw keys follow the transactional ones.
/// Raw keys have no versions: each one is written as it was at some moment during the export.
///
/// With `at`, the keys are those of that timestamp. No page is written unless the stores still have its whole history.
pub async fn export(
    client: &Client,
    only: Option<Kind>,
    at: Option<Timestamp>,
    range: KeyRange,
    out: &mut (dyn Write + Send),
    progress: Progress<'_>,
) -> Result<u64> {
    let now = client.timestamp().await?;
    let timestamp = at.unwrap_or(now);
    check_timestamp(timestamp, now)?;
    let service_safe_point = ServiceSafePoint::of_export(client, now, timestamp);
    let safe_point = service_safe_point.set(LEASE).await;
    let history = at.map(|since| History { client: client.clone(), since, advice: USE_A_BACKUP });
    let mut renewal = service_safe_point.clone().renew(LEASE);
    let write = async {
        // The limit on service safe points may be reached. A short export of the present needs none.
        if let Some(history) = &history {
            history.check_safe_point(safe_point?)?;
            history.check_choice(&range).await?;
        }
        marker::check_none_at(client, timestamp).await?;
        let mut keys = 0;
        for kind in [Kind::Transactional, Kind::Raw] {
            if only.is_none_or(|only| only == kind) {
                let source = Source::new(client, kind, timestamp);
                keys += write_lines(source, range.clone(), history.as_ref(), out, progress).await?;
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
    source: Source,
    mut rest: KeyRange,
    history: Option<&History>,
    out: &mut (dyn Write + Send),
    progress: Progress<'_>,
) -> Result<u64> {
    let is_raw = matches!(source, Source::Raw(_));
    let mut pages = Pages::new(source, (rest.start.clone(), rest.end.clone()), PAGE_BYTES);
    let mut keys = 0;
    let mut count = 0;
    let mut lines = Vec::new();
    while let Some(page) = pages.next().await? {
        let end = page.next.unwrap_or_else(|| rest.end.clone());
        let start = std::mem::replace(&mut rest.start, end.clone());
        if let Some(history) = history {
            history.check(&KeyRange { start, end }).await?;
        }
        lines.clear();
        for pair in &page.pairs {
            line::write(&mut lines, pair, is_raw);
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
