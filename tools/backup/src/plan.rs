//! Plans a backup: its timestamp, its base, and its service safe point.
//!
//! A backup may build on earlier files: those of the backups before it, or its own after an interruption. It does so
//! only if it has verified these files, and if no `recover` has happened since they were written. A recovered cluster
//! may have lost writes that the files contain, and nothing records that loss as a change. Otherwise the backup is
//! full. The same holds for the delete of a range.

use std::path::Path;
use std::time::Duration;

use rpc::Cluster as _;
use rpc::admin::Losses;
use tinykv_client::{Client, KeyRange, Timestamp};
use tokio::task::JoinSet;

use crate::cluster::Source;
use crate::history::{History, check_timestamp};
use crate::location::Location;
use crate::manifest::{Base, Checkpoint};
use crate::service_safe_point::{CHAIN, RESUMABLE, ServiceSafePoint};
use crate::{Corrupt, Error, Kind, Manifest, Progress, Report, Result, chain, directory};

/// The advice if an incremental backup is impossible.
const MAKE_FULL: &str = "make a full backup: run the command without --since";

/// Which transactional keys a backup contains. It always contains all raw keys, as they are now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Content<'a> {
    /// All keys, as they are now.
    #[default]
    Present,
    /// Like `Present`, and keeps a service safe point for a later incremental backup.
    FirstOfChain,
    /// All keys, as they were at a timestamp.
    At(Timestamp),
    /// The changes since the backup in this directory, which is a sibling of the new one.
    Since(&'a Path),
}

/// A backup that can begin.
pub(crate) struct Plan {
    pub(crate) client: Client,
    pub(crate) timestamp: Timestamp,
    /// The base of an incremental backup.
    pub(crate) since: Option<Base>,
    /// The timestamp of the requested base, even if this backup falls back to a full one.
    requested_base: Option<u64>,
    /// A timestamp that identifies this run.
    run: u64,
    /// The counters of recoveries and range deletes when the run began.
    pub(crate) losses: Losses,
    renewal: JoinSet<()>,
}

impl Plan {
    /// Returns the plan of a full backup of the current state, without a service safe point.
    async fn full(client: &Client) -> Result<Self> {
        let losses = client.admin().losses().await?;
        let timestamp = client.timestamp().await?;
        let client = client.clone();
        let run = timestamp.get();
        Ok(Plan {
            client,
            timestamp,
            since: None,
            requested_base: None,
            run,
            losses,
            renewal: JoinSet::new(),
        })
    }

    /// Checks that a backup into `location` is possible, and sets a service safe point with the TTL `lease`.
    pub(crate) async fn new(
        client: &Client,
        location: &Location,
        content: Content<'_>,
        lease: Duration,
        progress: Progress<'_>,
    ) -> Result<Self> {
        // The chain is read before the timestamp is taken, because this may take long.
        let checked = match content {
            Content::Since(path) => Some(chain::check(&location.at(path))?),
            Content::Present | Content::FirstOfChain | Content::At(_) => None,
        };
        let mut plan = Plan::full(client).await?;
        if let Content::At(at) = content {
            check_timestamp(at, plan.timestamp)?;
            plan.timestamp = at;
        }
        if let (Content::Since(path), Some(checked)) = (content, checked) {
            let base =
                find_base(&location.at(path), client.scheduler().cluster_id(), plan.timestamp)?;
            plan.requested_base = Some(base.timestamp);
            match plan.blocker(&checked.manifest, &checked.missing) {
                None => plan.since = Some(base),
                Some(reason) => progress(Report::Notice(format!("this backup is full: {reason}"))),
            }
        }
        plan.protect_from_gc(lease).await?;
        if matches!(content, Content::At(_)) {
            return plan.check_history().await;
        }
        Ok(plan)
    }

    /// Renews the service safe point of an interrupted backup. Returns the plan, and the checkpoint to resume from.
    pub(crate) async fn resume(
        client: &Client,
        location: &Location,
        old: Checkpoint,
        progress: Progress<'_>,
    ) -> Result<(Self, Checkpoint)> {
        let manifest = &old.manifest;
        let cluster = client.scheduler().cluster_id();
        if manifest.cluster != cluster {
            let what = format!("the backup is of the cluster {}, not {cluster}", manifest.cluster);
            return Err(Error::rejected(what, "name the scheduler of that cluster"));
        }
        let mut corrupt = directory::corrupt(location, &manifest.files)?;
        if let Some(base) = &manifest.since {
            corrupt.extend(chain::check(&chain::find(location, base)?.location)?.missing);
        }
        let mut plan = Plan::full(client).await?;
        let blocker = plan.blocker(manifest, &corrupt);
        if blocker.is_none() || old.is_past {
            plan.timestamp = Timestamp::new(manifest.timestamp);
            plan.since.clone_from(&manifest.since);
            plan.requested_base = manifest.since.as_ref().map(|base| base.timestamp);
        }
        match plan.protect_from_gc(RESUMABLE).await {
            Err(Error::Rejected { what, .. }) => {
                let advice = "delete the directory, and run the backup again without --resume";
                return Err(Error::rejected(what, advice));
            }
            protected => protected?,
        }
        // Without a blocker, nothing was lost since the earlier run has checked.
        if blocker.is_some() && old.is_past {
            plan = plan.check_history().await?;
        }
        ServiceSafePoint::of_run(client, old.owner, plan.oldest()).release().await;
        if let Some(reason) = blocker {
            progress(Report::Notice(format!("this backup restarts, and is full: {reason}")));
            let checkpoint = plan.checkpoint();
            return Ok((plan, checkpoint));
        }
        let mib = manifest.bytes() >> 20;
        progress(Report::Notice(format!(
            "continuing after {} files, {mib} MiB",
            manifest.files.len()
        )));
        let checkpoint = Checkpoint { owner: plan.run, ..old };
        Ok((plan, checkpoint))
    }

    /// Ends the plan unless the stores still have the whole state at its timestamp. A later loss changes the counters in
    /// `losses`, which were read before, and so fails the backup.
    async fn check_history(self) -> Result<Self> {
        let history = History {
            client: self.client.clone(),
            since: self.timestamp,
            advice: "choose a later time, or use an earlier backup",
        };
        if let Err(error) = history.check_choice(&KeyRange::from(..)).await {
            self.end().await;
            return Err(error);
        }
        Ok(self)
    }

    /// Returns why this backup cannot build on the files of an earlier one.
    fn blocker(&self, earlier: &Manifest, corrupt: &[Corrupt]) -> Option<String> {
        if earlier.recovery != Some(self.losses.recovery) {
            return Some("the cluster was recovered after the earlier files".to_owned());
        }
        if earlier.range_deletes != Some(self.losses.range_deletes) {
            return Some("a range was deleted after the earlier files".to_owned());
        }
        corrupt.first().map(ToString::to_string)
    }

    /// Returns the state of the backup before its first file.
    pub(crate) fn checkpoint(&self) -> Checkpoint {
        let cluster = self.client.scheduler().cluster_id();
        let since = self.since.clone();
        let timestamp = self.timestamp.get();
        let recovery = Some(self.losses.recovery);
        let range_deletes = Some(self.losses.range_deletes);
        let manifest =
            Manifest { recovery, range_deletes, cluster, timestamp, since, ..Manifest::default() };
        Checkpoint { manifest, done: Vec::new(), owner: self.run, is_past: timestamp != self.run }
    }

    /// Returns the oldest timestamp whose versions the backup needs.
    pub(crate) fn oldest(&self) -> Timestamp {
        self.since.as_ref().map_or(self.timestamp, |base| Timestamp::new(base.timestamp))
    }

    /// Returns where the backup reads transactional keys.
    pub(crate) fn source(&self) -> Source {
        if self.since.is_none() {
            return Source::new(&self.client, Kind::Transactional, self.timestamp);
        }
        Source::Changes(self.client.snapshot(self.timestamp), self.oldest())
    }

    async fn protect_from_gc(&mut self, lease: Duration) -> Result<()> {
        let oldest = self.oldest();
        let service_safe_point = ServiceSafePoint::of_run(&self.client, self.run, oldest);
        let response = service_safe_point.set(lease).await;
        self.renewal = service_safe_point.renew(lease);
        let safe_point = match response {
            Ok(safe_point) if safe_point <= oldest => return Ok(()),
            Ok(safe_point) => safe_point,
            // The limit on service safe points may be reached. Stores reject reads below the safe point anyway.
            Err(_) if self.since.is_none() => return Ok(()),
            Err(error) => return Err(error),
        };
        let Some(base) = &self.since else {
            let what = format!(
                "the garbage collection has removed versions that the backup needs: its timestamp {oldest} is \
                 before the safe point {safe_point}"
            );
            return Err(Error::rejected(what, "choose a later timestamp"));
        };
        let what = format!(
            "the garbage collection has removed the records of keys that were deleted since the backup {}",
            base.directory
        );
        Err(Error::rejected(what, MAKE_FULL))
    }

    /// Reports that the backup is complete. With `is_continued`, the chain's service safe point advances to it.
    pub(crate) async fn complete(&self, is_continued: bool, progress: Progress<'_>) {
        if is_continued {
            let chain = ServiceSafePoint::of_chain(&self.client, self.timestamp.get());
            if let Err(error) = chain.set(CHAIN).await {
                let notice = format!("the next backup may have to be a full one: {error}");
                progress(Report::Notice(notice));
            } else if let Some(base) = self.requested_base {
                ServiceSafePoint::of_chain(&self.client, base).release().await;
            }
        }
        // A lost report only raises an alert.
        let _ = self.client.scheduler().report_backup().await;
    }

    /// Removes the run's service safe point.
    pub(crate) async fn end(mut self) {
        self.renewal.shutdown().await;
        ServiceSafePoint::of_run(&self.client, self.run, self.oldest()).release().await;
    }
}

/// Returns the backup at `location`, if a backup of this cluster can be based on it.
fn find_base(location: &Location, cluster: u64, now: Timestamp) -> Result<Base> {
    let links = chain::open(location)?;
    let base = links.last().expect("a chain has a full backup");
    let directory = base.location.name();
    let manifest = &base.manifest;
    if manifest.cluster != cluster {
        let what = format!(
            "the backup {directory} is of the cluster {}, and this is the cluster {cluster}",
            manifest.cluster
        );
        return Err(Error::rejected(what, MAKE_FULL));
    }
    if manifest.timestamp >= now.get() {
        let what = format!("the backup {directory} is newer than the present time of the cluster");
        return Err(Error::rejected(what, MAKE_FULL));
    }
    Ok(base.as_base())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::NewDirectory;

    #[test]
    fn base_must_be_older_and_of_the_same_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let home = Location::local(directory.path());
        let manifest = Manifest { cluster: 1, timestamp: 7, ..Manifest::default() };
        NewDirectory::create(&home.join("monday"), &Checkpoint::default())
            .unwrap()
            .complete(&manifest)
            .unwrap();
        let find = |name: &str, cluster, now| {
            let found = find_base(&home.join(name), cluster, Timestamp::new(now));
            found.map_err(|error| error.to_string())
        };
        let base = Base { directory: "monday".to_owned(), timestamp: 7, id: manifest.id() };
        assert_eq!(find("monday", 1, 8), Ok(base));
        for (name, cluster, now, words) in [
            ("monday", 2, 8, "of the cluster 1"),
            ("monday", 1, 7, "is newer"),
            ("tuesday", 1, 8, "contains no backup"),
        ] {
            let rejected = find(name, cluster, now).unwrap_err();
            assert!(rejected.contains(words), "{rejected}");
        }
    }
}
