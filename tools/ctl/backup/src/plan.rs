//! What a backup reads, before it begins.
//!
//! A backup reads old versions, and an incremental one also the records of deletes since the backup before. Garbage
//! collection removes both up to the *safe point*. So a backup first asks the scheduler to hold the safe point at the
//! oldest timestamp that it needs:
//!
//! ```text
//!   full backup at 100               hold 100 ──────────── end
//!   incremental backup at 200        hold 100 ─────────────────── hold 200, end 100
//!   incremental backup at 300                                     hold 200 ───────────── hold 300, end 200
//! ```
//!
//! An incremental backup leaves a hold for the next one. The hold ends three days after its timestamp, so that backups
//! which are forgotten, or fail every night, do not fill the stores with old versions. Nothing depends on the hold for
//! its correctness: stores refuse every read before the safe point.

use std::path::Path;
use std::time::Duration;

use tinykv_client::{Client, Timestamp};

use crate::cluster::Source;
use crate::location::Location;
use crate::manifest::Base;
use crate::{Error, Kind, Manifest, Progress, Report, Result, chain};

/// How long after a timestamp the safe point is held there. A daily backup may fail twice, and the next one can still be
/// incremental.
const HOLD: Duration = Duration::from_hours(72);

/// How long the safe point is held for a backup that continues an older one. It is less than the time from one nightly
/// backup to the next, so that garbage can be collected in between if all of them fail.
const RUN: Duration = Duration::from_hours(12);

/// The beginning of the year 2020, in milliseconds since 1970. No cluster has older data.
const YEAR_2020_MS: u64 = 1_577_836_800_000;

/// What a backup contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Content<'a> {
    /// All keys, as they are now.
    #[default]
    Present,
    /// All keys, as they were at a timestamp. Raw keys have no earlier values.
    At(Timestamp),
    /// What has changed since the backup in this folder, which is in the same parent folder as the new one. Raw keys do not show
    /// when they have changed.
    Since(&'a Path),
}

/// A backup that can begin.
pub(crate) struct Plan {
    pub(crate) client: Client,
    pub(crate) kind: Kind,
    pub(crate) timestamp: Timestamp,
    /// The backup that this one continues.
    pub(crate) since: Option<Base>,
}

impl Plan {
    /// Checks that a backup into `location` is possible, and holds the safe point.
    pub(crate) async fn new(
        client: &Client,
        location: &Location,
        content: Content<'_>,
    ) -> Result<Self> {
        let kind = Kind::find(client).await?.unwrap_or(Kind::Transactional);
        let now = client.scheduler().timestamp().await?;
        let (timestamp, since) = match content {
            Content::Present => (now, None),
            Content::At(at) => {
                check_timestamp(kind, at, now)?;
                (at, None)
            }
            Content::Since(path) => {
                let cluster = client.scheduler().cluster_id();
                (now, Some(find_base(&location.at(path), kind, cluster, now)?))
            }
        };
        let plan = Plan { client: client.clone(), kind, timestamp, since };
        plan.hold(now).await?;
        Ok(plan)
    }

    /// Checks that an interrupted backup can be continued, and holds the safe point again.
    pub(crate) async fn resume(client: &Client, checkpoint: &Manifest) -> Result<Self> {
        let cluster = client.scheduler().cluster_id();
        if checkpoint.cluster != cluster {
            let what =
                format!("the backup is of the cluster {}, not {cluster}", checkpoint.cluster);
            return Err(Error::refused(what, "name the scheduler of that cluster"));
        }
        let (kind, since) = (checkpoint.kind, checkpoint.since.clone());
        let timestamp = Timestamp::new(checkpoint.timestamp);
        let plan = Plan { client: client.clone(), kind, timestamp, since };
        match plan.hold(client.scheduler().timestamp().await?).await {
            Err(Error::Refused { what, .. }) => {
                let advice = "delete the folder, and run the backup again without --resume";
                Err(Error::refused(what, advice))
            }
            held => held.map(|()| plan),
        }
    }

    /// Returns an empty manifest.
    pub(crate) fn manifest(&self) -> Manifest {
        let (cluster, since) = (self.client.scheduler().cluster_id(), self.since.clone());
        let timestamp = self.timestamp.get();
        Manifest { kind: self.kind, cluster, timestamp, since, files: Vec::new() }
    }

    /// Returns the oldest timestamp whose versions the backup needs.
    pub(crate) fn oldest(&self) -> Timestamp {
        self.since.as_ref().map_or(self.timestamp, |base| Timestamp::new(base.timestamp))
    }

    /// Returns where the backup reads.
    pub(crate) fn source(&self) -> Source {
        if self.since.is_none() {
            return Source::new(&self.client, self.kind, self.timestamp);
        }
        Source::Changes(self.client.snapshot(self.timestamp), self.oldest())
    }

    async fn hold(&self, now: Timestamp) -> Result<()> {
        if self.kind == Kind::Raw {
            return Ok(());
        }
        let oldest = self.oldest();
        let period = remaining(oldest, now);
        let safe_point = match self.client.scheduler().hold_safe_point(oldest, period).await {
            Ok(safe_point) if safe_point <= oldest => return Ok(()),
            Ok(safe_point) => safe_point,
            // An older scheduler knows no holds. Stores refuse to read what is gone.
            Err(_) if self.since.is_none() => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        Err(match &self.since {
            None => {
                let what = format!(
                    "the garbage collection has removed versions that the backup needs: its timestamp {oldest} is \
                     before the safe point {safe_point}"
                );
                Error::refused(what, "choose a later timestamp")
            }
            Some(base) => {
                let what = format!(
                    "the garbage collection has removed the records of keys that were deleted since the backup {}",
                    base.folder
                );
                Error::refused(what, "make a full backup: run the command without --since")
            }
        })
    }

    /// Keeps the safe point for an interrupted backup that somebody may continue.
    pub(crate) async fn pause(&self) {
        let scheduler = self.client.scheduler();
        if self.kind == Kind::Transactional
            && let Ok(now) = scheduler.timestamp().await
        {
            // Another backup may continue the one before an incremental one.
            let period = if self.since.is_some() { remaining(self.oldest(), now) } else { RUN };
            let _ = scheduler.hold_safe_point(self.oldest(), period).await;
        }
    }

    /// Ends the hold. If another backup is going to continue this one, the safe point is held at its timestamp instead.
    pub(crate) async fn end(&self, is_complete: bool, is_continued: bool, progress: Progress<'_>) {
        let is_repeated = !is_complete && self.since.is_some();
        if self.kind == Kind::Raw || is_repeated {
            return;
        }
        let scheduler = self.client.scheduler();
        let is_held = is_complete && is_continued;
        if is_held && let Err(error) = scheduler.hold_safe_point(self.timestamp, HOLD).await {
            progress(Report::Notice(format!("the next backup may have to be a full one: {error}")));
        }
        if !is_held || self.oldest() != self.timestamp {
            release(&self.client, self.kind, self.oldest()).await;
        }
    }
}

/// Ends the hold at a timestamp. After an error, the hold ends by itself.
pub(crate) async fn release(client: &Client, kind: Kind, at: Timestamp) {
    if kind == Kind::Transactional {
        let _ = client.scheduler().hold_safe_point(at, Duration::ZERO).await;
    }
}

/// Returns how long the safe point may still be held at a timestamp, while a backup runs.
fn remaining(at: Timestamp, now: Timestamp) -> Duration {
    let age = Duration::from_millis(now.physical_ms().saturating_sub(at.physical_ms()));
    HOLD.saturating_sub(age).max(RUN)
}

fn check_timestamp(kind: Kind, at: Timestamp, now: Timestamp) -> Result<()> {
    if at.physical_ms() < YEAR_2020_MS {
        let what = format!("the number {at} is no timestamp of the last years");
        return Err(Error::refused(what, "write a time such as 2026-01-31T14:00:00Z"));
    }
    if at > now {
        let what = format!("the timestamp {at} is in the future; it is {now} now");
        return Err(Error::refused(what, "choose an earlier one"));
    }
    match kind {
        Kind::Raw => {
            let what = "the cluster contains raw keys, which have no earlier versions";
            Err(Error::refused(what, "make the backup without a timestamp"))
        }
        Kind::Transactional => Ok(()),
    }
}

/// Returns the backup at `location`, if a backup of this cluster can continue it.
fn find_base(location: &Location, kind: Kind, cluster: u64, now: Timestamp) -> Result<Base> {
    const FULL: &str = "make a full backup: run the command without --since";
    let links = chain::open(location)?;
    let base = links.last().expect("a chain has a full backup");
    let (folder, manifest) = (base.location.name(), &base.manifest);
    if Kind::Raw == kind || manifest.kind == Kind::Raw {
        let what =
            "raw keys do not show when they have changed, so only a full backup contains them";
        return Err(Error::refused(what, FULL));
    }
    if manifest.cluster != cluster {
        let what = format!(
            "the backup {folder} is of the cluster {}, and this is the cluster {cluster}",
            manifest.cluster
        );
        return Err(Error::refused(what, FULL));
    }
    if manifest.timestamp >= now.get() {
        let what = format!("the backup {folder} is newer than the present time of the cluster");
        return Err(Error::refused(what, FULL));
    }
    Ok(base.as_base())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::folder::NewFolder;

    #[test]
    fn backups_that_fail_hold_the_safe_point_less_and_less() {
        let timestamp = |hours: i64| Timestamp::compose(hours * 3_600_000, 0).unwrap();
        let hours = [5, 29, 77, 99].map(|now| remaining(timestamp(5), timestamp(now)));
        assert_eq!(hours, [72, 48, 12, 12].map(Duration::from_hours));
    }

    #[test]
    fn only_a_transactional_backup_of_the_same_cluster_is_continued() {
        let folder = tempfile::tempdir().unwrap();
        let home = Location::local(folder.path());
        let write = |name: &str, kind| {
            let manifest = Manifest { kind, cluster: 1, timestamp: 7, since: None, files: vec![] };
            NewFolder::create(&home.join(name)).unwrap().complete(&manifest).unwrap();
            manifest
        };
        let manifest = write("monday", Kind::Transactional);
        write("raw", Kind::Raw);
        let find = |name: &str, kind, cluster, now| {
            let found = find_base(&home.join(name), kind, cluster, Timestamp::new(now));
            found.map_err(|error| error.to_string())
        };
        let base = Base { folder: "monday".to_owned(), timestamp: 7, id: manifest.id() };
        assert_eq!(find("monday", Kind::Transactional, 1, 8), Ok(base));
        for (name, kind, cluster, now, words) in [
            ("monday", Kind::Raw, 1, 8, "raw keys do not show"),
            ("raw", Kind::Transactional, 1, 8, "raw keys do not show"),
            ("monday", Kind::Transactional, 2, 8, "of the cluster 1"),
            ("monday", Kind::Transactional, 1, 7, "is newer"),
            ("tuesday", Kind::Transactional, 1, 8, "contains no backup"),
        ] {
            let refused = find(name, kind, cluster, now).unwrap_err();
            assert!(refused.contains(words), "{refused}");
        }
    }
}
