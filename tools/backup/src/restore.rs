//! Writes the data of a backup into a cluster.
//!
//! All files are verified first, so a corrupt backup leaves the cluster as it is.
//!
//! Several tasks each restore one file at a time: they read it, verify it, and write it into a region of its own, whose
//! stores ingest it. The files of an incremental backup follow when all files of the backup before are written.

use std::collections::BTreeSet;

use proto::RegionId;
use tinykv_client::Client;
use tokio::task::{JoinSet, spawn_blocking};

use crate::chain::{self, Link, Restored};
use crate::location::Location;
use crate::marker::{self, Marker};
use crate::save::finished;
use crate::scatter::{scatter, split};
use crate::target::{Change, Target};
use crate::{Corrupt, DataFile, Error, Progress, Report, Result, directory};

/// The number of files that are restored concurrently. Each of them is in memory.
const WRITERS: usize = 4;

/// Progress is reported after this many files.
const PROGRESS_EVERY: usize = 16;

/// The settings of a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Restore the other files if some are corrupt.
    pub skip_corrupt: bool,
}

/// Writes the data of a backup into a cluster, after the data of its base backups. Calling it again resumes an
/// interrupted restore.
pub async fn restore(
    client: &Client,
    location: &Location,
    options: Options,
    progress: Progress<'_>,
) -> Result<Restored> {
    let links = chain::open(location)?;
    let newest = links.last().expect("a chain has a full backup");
    let manifest = &newest.manifest;
    if !options.skip_corrupt {
        let done = marker::peek(client, manifest).await?;
        let all = links.clone();
        let corrupt = finished(spawn_blocking(move || chain::corrupt(&all, done)).await)?;
        if let Some(first) = corrupt.into_iter().next() {
            return Err(Box::new(first).into());
        }
        progress(Report::Notice("verified".to_owned()));
    }
    let (marker, restored) = Marker::take(client, manifest).await?;
    let target = Target { client: client.clone(), marker: Some(marker.clone()) };
    let total = links.iter().map(|link| link.files_for(newest).len()).sum();
    let ahead = BTreeSet::new();
    let missing = Vec::new();
    let mut files = Files { target, options, total, restored, ahead, missing };
    // From here on, the cluster may contain keys of the restore.
    marker.advance(restored).await?;
    let mut first = 0;
    for link in &links {
        // The next backup overwrites keys of this one.
        files.restore(link, newest, first, progress).await?;
        first += link.files_for(newest).len();
    }
    marker.check_losses().await?;
    marker.remove().await?;
    Ok(Restored::new(links, files.missing))
}

/// The files of all backups of a chain, in order, and the progress of the restore.
struct Files {
    target: Target,
    options: Options,
    total: usize,
    /// The number of files before the first one that is not restored. A later restore continues there.
    restored: usize,
    /// Later files that have completed out of order.
    ahead: BTreeSet<usize>,
    missing: Vec<Corrupt>,
}

impl Files {
    /// Restores one backup. `first` is the number of files before its own.
    async fn restore(
        &mut self,
        link: &Link,
        newest: &Link,
        first: usize,
        progress: Progress<'_>,
    ) -> Result<()> {
        let files = link.files_for(newest).into_iter().enumerate();
        let mut files = files.skip(self.restored.saturating_sub(first)).peekable();
        let is_empty = first == 0;
        let mut running = JoinSet::new();
        let missing_before = self.missing.len();
        loop {
            while running.len() < WRITERS
                && let Some((index, file)) = files.next()
            {
                let target = self.target.clone();
                let location = link.location.clone();
                let region = match files.peek() {
                    Some((_, next)) if is_empty => split(&target.client, &file, next).await,
                    Some(_) | None => None,
                };
                running.spawn(async move {
                    if let Some(region) = region {
                        scatter(&target.client, RegionId::new(region)).await;
                    }
                    (index, restore_file(target, location, file).await)
                });
            }
            let Some(done) = running.join_next().await else { break };
            match finished(done) {
                (index, Ok(notice)) => {
                    self.ahead.insert(first + index);
                    notice.into_iter().for_each(&mut *progress);
                }
                (_, Err(Error::Corrupt(corrupt))) if self.options.skip_corrupt => {
                    self.missing.push(*corrupt);
                }
                (_, Err(error)) => return Err(error),
            }
            self.advance(progress).await?;
        }
        self.missing[missing_before..].sort_by_key(|corrupt| corrupt.file.first.clone());
        Ok(())
    }

    /// Records the progress in the cluster, and reports it.
    async fn advance(&mut self, progress: Progress<'_>) -> Result<()> {
        let before = self.restored;
        while self.ahead.remove(&self.restored) {
            self.restored += 1;
        }
        if self.restored > before
            && let Some(marker) = &self.target.marker
        {
            marker.advance(self.restored).await?;
        }
        let done = self.restored + self.ahead.len() + self.missing.len();
        if done == self.total || done.is_multiple_of(PROGRESS_EVERY) {
            progress(Report::Status(format!("{done} of {} files", self.total)));
        }
        Ok(())
    }
}

/// Restores a file, after it has been verified.
async fn restore_file(
    target: Target,
    location: Location,
    file: DataFile,
) -> Result<Option<Report>> {
    let change = match (file.is_raw, file.is_deleted) {
        (true, _) => Change::RawPut,
        (false, false) => Change::Put,
        (false, true) => Change::Delete,
    };
    let read = spawn_blocking(move || directory::read(&location, &file));
    let pairs = finished(read.await)?.into_iter().flatten().collect();
    target.write(change, pairs).await
}
