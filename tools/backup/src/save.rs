//! Copies the data of a cluster into a directory.
//!
//! Several tasks each read one region at a time, and write its pages to data files of their own.
//!
//! A [service safe point](crate::service_safe_point) protects the versions meanwhile. If the safe point passes the
//! timestamp of the backup nevertheless, stores reject its reads. So a backup never misses versions silently.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::Client;
use tokio::task::{JoinError, JoinSet, spawn_blocking};
use tokio::time::Instant;

use crate::chain::{self, check_same_parent};
use crate::cluster::{Kind, Source, ranges, transactional};
use crate::data_file::{FILE_BYTES, Pair, Writer};
use crate::directory::{self, NewDirectory, State};
use crate::location::Location;
use crate::manifest::{Checkpoint, DataFile, Key};
use crate::pages::{PAGE_BYTES, Pages, explain, size_of};
use crate::plan::{Content, Plan};
use crate::service_safe_point::RESUMABLE;
use crate::throttle::Throttle;
use crate::{Error, Manifest, Progress, Report, Result, losses, marker, series};

/// Progress is reported after this many regions.
const PROGRESS_EVERY: usize = 16;

/// The checkpoint interval.
const RECORD_EVERY: Duration = Duration::from_secs(5);

/// Copies the data into a new directory. Returns the manifest. `rate` limits the bytes per second.
///
/// An incremental backup must be in the same parent directory as its base.
pub async fn save(
    client: &Client,
    location: &Location,
    content: Content<'_>,
    rate: Option<u64>,
    progress: Progress<'_>,
) -> Result<Manifest> {
    if let Content::Since(base) = content {
        check_same_parent(location, &location.at(base))?;
    }
    let plan = Plan::new(client, location, content, RESUMABLE, progress).await?;
    match begin(&plan, location).await {
        Ok(parts) => {
            let saved = fill(&plan, location, parts, rate, true, progress).await;
            let is_continued = matches!(content, Content::FirstOfChain | Content::Since(_));
            end(plan, location, saved, is_continued, progress).await
        }
        Err(error) => {
            plan.end().await;
            Err(error)
        }
    }
}

/// Resumes a backup that was interrupted.
pub async fn resume(
    client: &Client,
    location: &Location,
    rate: Option<u64>,
    progress: Progress<'_>,
) -> Result<Manifest> {
    let real = location.real().map_err(|error| location.error("use the directory", &error))?;
    if series::is_name(&real.name()) {
        let what = format!("{location} is one of the backups that --keep makes and deletes");
        return Err(Error::rejected(what, "run `backup --keep` again, which starts a new one"));
    }
    let old = NewDirectory::checkpoint(location)?;
    let is_continued = old.manifest.since.is_some();
    let (plan, checkpoint) = Plan::resume(client, &real, old, progress).await?;
    let directory = NewDirectory::take_over(location, &checkpoint)?;
    let saved = fill(&plan, location, Parts { directory, checkpoint }, rate, true, progress).await;
    end(plan, location, saved, is_continued, progress).await
}

/// Removes the service safe point. For a backup that can be resumed, it stays for some more hours.
async fn end(
    plan: Plan,
    location: &Location,
    saved: Result<Manifest>,
    is_continued: bool,
    progress: Progress<'_>,
) -> Result<Manifest> {
    // If the location is unreachable now, the backup may be resumed later.
    let may_continue =
        || directory::state(location).map_or(true, |state| state == State::Incomplete);
    let is_lost = matches!(saved, Err(Error::SnapshotLost(_)));
    if saved.is_err() && !is_lost && may_continue() {
        progress(Report::Notice(
            "what is complete remains; continue this backup with --resume".to_owned(),
        ));
    } else {
        if saved.is_ok() {
            plan.complete(is_continued, progress).await;
        }
        plan.end().await;
    }
    saved
}

/// A directory and its checkpoint.
struct Parts {
    directory: NewDirectory,
    checkpoint: Checkpoint,
}

/// Creates the directory of a backup.
async fn begin(plan: &Plan, location: &Location) -> Result<Parts> {
    // The backup would contain half of the data of an unfinished restore.
    marker::check_none_at(&plan.client, plan.timestamp).await?;
    let checkpoint = plan.checkpoint();
    let directory = NewDirectory::create(location, &checkpoint)?;
    Ok(Parts { directory, checkpoint })
}

/// Writes a backup that cannot be resumed after an interruption.
pub(crate) async fn write_once(
    plan: &Plan,
    location: &Location,
    rate: Option<u64>,
    progress: Progress<'_>,
) -> Result<Manifest> {
    let parts = begin(plan, location).await?;
    fill(plan, location, parts, rate, false, progress).await
}

/// Writes everything that is missing in a directory, and verifies all of it.
async fn fill(
    plan: &Plan,
    location: &Location,
    Parts { directory, mut checkpoint }: Parts,
    rate: Option<u64>,
    is_resumable: bool,
    progress: Progress<'_>,
) -> Result<Manifest> {
    let client = &plan.client;
    let directory = Arc::new(directory);
    let record =
        |checkpoint: &Checkpoint| if is_resumable { directory.record(checkpoint) } else { Ok(()) };
    let read = async {
        read_all(plan, &directory, &mut checkpoint, rate, record, progress).await?;
        // A restore may have begun in the meantime. Raw keys would include its writes, unlike a snapshot.
        if checkpoint.manifest.raw_pairs() > 0 {
            marker::check_none(client).await?;
        }
        Ok(())
    };
    let read = losses::guard(client, plan.losses, read).await;
    let recorded = record(&checkpoint);
    if let Err(error) = read {
        return Err(explain(client, plan.oldest(), error, "backup").await);
    }
    recorded?;
    let location = location.clone();
    let mut manifest = checkpoint.manifest;
    manifest.files.sort_by(|left, right| left.first.cmp(&right.first));
    let complete = move || -> Result<Manifest> {
        if let Some(base) = &manifest.since {
            // Another process may have deleted it in the meantime.
            let location = location.real().map_err(|error| location.error("read", &error))?;
            chain::find(&location, base)?;
        }
        directory.complete(&manifest)?;
        Ok(manifest)
    };
    finished(spawn_blocking(complete).await)
}

/// Reads all ranges that are not done, and writes checkpoints with `record`.
async fn read_all(
    plan: &Plan,
    directory: &Arc<NewDirectory>,
    checkpoint: &mut Checkpoint,
    rate: Option<u64>,
    record: impl Fn(&Checkpoint) -> Result<()>,
    progress: Progress<'_>,
) -> Result<()> {
    let throttle = Arc::new(Throttle::new(rate));
    let ranges = checkpoint.left(ranges(&plan.client).await?);
    let total = ranges.len();
    let mut done = 0_usize;
    let mut recorded = None::<Instant>;
    record(checkpoint)?;
    let mut ranges = ranges.into_iter();
    let mut running = JoinSet::new();
    loop {
        while running.len() < throttle.readers()
            && let Some(range) = ranges.next()
        {
            let sources = [plan.source(), Source::new(&plan.client, Kind::Raw, plan.timestamp)];
            let directory = Arc::clone(directory);
            let throttle = Arc::clone(&throttle);
            running.spawn(async move {
                let files = read_region(sources, &range, &directory, &throttle).await;
                (range, files)
            });
        }
        let Some(read) = running.join_next().await else { break };
        let ((start, end), files) = finished(read);
        checkpoint.manifest.files.extend(files?);
        checkpoint.done.push((Key(start), Key(end)));
        done += 1;
        if throttle.is_limited() || recorded.is_none_or(|at| at.elapsed() >= RECORD_EVERY) {
            record(checkpoint)?;
            recorded = Some(Instant::now());
        }
        if done == total || done.is_multiple_of(PROGRESS_EVERY) {
            let pairs = checkpoint.manifest.pairs();
            let mib = checkpoint.manifest.bytes() >> 20;
            progress(Report::Status(format!("{done} of {total} regions: {pairs} keys, {mib} MiB")));
        }
    }
    Ok(())
}

/// Writes the keys of both kinds that are between two region boundaries.
async fn read_region(
    sources: [Source; 2],
    boundaries: &(Bytes, Bytes),
    directory: &Arc<NewDirectory>,
    throttle: &Throttle,
) -> Result<Vec<DataFile>> {
    let mut files = Vec::new();
    for source in sources {
        let (range, least, is_raw) = match source {
            Source::Transactional(_) => (transactional(boundaries), throttle.page_bytes(), false),
            // A store that scans for changes reads much more than it returns.
            Source::Changes(..) => (transactional(boundaries), PAGE_BYTES, false),
            Source::Raw(_) => (Some(boundaries.clone()), 0, true),
        };
        let Some(range) = range else { continue };
        let outputs = [false, true].map(|is_deleted| Output::new(directory, is_deleted));
        let pages = Pages::new(source, range, throttle.page_bytes());
        let written = read_range(pages, throttle, least, outputs).await?;
        files.extend(written.into_iter().map(|file| DataFile { is_raw, ..file }));
    }
    Ok(files)
}

/// Writes the keys of a range into one output, and the deleted ones into the other. The throttle charges at least
/// `least` bytes for each page.
async fn read_range(
    mut pages: Pages,
    throttle: &Throttle,
    least: usize,
    outputs: [Output; 2],
) -> Result<Vec<DataFile>> {
    let [mut written, mut deleted] = outputs;
    while let Some(page) = pages.next().await? {
        throttle.consume(least.max(size_of(&page.pairs))).await;
        let add = move || Ok::<_, Error>((written.add(&page.pairs)?, deleted.add(&page.deleted)?));
        (written, deleted) = finished(spawn_blocking(add).await)?;
    }
    let finish = move || Ok([written.end_file()?.files, deleted.end_file()?.files].concat());
    finished(spawn_blocking(finish).await)
}

/// Returns the result of a task, or resumes its panic. The tasks are never aborted.
pub(crate) fn finished<T>(done: Result<T, JoinError>) -> T {
    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// The data files of one range.
struct Output {
    directory: Arc<NewDirectory>,
    /// Whether the keys are deleted.
    is_deleted: bool,
    /// The file that is not full yet.
    current: Option<Writer>,
    files: Vec<DataFile>,
}

impl Output {
    fn new(directory: &Arc<NewDirectory>, is_deleted: bool) -> Self {
        Output { directory: Arc::clone(directory), is_deleted, current: None, files: Vec::new() }
    }

    /// Adds a page. A range without keys has no file.
    fn add(mut self, pairs: &[Pair]) -> Result<Self> {
        if pairs.is_empty() {
            return Ok(self);
        }
        let mut writer = match self.current.take() {
            Some(writer) => writer,
            None => self.directory.data_file()?,
        };
        writer.add(pairs).map_err(|error| self.directory.write_error(&error))?;
        let is_full = writer.bytes() >= FILE_BYTES;
        self.current = Some(writer);
        if is_full { self.end_file() } else { Ok(self) }
    }

    fn end_file(mut self) -> Result<Self> {
        if let Some(writer) = self.current.take() {
            let file = writer.finish().map_err(|error| self.directory.write_error(&error))?;
            self.files.push(DataFile { is_deleted: self.is_deleted, ..file });
        }
        Ok(self)
    }
}
