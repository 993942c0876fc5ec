//! Makes the transactional keys of a prefix equal to an earlier state, with ordinary transactions.
//!
//! ```text
//!   the earlier state: a snapshot or a backup ──┐
//!                                               ├─► chunk of rows ─► minus the keys written since `seen` ─► one transaction
//!   the snapshot at `seen` ─────────────────────┘
//! ```
//!
//! `seen` is the timestamp at which the revert was planned. A key that anybody has written since then is left alone, and that
//! includes the revert's own writes. So a revert needs no record of its progress: running it again with the same `seen` resumes it.
//! And the state at `seen` is what undoes it.
//!
//! The preview and the revert itself are the same pass over the keys, except that the preview does not commit.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rpc::Cluster as _;
use rpc::keys::after;
use rpc::lease::REVERT_PREFIX;
use tinykv_client::{Client, KeyRange, RESERVED_PREFIX, Timestamp, Transaction};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::chain::{self, Link};
use crate::history::{History, check_timestamp};
use crate::location::Location;
use crate::pages::UNAVAILABLE_TIMEOUT;
use crate::service_safe_point::{LEASE, RESUMABLE, ServiceSafePoint, UNDO};
use crate::sorted::Sorted;
use crate::target::may_retry;
use crate::{Error, Progress, Report, Result, marker};

/// The most rows in a chunk. A larger transaction would meet the writes of applications more often.
const CHUNK_ROWS: usize = 2048;

/// A chunk ends with the row that takes it beyond this size.
const CHUNK_BYTES: usize = 1 << 20;

/// The number of keys that a [`Count`] names.
const KEYS_NAMED: usize = 1000;

/// How often the progress is reported.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

const USE_A_BACKUP: &str = "choose a later time, or take the keys from a backup with --to-backup";
const BEGIN_AGAIN: &str = "run the revert again, without --resume";

/// The state to which keys are reverted.
#[derive(Clone, Debug)]
pub enum Earlier {
    /// The state of the cluster at a timestamp.
    At(Timestamp),
    /// The state in a backup, which may be of another cluster.
    Backup(Location),
}

/// Some keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// Their number.
    pub keys: u64,
    /// The first thousand of them.
    pub first: Vec<Bytes>,
}

impl Count {
    fn add(&mut self, key: &[u8]) {
        self.keys += 1;
        if self.first.len() < KEYS_NAMED {
            // A copy, because the key would keep its whole page in memory.
            self.first.push(Bytes::copy_from_slice(key));
        }
    }

    fn extend(&mut self, other: Count) {
        self.keys += other.keys;
        self.first.extend(other.first.into_iter().take(KEYS_NAMED - self.first.len()));
    }
}

/// What a revert does, or would do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// The keys that get another value.
    pub changed: Count,
    /// The keys that the earlier state does not have.
    pub deleted: Count,
    /// The keys that only the earlier state has.
    pub brought_back: Count,
    /// The keys that stay different from the earlier state, because somebody has written them since the revert was planned.
    pub skipped: Count,
}

impl Difference {
    /// Returns the number of keys that are written.
    pub fn writes(&self) -> u64 {
        self.changed.keys + self.deleted.keys + self.brought_back.keys
    }

    fn extend(&mut self, other: Difference) {
        self.changed.extend(other.changed);
        self.deleted.extend(other.deleted);
        self.brought_back.extend(other.brought_back);
        self.skipped.extend(other.skipped);
    }
}

/// The values of a key in the two states.
struct Row {
    seen: Option<Bytes>,
    earlier: Option<Bytes>,
}

/// A part of the range, with each key that one of the two states has there. The chunks of a range have no gaps between them.
struct Chunk {
    range: KeyRange,
    rows: BTreeMap<Bytes, Row>,
    is_last: bool,
}

/// Whether a pass over the keys writes them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Preview,
    Write,
}

/// A revert that keeps GC from removing what it needs.
pub struct Revert {
    client: Client,
    range: KeyRange,
    seen: Timestamp,
    /// The chain of the backup. Without one, the earlier state is that at the beginning of `history`.
    links: Vec<Link>,
    history: History,
    service_safe_point: ServiceSafePoint,
    renewal: JoinSet<()>,
    /// Whether some run of this revert may have written keys.
    has_begun: bool,
}

impl Revert {
    /// Checks that a revert is possible, and holds GC back. `resumed` is [`Revert::seen`] of a run that was interrupted.
    pub async fn plan(
        client: &Client,
        prefix: &[u8],
        earlier: &Earlier,
        resumed: Option<Timestamp>,
    ) -> Result<Self> {
        if prefix.starts_with(RESERVED_PREFIX) {
            let what =
                "the keys of etcd's API cannot be reverted, because they depend on each other";
            return Err(Error::rejected(what, marker::THROUGH_A_SCRATCH_CLUSTER));
        }
        let now = client.timestamp().await?;
        let seen = resumed.unwrap_or(now);
        check_timestamp(seen, now)?;
        let (links, since, advice) = match earlier {
            Earlier::At(at) => {
                check_timestamp(*at, seen)?;
                (Vec::new(), *at, USE_A_BACKUP)
            }
            Earlier::Backup(location) => (chain::open(location)?, seen, BEGIN_AGAIN),
        };
        let mut revert = Revert {
            client: client.clone(),
            range: KeyRange::prefix(prefix),
            seen,
            links,
            history: History { client: client.clone(), since, advice },
            service_safe_point: ServiceSafePoint::of_revert(client, seen, since),
            renewal: JoinSet::new(),
            has_begun: resumed.is_some(),
        };
        revert.hold(if revert.has_begun { RESUMABLE } else { LEASE }).await?;
        Ok(revert)
    }

    /// Returns the timestamp at which the revert was planned. A revert to it undoes this one.
    pub fn seen(&self) -> Timestamp {
        self.seen
    }

    /// Returns the name of the service safe point that holds GC back.
    pub fn service_safe_point(&self) -> String {
        format!("{REVERT_PREFIX}{}", self.seen)
    }

    /// Returns whether the earlier state is a backup of another cluster.
    pub fn is_from_other_cluster(&self) -> bool {
        self.links
            .last()
            .is_some_and(|it| it.manifest.cluster != self.client.scheduler().cluster_id())
    }

    /// Returns the oldest timestamp at which the revert reads the cluster.
    pub fn since(&self) -> Timestamp {
        self.history.since
    }

    async fn hold(&mut self, period: Duration) -> Result<()> {
        self.renewal.shutdown().await;
        let safe_point = self.service_safe_point.set(period).await.map_err(|error| {
            let what = format!("cannot hold the garbage collection back: {error}");
            Error::rejected(what, "see `tinykv-ctl status` and `tinykv-ctl safe-point list`, and run the revert again")
        })?;
        self.history.check_safe_point(safe_point)?;
        self.renewal = self.service_safe_point.clone().renew(period);
        Ok(())
    }

    /// Returns what the revert would do. This reads all that it needs of a backup, and so finds a corrupt file.
    pub async fn preview(&self, progress: Progress<'_>) -> Result<Difference> {
        // A lock may delay the first chunk for minutes.
        progress(Report::Status("comparing the keys".to_owned()));
        // Half of a restore is no state to return to, and the rest of a running one would overwrite the revert.
        marker::check_none_at(&self.client, self.history.since).await?;
        marker::check_absent(&self.client).await?;
        if self.links.is_empty() {
            self.history.check_choice(&self.range).await?;
        }
        self.pass(Pass::Preview, progress).await
    }

    /// Returns whether raw keys or keys of etcd's API have the prefix too. A user may expect the revert to include them.
    pub async fn has_other_keys(&self) -> Result<bool> {
        let raw = self.client.raw().scan(self.range.clone()).keys_only().limit(1).await?;
        let records = etcd_layer::restore::records_with_prefix(&self.range.start);
        let has_records = async |mut state: Sorted| state.peek().await.map(|key| key.is_some());
        Ok(!raw.is_empty()
            || has_records(Sorted::of_snapshot(&self.client, self.seen, records.clone())).await?
            || has_records(self.earlier(records)).await?)
    }

    /// Holds GC back for long enough to resume the revert. Also checks the history again, because the user may have taken
    /// long to decide, and a revert that finds a loss half way can neither go on nor be undone.
    pub async fn prepare(&mut self) -> Result<()> {
        self.hold(RESUMABLE).await?;
        self.history.check(&self.range).await
    }

    /// Writes the keys of a prepared revert. After an error, GC stays held back.
    pub async fn run(mut self, progress: Progress<'_>) -> Result<Difference> {
        let difference = self.pass(Pass::Write, progress).await?;
        // A range delete may have come between the check of a chunk and its commit.
        self.history.check(&self.range).await?;
        self.renewal.shutdown().await;
        // After a long revert, the next round of GC would otherwise remove the state that undoes it. If this request fails,
        // GC is only held back for longer.
        let _ = ServiceSafePoint::of_revert(&self.client, self.seen, self.seen).set(UNDO).await;
        Ok(difference)
    }

    /// Ends a revert that is not run. An earlier run of it can still be resumed.
    pub async fn cancel(mut self) {
        self.renewal.shutdown().await;
        if !self.has_begun {
            self.service_safe_point.release().await;
        }
    }

    fn earlier(&self, range: KeyRange) -> Sorted {
        if self.links.is_empty() {
            Sorted::of_snapshot(&self.client, self.history.since, range)
        } else {
            Sorted::of_chain(&self.links, range)
        }
    }

    async fn pass(&self, pass: Pass, progress: Progress<'_>) -> Result<Difference> {
        let mut seen = Sorted::of_snapshot(&self.client, self.seen, self.range.clone());
        let mut earlier = self.earlier(self.range.clone());
        let mut difference = Difference::default();
        let mut compared = 0;
        let mut reported_at = Instant::now();
        let mut rest = self.range.clone();
        loop {
            let chunk = next_chunk(&mut rest, &mut seen, &mut earlier).await?;
            difference.extend(self.revert_chunk(&chunk, pass, progress).await?);
            if chunk.is_last {
                return Ok(difference);
            }
            compared += chunk.rows.len();
            if reported_at.elapsed() >= PROGRESS_EVERY {
                reported_at = Instant::now();
                let verb = if pass == Pass::Write { "written" } else { "differ" };
                progress(Report::Status(format!(
                    "{compared} keys compared, {} {verb}",
                    difference.writes()
                )));
            }
        }
    }

    /// Reverts a chunk in one transaction. A key that causes a conflict is left out of the next attempt, so the attempts end.
    async fn revert_chunk(
        &self,
        chunk: &Chunk,
        pass: Pass,
        progress: Progress<'_>,
    ) -> Result<Difference> {
        let begin = Instant::now();
        loop {
            let attempt = async {
                let mut txn = self.client.begin().await?;
                let difference = self.write_chunk(&mut txn, chunk).await?;
                // All reads are behind us, so a loss that has affected any of them shows now.
                self.history.check(&chunk.range).await?;
                if pass == Pass::Write {
                    txn.commit().await?.settled().await;
                }
                Ok(difference)
            };
            match attempt.await {
                Err(Error::Cluster(error))
                    if may_retry(&error) && begin.elapsed() < UNAVAILABLE_TIMEOUT =>
                {
                    // A conflict is over at once, but a lock may stay for long, and each attempt writes the whole chunk.
                    if begin.elapsed() >= PROGRESS_EVERY {
                        progress(Report::Status(format!("waiting: {error}")));
                        tokio::time::sleep(PROGRESS_EVERY).await;
                    }
                }
                done => return done,
            }
        }
    }

    /// Puts the writes for a chunk into a transaction. The commit of that transaction fails if somebody writes one of them later.
    async fn write_chunk(&self, txn: &mut Transaction, chunk: &Chunk) -> Result<Difference> {
        let mut difference = Difference::default();
        let mut unwritten: BTreeMap<_, _> =
            chunk.rows.iter().filter(|(_, row)| row.seen != row.earlier).collect();
        // Unlike the version of a key, the changes also show one that was created and deleted again.
        let snapshot = self.client.snapshot(txn.start());
        let mut next = Some(chunk.range.start.clone());
        while let Some(start) = next {
            let page = snapshot.changes_page(self.seen, start, chunk.range.end.clone()).await?;
            for (key, value) in page.changes.iter().filter(|(key, _)| is_ordinary(key)) {
                unwritten.remove(key);
                if value.as_ref() != chunk.rows.get(key).and_then(|row| row.earlier.as_ref()) {
                    difference.skipped.add(key);
                }
            }
            next = page.next;
        }
        for (key, Row { seen, earlier }) in unwritten {
            if let Some(value) = earlier {
                txn.put(key.clone(), value.clone())?;
                let count = if seen.is_some() {
                    &mut difference.changed
                } else {
                    &mut difference.brought_back
                };
                count.add(key);
            } else {
                txn.delete(key.clone())?;
                difference.deleted.add(key);
            }
        }
        Ok(difference)
    }
}

/// Returns whether a key belongs to an application, and not to etcd's API or to a restore.
fn is_ordinary(key: &[u8]) -> bool {
    !key.starts_with(RESERVED_PREFIX) && key != marker::KEY
}

/// Copies bytes out of a block of a backup. They would keep that block in memory, with large values that a later backup has
/// overwritten, and that the size of a chunk does not count.
fn detached(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Takes a chunk from the beginning of `rest`.
async fn next_chunk(rest: &mut KeyRange, seen: &mut Sorted, earlier: &mut Sorted) -> Result<Chunk> {
    let mut rows = BTreeMap::new();
    let mut bytes = 0;
    while let Some(key) = seen.peek().await?.into_iter().chain(earlier.peek().await?).min() {
        let row =
            Row { seen: seen.take(&key), earlier: earlier.take(&key).as_deref().map(detached) };
        if !is_ordinary(&key) {
            continue;
        }
        bytes += key.len()
            + [&row.seen, &row.earlier].into_iter().flatten().map(Bytes::len).sum::<usize>();
        rows.insert(detached(&key), row);
        if rows.len() == CHUNK_ROWS || bytes >= CHUNK_BYTES {
            let end = after(&key);
            let start = std::mem::replace(&mut rest.start, end.clone());
            return Ok(Chunk { range: KeyRange { start, end }, rows, is_last: false });
        }
    }
    Ok(Chunk { range: rest.clone(), rows, is_last: true })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{sample, write};

    #[tokio::test]
    async fn a_chunk_keeps_no_block_of_a_backup_in_memory() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("backup");
        write(&path, &sample());
        let links = chain::open(&Location::local(&path)).unwrap();
        let mut rest = KeyRange::from(..);
        let mut seen = Sorted::of_chain(&[], rest.clone());
        let mut earlier = Sorted::of_chain(&links, rest.clone());
        // The first chunk ends with the large value. In the second one, each key comes from the same block as its value.
        next_chunk(&mut rest, &mut seen, &mut earlier).await.unwrap();
        let chunk = next_chunk(&mut rest, &mut seen, &mut earlier).await.unwrap();
        assert_eq!(chunk.rows.len(), 2);
        for (key, row) in &chunk.rows {
            assert!(key.is_unique() && row.earlier.as_ref().is_some_and(Bytes::is_unique));
        }
    }
}
