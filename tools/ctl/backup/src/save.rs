//! Copies the data of a cluster into a folder.
//!
//! Several tasks each read one region at a time, and write its pages to data files of their own.
//!
//! The scheduler holds the safe point meanwhile ([`crate::plan`]). If the safe point passes the timestamp of the backup
//! nevertheless, stores refuse its reads. So a backup never misses versions silently.

use std::sync::Arc;
use std::time::Duration;

use tinykv_client::Client;
use tokio::task::{JoinError, JoinSet, spawn_blocking};
use tokio::time::Instant;

use crate::chain::{self, check_same_parent};
use crate::cluster::ranges;
use crate::data_file::{FILE_BYTES, Pair, Writer};
use crate::folder::{self, NewFolder, State};
use crate::manifest::{Begun, DataFile, Key};
use crate::pace::Pace;
use crate::pages::{PAGE_BYTES, Pages, explain, size_of};
use crate::place::Place;
use crate::plan::{Content, Plan};
use crate::{Error, Kind, Manifest, Progress, Report, Result, mark, series};

/// After how many regions there is a line about the progress.
const PROGRESS_EVERY: usize = 16;

/// How often the folder records what is complete.
const RECORD_EVERY: Duration = Duration::from_secs(5);

/// Copies the data into a new folder. Returns the manifest. `rate` limits the bytes per second.
///
/// An incremental backup belongs into the same parent folder as the one that it continues.
pub async fn save(
    client: &Client,
    place: &Place,
    content: Content<'_>,
    rate: Option<u64>,
    progress: Progress<'_>,
) -> Result<Manifest> {
    if let Content::Since(base) = content {
        check_same_parent(place, &place.at(base))?;
    }
    let plan = Plan::new(client, place, content).await?;
    match begin(&plan, place).await {
        Ok(parts) => {
            let saved = fill(&plan, place, parts, rate, false, progress).await;
            end(&plan, place, saved, progress).await
        }
        Err(error) => {
            plan.end(false, false, progress).await;
            Err(error)
        }
    }
}

/// Continues a backup that was interrupted.
pub async fn resume(
    client: &Client,
    place: &Place,
    rate: Option<u64>,
    progress: Progress<'_>,
) -> Result<Manifest> {
    let real = place.real().map_err(|error| place.error("use the folder", &error))?;
    if series::is_name(&real.name()) {
        let what = format!("{place} is one of the backups that --keep makes and deletes");
        return Err(Error::refused(what, "run `backup --keep` again, which begins anew"));
    }
    let (folder, begun) = NewFolder::reopen(place)?;
    if let Some(base) = &begun.manifest.since {
        chain::find(&real, base)?;
    }
    let plan = Plan::again(client, &begun.manifest).await?;
    folder.take_over(&begun)?;
    let files = begun.manifest.files.len();
    progress(Report::Notice(format!(
        "continuing after {files} files, {} MiB",
        begun.manifest.bytes() >> 20
    )));
    let saved = fill(&plan, place, (folder, begun), rate, false, progress).await;
    end(&plan, place, saved, progress).await
}

/// Ends the hold of the safe point. For a backup that can be continued, it lasts some hours more.
async fn end(
    plan: &Plan,
    place: &Place,
    saved: Result<Manifest>,
    progress: Progress<'_>,
) -> Result<Manifest> {
    // If the place is out of reach now, the backup may be continued later.
    let may_continue = || folder::state(place).map_or(true, |state| state == State::Incomplete);
    if saved.is_err() && may_continue() {
        if plan.kind == Kind::Transactional {
            progress(Report::Notice(
                "what is complete remains; continue this backup with --resume".to_owned(),
            ));
        }
        plan.pause().await;
    } else {
        plan.end(saved.is_ok(), plan.since.is_some(), progress).await;
    }
    saved
}

/// A folder, and what is complete in it.
type Parts = (NewFolder, Begun);

/// Creates the folder of a backup.
async fn begin(plan: &Plan, place: &Place) -> Result<Parts> {
    // The backup would contain half of the data of an unfinished restore.
    mark::check_none(&plan.source()).await?;
    let begun = Begun { manifest: plan.manifest(), done: Vec::new(), resumed: 0 };
    Ok((NewFolder::create(place)?, begun))
}

/// Writes a backup, and verifies it before it counts as complete.
pub(crate) async fn write_verified(
    plan: &Plan,
    place: &Place,
    rate: Option<u64>,
    progress: Progress<'_>,
) -> Result<Manifest> {
    let parts = begin(plan, place).await?;
    fill(plan, place, parts, rate, true, progress).await
}

/// Writes everything that is missing in a folder. A backup that is verified is not continued after an interruption.
async fn fill(
    plan: &Plan,
    place: &Place,
    (folder, mut begun): Parts,
    rate: Option<u64>,
    is_verified: bool,
    progress: Progress<'_>,
) -> Result<Manifest> {
    let (client, folder) = (&plan.client, Arc::new(folder));
    let record = |begun: &Begun| if is_verified { Ok(()) } else { folder.record(begun) };
    let read = async {
        read_all(plan, &folder, &mut begun, (&record, &Arc::new(Pace::new(rate))), progress)
            .await?;
        // A restore may have begun in the meantime. Only a snapshot does not show its writes.
        mark::check_none(&plan.source()).await
    };
    let read = read.await;
    let recorded = record(&begun);
    if let Err(error) = read {
        return Err(explain(client, plan.oldest(), error, "backup").await);
    }
    recorded?;
    let (place, mut manifest) = (place.clone(), begun.manifest);
    manifest.files.sort_by(|left, right| left.first.cmp(&right.first));
    let complete = move || -> Result<Manifest> {
        if let Some(base) = &manifest.since {
            // Another program may have deleted it in the meantime.
            let place = place.real().map_err(|error| place.error("read", &error))?;
            chain::find(&place, base)?;
        }
        if is_verified {
            folder.verify(&manifest)?;
        }
        folder.complete(&manifest)?;
        Ok(manifest)
    };
    let manifest = finished(spawn_blocking(complete).await)?;
    if is_verified {
        progress(Report::Notice("verified".to_owned()));
    }
    Ok(manifest)
}

/// Records how far a backup has come, for its continuation.
type Record<'a> = &'a (dyn Fn(&Begun) -> Result<()> + Sync);

/// Reads all ranges that are not done, and records them.
async fn read_all(
    plan: &Plan,
    folder: &Arc<NewFolder>,
    begun: &mut Begun,
    (record, pace): (Record<'_>, &Arc<Pace>),
    progress: Progress<'_>,
) -> Result<()> {
    let ranges = begun.left(ranges(&plan.client, plan.kind).await?);
    let (total, mut done, mut recorded) = (ranges.len(), 0_usize, None::<Instant>);
    record(begun)?;
    let (mut ranges, mut running) = (ranges.into_iter(), JoinSet::new());
    // A store that looks for changes reads much more than it returns.
    let least = if plan.since.is_some() { PAGE_BYTES } else { pace.page_bytes() };
    loop {
        while running.len() < pace.readers()
            && let Some(range) = ranges.next()
        {
            let outputs = [false, true].map(|is_deleted| Output::new(folder, is_deleted));
            let pages = Pages::new(plan.source(), range.clone(), pace.page_bytes());
            let pace = Arc::clone(pace);
            running.spawn(async move { (range, read_range(pages, &pace, least, outputs).await) });
        }
        let Some(read) = running.join_next().await else { break };
        let ((start, end), files) = finished(read);
        begun.manifest.files.extend(files?);
        begun.done.push((Key(start), Key(end)));
        done += 1;
        if pace.is_limited() || recorded.is_none_or(|at| at.elapsed() >= RECORD_EVERY) {
            record(begun)?;
            recorded = Some(Instant::now());
        }
        if done == total || done.is_multiple_of(PROGRESS_EVERY) {
            let (pairs, mib) = (begun.manifest.pairs(), begun.manifest.bytes() >> 20);
            progress(Report::Status(format!("{done} of {total} regions: {pairs} keys, {mib} MiB")));
        }
    }
    Ok(())
}

/// Writes the keys of a range into one output, and the deleted ones into the other. Each page counts as `least` bytes at
/// least.
async fn read_range(
    mut pages: Pages,
    pace: &Pace,
    least: usize,
    outputs: [Output; 2],
) -> Result<Vec<DataFile>> {
    let [mut written, mut deleted] = outputs;
    while let Some(page) = pages.next().await? {
        pace.pay(least.max(size_of(&page.pairs))).await;
        let add = move || -> Result<(Output, Output)> {
            Ok((written.add(&page.pairs)?, deleted.add(&page.deleted)?))
        };
        (written, deleted) = finished(spawn_blocking(add).await)?;
    }
    let finish =
        move || -> Result<Vec<DataFile>> { Ok([written.finish()?, deleted.finish()?].concat()) };
    finished(spawn_blocking(finish).await)
}

/// Returns the result of a task, or continues its panic. The tasks are never aborted.
pub(crate) fn finished<T>(done: Result<T, JoinError>) -> T {
    match done {
        Ok(value) => value,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// The data files of one range.
struct Output {
    folder: Arc<NewFolder>,
    /// Whether the keys are deleted.
    is_deleted: bool,
    /// The file that is not full yet.
    current: Option<Writer>,
    files: Vec<DataFile>,
}

impl Output {
    fn new(folder: &Arc<NewFolder>, is_deleted: bool) -> Self {
        Output { folder: Arc::clone(folder), is_deleted, current: None, files: Vec::new() }
    }

    /// Adds a page. A range without keys has no file.
    fn add(mut self, pairs: &[Pair]) -> Result<Self> {
        if pairs.is_empty() {
            return Ok(self);
        }
        let mut writer = match self.current.take() {
            Some(writer) => writer,
            None => self.folder.data_file()?,
        };
        writer.add(pairs).map_err(|error| self.folder.write_error(&error))?;
        let is_full = writer.bytes() >= FILE_BYTES;
        self.current = Some(writer);
        if is_full { self.end_file() } else { Ok(self) }
    }

    fn end_file(mut self) -> Result<Self> {
        if let Some(writer) = self.current.take() {
            let file = writer.finish().map_err(|error| self.folder.write_error(&error))?;
            self.files.push(DataFile { is_deleted: self.is_deleted, ..file });
        }
        Ok(self)
    }

    fn finish(self) -> Result<Vec<DataFile>> {
        Ok(self.end_file()?.files)
    }
}
