//! The restore marker: a transactional key that exists while a restore is unfinished.
//!
//! The value names the backup, the cluster's `Losses` (counts of recoveries and range deletes) and the *session*, which
//! is one run of `restore`. It also says how many files are complete, or that no session has begun to write.
//!
//! ```text
//!   session 1   marker: 1, 0 files ── file, file ── marker: 1, 2 files ── crash
//!   session 2                                                          marker: 2, 2 files ── other files ── no marker
//! ```
//!
//! - A restore into a cluster with data is rejected, unless the data is an unfinished restore of the same backup.
//! - A session first takes over the marker. Every transaction of a session reads the marker, and stops if another
//!   session owns it. If the other session took over after this read, both write the same keys, and the older
//!   transaction gets a conflict. So an old session is fenced off by a newer one.
//! - Raw keys have no transactions. There, nothing prevents two concurrent sessions from mixing their data.
//! - A backup is rejected while there is a marker, because it would contain half of the data. The exception is a
//!   restore that has written no key.
//! - A `recover` or a range delete may remove restored keys. So the next session starts again with the first file.

use bytes::Bytes;
use rpc::Cluster as _;
use tinykv_client::{Client, Timestamp};

use crate::cluster::{has_keys, has_keys_at};
use crate::{Error, Manifest, Result};

/// The key of the marker.
pub const KEY: &[u8] = b"\xfftinykv-restore";

/// The advice for keys that a revert leaves alone.
pub(crate) const THROUGH_A_SCRATCH_CLUSTER: &str =
    "restore the backup into a scratch cluster, and copy the keys from there";

/// Takes the place of the number of files until a session begins to write.
const UNWRITTEN: &str = "unwritten";

/// Maximum number of attempts to write the marker if the outcome is unknown.
const ATTEMPTS: usize = 10;

/// The marker of a running restore.
#[derive(Clone)]
pub(crate) struct Marker {
    client: Client,
    /// The backup, the losses and the session.
    owner: String,
    /// The generation of the last `recover` when the session began.
    losses: u64,
}

fn is_unwritten(value: &[u8]) -> bool {
    value.ends_with(UNWRITTEN.as_bytes())
}

async fn read(client: &Client) -> Result<Option<Bytes>> {
    let now = client.timestamp().await?;
    Ok(client.snapshot(now).get(KEY).await?)
}

/// Removes the marker of an unfinished restore. The keys that the restore has written remain. If it still runs, it
/// stops.
pub async fn abandon(client: &Client) -> Result<()> {
    let mut txn = client.begin().await?;
    txn.delete(KEY)?;
    txn.commit().await?.settled().await;
    Ok(())
}

/// Returns a number that changes with each `recover` and each delete of a range.
async fn count_losses(client: &Client) -> Result<u64> {
    let losses = client.admin().losses().await?;
    Ok(losses.recovery ^ losses.range_deletes.reverse_bits())
}

/// Fails if a restore may not begin. Returns the number of files that are restored already. Writes nothing.
pub(crate) async fn peek(client: &Client, manifest: &Manifest) -> Result<usize> {
    let has_data = has_keys(client).await?;
    let found = read(client).await?;
    let losses = count_losses(client).await?;
    decide(found.as_deref(), has_data, &manifest.id(), losses)
}

/// Fails if a restore is unfinished, even before its first key: the restore would later overwrite new keys.
pub(crate) async fn check_absent(client: &Client) -> Result<()> {
    if read(client).await?.is_some() { Err(unfinished()) } else { Ok(()) }
}

/// Fails if an unfinished restore may have written keys.
pub(crate) async fn check_none(client: &Client) -> Result<()> {
    check_none_at(client, client.timestamp().await?).await
}

/// Fails if an unfinished restore may have written keys before a timestamp.
pub(crate) async fn check_none_at(client: &Client, at: Timestamp) -> Result<()> {
    let found = client.snapshot(at).get(KEY).await?;
    if found.as_deref().is_none_or(is_unwritten) || !has_keys_at(client, at).await? {
        return Ok(());
    }
    check_absent(client).await?;
    let what =
        format!("the cluster had only a part of its data at {at}, because a restore was running");
    Err(Error::rejected(what, "choose a later time"))
}

fn unfinished() -> Error {
    let advice = "run the restore again until it succeeds, or give it up with `restore --abandon`";
    Error::rejected("the cluster contains only a part of its data: a restore is unfinished", advice)
}

impl Marker {
    /// Takes the marker. Returns it, and the number of files that an earlier session has restored.
    pub(crate) async fn take(client: &Client, manifest: &Manifest) -> Result<(Self, usize)> {
        let session = client.timestamp().await?;
        let backup = manifest.id();
        let losses = count_losses(client).await?;
        let owner = format!("{backup} {losses} {session}");
        let marker = Marker { client: client.clone(), owner, losses };
        let decide = |found: Option<Bytes>, has_data: bool| {
            decide(found.as_deref(), has_data, &backup, losses)
        };
        let has_raw = !client.raw().scan(..).limit(1).await?.is_empty();
        let take = async |txn: &mut tinykv_client::Transaction| -> Result<usize> {
            let found = txn.get(KEY).await?;
            let has_data = has_raw || !txn.scan(..).limit(1).await?.is_empty();
            let is_first = found.as_deref().is_none_or(is_unwritten);
            let done = decide(found, has_data)?;
            let value =
                if is_first { format!("{} {UNWRITTEN}", marker.owner) } else { marker.value(done) };
            txn.put(KEY, value)?;
            Ok(done)
        };
        let done = client.transact(take).await?;
        Ok((marker, done))
    }

    fn value(&self, done: usize) -> String {
        format!("{} {done}", self.owner)
    }

    /// Fails if another session owns the marker. `found` is the value of its key.
    pub(crate) fn check(&self, found: Option<&Bytes>) -> Result<()> {
        let owner = found.and_then(|value| str::from_utf8(value).ok()?.rsplit_once(' '));
        if owner.is_some_and(|(owner, _)| owner == self.owner) {
            return Ok(());
        }
        let advice = "wait for the other one; if it fails, run this restore again";
        Err(Error::rejected("another restore has begun, so this one has stopped", advice))
    }

    /// Fails if the cluster has lost keys during the session.
    pub(crate) async fn check_losses(&self) -> Result<()> {
        if count_losses(&self.client).await? == self.losses {
            return Ok(());
        }
        Err(Error::rejected(
            "a range was deleted or the cluster was recovered during the restore",
            "run the restore again",
        ))
    }

    /// Records how many files are restored.
    pub(crate) async fn advance(&self, done: usize) -> Result<()> {
        self.replace(Some(self.value(done))).await
    }

    /// Removes the marker. The restore is complete.
    pub(crate) async fn remove(self) -> Result<()> {
        self.replace(None).await
    }

    /// Replaces the marker. If the outcome is unknown, the next attempt determines it.
    async fn replace(&self, value: Option<String>) -> Result<()> {
        let mut attempts = 1;
        loop {
            match self.try_replace(value.clone()).await {
                Err(Error::Cluster(error)) if error.is_undetermined() && attempts < ATTEMPTS => {
                    attempts += 1;
                }
                done => return done,
            }
            if value.is_none() && read(&self.client).await?.is_none() {
                return Ok(());
            }
        }
    }

    async fn try_replace(&self, value: Option<String>) -> Result<()> {
        let replace = async |txn: &mut tinykv_client::Transaction| {
            self.check(txn.get(KEY).await?.as_ref())?;
            match value.clone() {
                Some(value) => txn.put(KEY, value)?,
                None => txn.delete(KEY)?,
            }
            Ok(())
        };
        self.client.transact(replace).await
    }
}

/// Decides whether a restore may begin. Returns the number of files that are restored already.
fn decide(found: Option<&[u8]>, has_data: bool, backup: &str, losses: u64) -> Result<usize> {
    let found = found.map(String::from_utf8_lossy);
    let words: Option<Vec<&str>> = found.as_ref().map(|value| value.split(' ').collect());
    match words.as_deref() {
        Some([name, seen, _, done]) if *name == backup && seen.parse::<u64>() == Ok(losses) => {
            Ok(done.parse().unwrap_or_default())
        }
        Some([name, ..]) if *name == backup => Ok(0),
        Some(_) => Err(Error::rejected(
            "the cluster contains an unfinished restore of another backup",
            "finish that restore, or restore into a new cluster",
        )),
        None if has_data => Err(Error::rejected(
            "the cluster contains data, possibly only that of etcd's API",
            format!(
                "restore into a new cluster, or take the keys of a prefix from the backup with `revert --to-backup`; \
                 for raw keys and those of etcd's API, {THROUGH_A_SCRATCH_CLUSTER}"
            ),
        )),
        None => Ok(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_begins_in_an_empty_cluster_or_continues() {
        let decide =
            |found: Option<&str>, has_data| decide(found.map(str::as_bytes), has_data, "1-7", 2);
        assert_eq!(decide(None, false).unwrap(), 0);
        assert_eq!(decide(Some("1-7 2 99 3"), true).unwrap(), 3);
        for restarted in ["1-7 1 99 3", "1-7 99 3", "1-7 2 99 unwritten"] {
            assert_eq!(decide(Some(restarted), true).unwrap(), 0, "{restarted}");
        }
        for (found, words) in [(None, "contains data"), (Some("1-8 99 3"), "another backup")] {
            let rejected = decide(found, true).unwrap_err().to_string();
            assert!(rejected.contains(words), "{rejected}");
        }
    }
}
