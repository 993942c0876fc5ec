//! Backup retention: a directory of backups, of which only the newest are kept.
//!
//! Each backup is in a directory that is named by its time in UTC, so the names sort by age. With two backups to keep:
//!
//! ```text
//!   tinykv/
//!     .lock                        one backup at a time
//!     2026-12-21T02-00-07.512Z/    deleted when the new backup is verified
//!     2026-12-22T02-00-03.118Z/
//!     2026-12-23T02-00-05.904Z/    the new backup
//!     photos/                      never touched
//! ```
//!
//! On demand, most backups are incremental: each contains the changes since the one before. Every seventh is full, so
//! that a corrupt file affects few backups, and old ones can be deleted.
//!
//! # Guarantees
//!
//! - A backup counts as complete only after it has been read back and verified. Older ones are deleted later.
//! - A corrupt backup is not used as a base, and does not count towards `keep`.
//! - The base of another backup is never deleted, whatever the name of that backup is.
//! - Only a directory with such a name is deleted, and only if it contains nothing but a backup of the same cluster.
//!   Symbolic links are not followed.
//! - The remains of an interrupted backup are deleted by the next one, because nothing can be restored from them. So
//!   are the remains of an interrupted deletion.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use rpc::Cluster as _;
use tinykv_client::{Client, Timestamp};

use crate::chain::Link;
use crate::cluster::has_keys;
use crate::directory::{self, State};
use crate::location::{Entry, Location, Lock};
use crate::plan::Plan;
use crate::save::write_once;
use crate::service_safe_point::{LEASE, ServiceSafePoint};
use crate::{Content, Error, Manifest, Progress, Report, Result, chain};

/// Every n-th backup is full, even if the others are incremental.
const FULL_EVERY: usize = 7;

/// How many of the kept backups are read in full before a deletion. Reading all of them every night would take too
/// long, so of the older ones only the manifests and the lengths of the files are checked.
const VERIFIED_MAX: usize = 7;

/// The file that is locked while a backup runs.
const LOCK: &str = ".lock";

/// The result of a backup into a series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    /// The manifest of the new backup.
    pub manifest: Manifest,
    /// The directory of the new backup.
    pub path: PathBuf,
    /// The number of old backups that were deleted.
    pub deleted: usize,
}

/// Makes a backup in a new directory inside `location`, and verifies it. Then deletes the oldest backups beyond `keep`,
/// except those that others are based on.
///
/// With `is_incremental`, the backup contains only the changes since the last one, if this is possible. `rate` limits
/// the bytes per second.
pub async fn save_and_keep(
    client: &Client,
    location: &Location,
    keep: NonZeroUsize,
    is_incremental: bool,
    rate: Option<u64>,
    progress: Progress<'_>,
) -> Result<Saved> {
    let series = Series::open(location)?;
    series.delete_incomplete(progress)?;
    let last = series.last(client.scheduler().cluster_id())?;
    let base = last.as_ref().filter(|last| is_incremental && may_continue(last, keep));
    let (name, manifest) = series.save_next(client, base, is_incremental, rate, progress).await?;
    progress(Report::Notice("verified".to_owned()));
    if let Some(last) = last
        && manifest.since.is_none()
    {
        // No backup will be based on the last one.
        ServiceSafePoint::of_chain(client, last.manifest.timestamp).release().await;
    }
    // An incremental backup without keys may also mean that nothing has changed.
    let deleted =
        if manifest.pairs() == 0 && (manifest.since.is_none() || !has_keys(client).await?) {
            // The cluster may be new, after the loss of the one with the data.
            progress(Report::Notice(
                "the cluster has no keys, so no older backup is deleted".to_owned(),
            ));
            0
        } else {
            series.delete_old(&name, manifest.cluster, keep, progress)?
        };
    Ok(Saved { manifest, path: location.path().join(name), deleted })
}

/// Returns whether the chain of the last backup may become longer.
fn may_continue(last: &Link, keep: NonZeroUsize) -> bool {
    chain::open(&last.location).is_ok_and(|links| links.len() < keep.get().min(FULL_EVERY))
}

/// Verifies backups, and reads the files that they share only once.
#[derive(Default)]
struct Verifier {
    /// The directory and the number of each file that was found intact.
    intact: BTreeSet<(String, u32)>,
}

impl Verifier {
    /// Fails unless a backup can be restored. Without `is_read`, a file counts as intact if it has its length.
    fn check(&mut self, location: &Location, is_read: bool) -> Result<()> {
        let links = chain::open(location)?;
        let newest = links.last().expect("a chain has a full backup");
        for link in &links {
            if !is_read {
                directory::check_lengths(&link.location, &link.manifest)?;
                continue;
            }
            for file in link.files_for(newest) {
                let name = (link.location.name(), file.number);
                if !self.intact.contains(&name) {
                    directory::read(&link.location, &file)?;
                    self.intact.insert(name);
                }
            }
        }
        Ok(())
    }
}

/// Returns the name of a backup that begins at this time.
fn name_of(timestamp: Timestamp) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(timestamp.physical_ms());
    // Other systems do not allow colons in names.
    humantime::format_rfc3339_millis(time).to_string().replace(':', "-")
}

/// Returns whether a directory has the name of a backup.
pub(crate) fn is_name(name: &str) -> bool {
    let Some((date, time)) = name.split_once('T') else { return false };
    let form = "00-00-00.000Z";
    time.len() == form.len()
        && humantime::parse_rfc3339(&format!("{date}T{}", time.replace('-', ":"))).is_ok()
}

/// A directory of backups. No other process makes or deletes one of them at the same time.
struct Series {
    location: Location,
    lock: Box<dyn Lock>,
}

impl Series {
    fn open(location: &Location) -> Result<Self> {
        match location.lock(LOCK) {
            Ok(lock) => Ok(Series { location: location.clone(), lock }),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                let what = format!("another backup into {location} is running");
                Err(Error::rejected(what, location.advice(error.kind())))
            }
            Err(error) => Err(location.join(LOCK).error("lock", &error)),
        }
    }

    fn list(&self) -> Result<Vec<Entry>> {
        self.location.list().map_err(|error| self.location.error("read", &error))
    }

    /// Returns the names of the directories that are named like a backup, oldest first.
    fn names(&self) -> Result<Vec<String>> {
        let entries = self.list()?.into_iter().filter(|entry| entry.is_directory);
        let names = entries.filter_map(|entry| entry.name.into_string().ok());
        let mut names: Vec<String> = names.filter(|name| is_name(name)).collect();
        names.sort();
        Ok(names)
    }

    /// Deletes what interrupted backups have left. A failure does not prevent the new backup.
    fn delete_incomplete(&self, progress: Progress<'_>) -> Result<()> {
        for name in self.names()? {
            let location = self.location.join(&name);
            if matches!(directory::state(&location), Ok(State::Incomplete)) {
                progress(Report::Notice(match directory::delete(&location) {
                    Ok(()) => format!("deleted the incomplete backup {name}"),
                    Err(error) => format!("cannot delete the incomplete backup {name}: {error}"),
                }));
            }
        }
        Ok(())
    }

    /// Makes the next backup: an incremental one on `base`, or a full one if this is impossible. Returns its name.
    async fn save_next(
        &self,
        client: &Client,
        mut base: Option<&Link>,
        is_continued: bool,
        rate: Option<u64>,
        progress: Progress<'_>,
    ) -> Result<(String, Manifest)> {
        loop {
            let name = name_of(client.timestamp().await?);
            let new = self.location.join(&name);
            let content =
                base.map_or(Content::Present, |base| Content::Since(base.location.path()));
            let saved = match Plan::new(client, &self.location, content, LEASE, progress).await {
                Ok(plan) => {
                    let saved = write_once(&plan, &new, rate, progress).await;
                    if saved.is_ok() {
                        plan.complete(is_continued, progress).await;
                    }
                    plan.end().await;
                    saved
                }
                Err(error) => Err(error),
            };
            match saved {
                Ok(manifest) => return Ok((name, manifest)),
                Err(error) if base.is_some() => {
                    progress(Report::Notice(format!("this backup is full: {}", error.reason())));
                    self.delete_incomplete(progress)?;
                    base = None;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the newest backup of a cluster.
    fn last(&self, cluster: u64) -> Result<Option<Link>> {
        let is_backup = |name: &String| self.why_left_alone(name, cluster).is_none();
        let last = self.names()?.into_iter().rfind(is_backup);
        last.map(|name| Link::open(self.location.join(name))).transpose()
    }

    /// Returns those of the `old` backups that no other backup is based on, newest first.
    fn unneeded(&self, old: &[String]) -> Result<Vec<String>> {
        let places = self.list()?.into_iter().map(|entry| self.location.join(entry.name));
        let places: Vec<Location> = places.collect();
        // Each manifest is read once: it must not be readable in one step, and unreadable in another.
        let readable =
            |location: &Location| Some((location.name(), directory::open(location).ok()?));
        let readable: BTreeMap<String, Manifest> = places.iter().filter_map(readable).collect();
        let interrupted = places.iter().filter_map(directory::base_of_incomplete);
        let mut needed: BTreeSet<String> = interrupted.map(|base| base.id).collect();
        let mut unneeded = Vec::new();
        for pair in self.names()?.windows(2) {
            // A backup that cannot be read now may be based on the one before it.
            if let (Some(before), None) = (readable.get(&pair[0]), readable.get(&pair[1])) {
                needed.insert(before.id());
            }
        }
        let mut all: Vec<(String, Manifest)> = readable.into_iter().collect();
        all.sort_by_key(|(_, manifest)| Reverse(manifest.timestamp));
        for (name, manifest) in all {
            if old.contains(&name) && !needed.contains(&manifest.id()) {
                unneeded.push(name);
            } else if let Some(base) = manifest.since {
                needed.insert(base.id);
            }
        }
        Ok(unneeded)
    }

    /// Returns those of the `old` backups that are older than the newest `keep` which can be restored.
    fn beyond(
        &self,
        mut old: Vec<String>,
        new: &str,
        keep: NonZeroUsize,
        progress: Progress<'_>,
    ) -> Result<Vec<String>> {
        let mut verifier = Verifier::default();
        let mut kept = 1;
        verifier.check(&self.location.join(new), true).map_err(|error| {
            let what = format!("the new backup {new} cannot be restored: {error}");
            Error::rejected(what, "no older backup was deleted; run the backup again")
        })?;
        while kept < keep.get()
            && let Some(name) = old.pop()
        {
            match verifier.check(&self.location.join(&name), kept < VERIFIED_MAX) {
                Ok(()) => kept += 1,
                Err(error) => progress(Report::Notice(format!("{name} is unusable: {error}"))),
            }
        }
        Ok(old)
    }

    /// Deletes the oldest complete backups of a cluster, so that `keep` are left with the new one, and those that they
    /// are based on. Returns how many.
    fn delete_old(
        &self,
        new: &str,
        cluster: u64,
        keep: NonZeroUsize,
        progress: Progress<'_>,
    ) -> Result<usize> {
        self.lock.check().map_err(|error| {
            let what =
                format!("the new backup {new} is complete, but no older one is deleted: {error}");
            Error::rejected(what, "the next backup deletes them")
        })?;
        let mut old = Vec::new();
        for name in self.names()?.into_iter().filter(|name| name != new) {
            match self.why_left_alone(&name, cluster) {
                None => old.push(name),
                Some(reason) => progress(Report::Notice(format!("left {name} alone: {reason}"))),
            }
        }
        // Nothing is read again unless something may be deleted.
        if self.unneeded(&old[..old.len().saturating_sub(keep.get() - 1)])?.is_empty() {
            return Ok(0);
        }
        let unneeded = self.unneeded(&self.beyond(old, new, keep, progress)?)?;
        for name in &unneeded {
            directory::delete(&self.location.join(name)).map_err(|error| {
                let what = format!(
                    "the new backup {new} is complete, but {name} cannot be deleted: {error}"
                );
                Error::rejected(what, "check the permissions, or delete the directory yourself")
            })?;
            progress(Report::Notice(format!("deleted the old backup {name}")));
        }
        Ok(unneeded.len())
    }

    /// Returns why a directory is not a backup of this cluster and must not be deleted, or `None` if it is one.
    fn why_left_alone(&self, name: &str, cluster: u64) -> Option<String> {
        let location = self.location.join(name);
        match directory::state(&location) {
            Ok(State::Complete) => match directory::open(&location) {
                Ok(manifest) if manifest.cluster == cluster => None,
                Ok(manifest) => Some(format!("it is of the cluster {}", manifest.cluster)),
                Err(error) => Some(error.to_string()),
            },
            Ok(State::Incomplete) => Some("it is incomplete".to_owned()),
            Ok(State::Foreign) => Some("it contains other files than those of a backup".to_owned()),
            Err(error) => Some(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::path::Path;

    use super::*;
    use crate::directory::NewDirectory;
    use crate::manifest::Checkpoint;

    const NAMES: [&str; 4] = [
        "2026-12-20T02-00-00.000Z",
        "2026-12-21T02-00-00.000Z",
        "2026-12-22T02-00-00.000Z",
        "2026-12-23T02-00-00.000Z",
    ];

    fn at(path: impl AsRef<Path>) -> Location {
        Location::local(path.as_ref())
    }

    /// Writes a data file. Returns the directory, and the manifest of a full backup.
    fn begin(path: &Path, cluster: u64) -> (NewDirectory, Manifest) {
        let directory = NewDirectory::create(&at(path), &Checkpoint::default()).unwrap();
        let mut writer = directory.data_file().unwrap();
        writer.add(&[("a".into(), "1".into())]).unwrap();
        let files = vec![writer.finish().unwrap()];
        (directory, Manifest { cluster, timestamp: 7, files, ..Manifest::default() })
    }

    fn write(path: &Path, cluster: u64) {
        let (directory, manifest) = begin(path, cluster);
        directory.complete(&manifest).unwrap();
    }

    /// Writes a chain of backups of cluster 1.
    fn write_chain(home: &Path, names: &[&str]) {
        let mut since = None;
        for (name, timestamp) in names.iter().zip(7..) {
            let (directory, manifest) = begin(&home.join(name), 1);
            let manifest = Manifest { timestamp, since, ..manifest };
            directory.complete(&manifest).unwrap();
            since = Some(Link { location: at(home.join(name)), manifest }.as_base());
        }
    }

    fn keep(count: usize) -> NonZeroUsize {
        NonZeroUsize::new(count).unwrap()
    }

    /// Deletes old backups of cluster 1. Returns the names in the directory afterwards.
    fn left_after(path: &Path, new: &str, count: usize) -> Vec<String> {
        let series = Series::open(&at(path)).unwrap();
        series.delete_old(new, 1, keep(count), &mut |_| ()).unwrap();
        series.names().unwrap()
    }

    #[test]
    fn a_name_is_a_time_and_sorts_by_age() {
        let timestamp = |ms| Timestamp::compose(ms, 0).unwrap();
        let names = [1_766_454_000_007, 1_766_454_000_120, 1_798_000_000_000]
            .map(|ms| name_of(timestamp(ms)));
        assert_eq!(names[0], "2025-12-23T01-40-00.007Z");
        assert!(names.is_sorted() && names.iter().all(|name| is_name(name)));
        for other in
            ["monday", "2026-12-23", "2026-12-23T02-00-00Z", "2026-13-23T02-00-00.000Z", "T"]
        {
            assert!(!is_name(other), "{other}");
        }
    }

    #[test]
    fn the_oldest_backups_beyond_the_number_are_deleted() {
        let home = tempfile::tempdir().unwrap();
        for name in NAMES {
            write(&home.path().join(name), 1);
        }
        assert_eq!(left_after(home.path(), NAMES[3], 9), NAMES);
        assert_eq!(left_after(home.path(), NAMES[3], 2), NAMES[2..]);
        // The new one stays, even if the clock was wrong.
        assert_eq!(left_after(home.path(), NAMES[2], 1), NAMES[2..3]);
    }

    #[test]
    fn backups_that_cannot_be_restored_do_not_displace_good_ones() {
        let home = tempfile::tempdir().unwrap();
        let (directory, manifest) = begin(&home.path().join(NAMES[0]), 1);
        directory.complete(&Manifest { timestamp: 1, ..manifest }).unwrap();
        write_chain(home.path(), &NAMES[1..3]);
        write(&home.path().join(NAMES[3]), 1);
        let file = home.path().join(NAMES[1]).join("000001.data");
        let mut content = fs::read(&file).unwrap();
        content[9] ^= 1;
        fs::write(file, content).unwrap();
        assert_eq!(left_after(home.path(), NAMES[3], 2), NAMES);
        assert_eq!(left_after(home.path(), NAMES[3], 1), NAMES[3..]);
    }

    #[test]
    fn only_backups_of_the_same_cluster_count_and_are_deleted() {
        let home = tempfile::tempdir().unwrap();
        let path = |name: &str| home.path().join(name);
        write(&path("monday"), 1);
        write(&path(NAMES[0]), 2);
        write(&path(NAMES[1]), 1);
        fs::write(path(NAMES[1]).join("notes.txt"), "why this one matters").unwrap();
        symlink(path("monday"), path(NAMES[2])).unwrap();
        write(&path(NAMES[3]), 1);
        let new = "2026-12-24T02-00-00.000Z";
        write(&path(new), 1);
        assert_eq!(left_after(home.path(), new, 1), [NAMES[0], NAMES[1], new]);
        assert!(path("monday/manifest").exists() && path(NAMES[2]).is_symlink());
        assert!(path(NAMES[1]).join("manifest").exists());
    }

    #[test]
    fn interrupted_backup_is_cleaned_up() {
        let home = tempfile::tempdir().unwrap();
        let path = |name: &str| home.path().join(name);
        for name in ["monday", NAMES[0]] {
            NewDirectory::create(&at(path(name)), &Checkpoint::default())
                .unwrap()
                .data_file()
                .unwrap();
        }
        write(&path(NAMES[1]), 1);
        // A copy by another process that is still running: its manifest comes last.
        fs::create_dir(path(NAMES[2])).unwrap();
        fs::write(path(NAMES[2]).join("000001.data"), "half").unwrap();
        let series = Series::open(&at(home.path())).unwrap();
        let mut told = Vec::new();
        series.delete_incomplete(&mut |line| told.push(line.into_text())).unwrap();
        assert_eq!(told, [format!("deleted the incomplete backup {}", NAMES[0])]);
        assert_eq!(series.names().unwrap(), NAMES[1..3]);
        assert!(path("monday/manifest.incomplete").exists());
    }

    #[test]
    fn base_of_a_kept_backup_is_kept() {
        let home = tempfile::tempdir().unwrap();
        let path = |name: &str| home.path().join(name);
        let new = "2026-12-24T02-00-00.000Z";
        write_chain(home.path(), &NAMES);
        write(&path(new), 1);
        // The third one is kept, and needs the first two.
        assert_eq!(left_after(home.path(), new, 3), [&NAMES[..], &[new]].concat());
        // A corrupt manifest does not reveal the base of the backup.
        let manifest = path(NAMES[3]).join("manifest");
        let intact = fs::read(&manifest).unwrap();
        fs::write(&manifest, "corrupt").unwrap();
        assert_eq!(left_after(home.path(), new, 1), [&NAMES[..], &[new]].concat());
        fs::write(&manifest, intact).unwrap();
        // An interrupted backup may still be continued.
        let (directory, interrupted) = begin(&path("photos"), 1);
        let since = directory::open(&at(path(NAMES[3]))).unwrap().since;
        let manifest = Manifest { since, ..interrupted };
        directory.record(&Checkpoint { manifest, ..Checkpoint::default() }).unwrap();
        assert_eq!(left_after(home.path(), new, 1), [&NAMES[..3], &[new]].concat());
        fs::remove_dir_all(path("photos")).unwrap();
        // A renamed backup still protects its base.
        fs::rename(path(NAMES[1]), path("renamed")).unwrap();
        assert_eq!(left_after(home.path(), new, 1), [NAMES[0], new]);
        assert_eq!(chain::open(&at(path("renamed"))).unwrap().len(), 2);
    }

    #[test]
    fn a_backup_that_cannot_be_read_back_does_not_count() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join(NAMES[0]);
        let (directory, manifest) = begin(&path, 1);
        directory.verify(&manifest).unwrap();
        fs::write(path.join("000001.data"), "corrupt").unwrap();
        let error = directory.verify(&manifest).unwrap_err().to_string();
        assert!(error.contains("no older backup was deleted"), "{error}");
        assert_eq!(directory::state(&at(&path)).unwrap(), State::Incomplete);
    }

    #[test]
    fn two_backups_at_the_same_time_are_rejected() {
        let home = tempfile::tempdir().unwrap();
        let first = Series::open(&at(home.path())).unwrap();
        let rejected = Series::open(&at(home.path())).map(drop).unwrap_err().to_string();
        assert!(rejected.contains("another backup into"), "{rejected}");
        drop(first);
        Series::open(&at(home.path())).map(drop).unwrap();
        let missing =
            Series::open(&at(home.path().join("away"))).map(drop).unwrap_err().to_string();
        assert!(missing.contains("its disk is mounted"), "{missing}");
    }
}
