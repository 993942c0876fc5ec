//! The in-memory locks of a [one-phase commit](crate::txn::one_phase), or of a prewrite with async commit.
//!
//! Such a lock must stay until the outcome of the write is known, and so do latches. Therefore the commit only
//! *publishes* its latches: from then on, readers wait for them too. A range delete does the same with its range, and
//! so does the compare-and-swap of a raw key that [expires](crate::raw::expiry).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use engine::KeyRange;
use parking_lot::MutexGuard;
use proto::RegionId;
use proto::Timestamp;
use proto::region::is_before_end;

use super::{LatchGuard, Latches, Queues};

/// A reader passes the mutex on to waiting threads after so many keys. Otherwise large batch gets would starve writers.
const KEYS_PER_LOCK: usize = 256;

/// The user keys that a request may read.
#[derive(Clone, Copy, Debug)]
pub enum Keys<'a> {
    /// A single key.
    One(&'a [u8]),
    /// Several keys.
    Many(&'a [Bytes]),
    /// The half-open range `[start, end)`. An empty end is unbounded.
    Range(&'a [u8], &'a [u8]),
}

impl Keys<'_> {
    /// Whether one of the keys is in a range.
    pub(crate) fn overlap(self, range: KeyRange<'_>) -> bool {
        match self {
            Keys::One(key) => range.contains(key),
            Keys::Many(keys) => keys.iter().any(|key| range.contains(key)),
            Keys::Range(start, end) => {
                is_before_end(start, range.end) && is_before_end(range.start, end)
            }
        }
    }
}

/// A one-phase commit in progress.
#[derive(Debug)]
pub(super) struct Published {
    region: RegionId,
    start_ts: Timestamp,
    /// The latched keys that the commit does not write.
    unwritten: BTreeSet<Bytes>,
    readers: BTreeMap<u64, Waker>,
}

impl Published {
    pub(super) fn into_readers(self) -> impl Iterator<Item = Waker> {
        self.readers.into_values()
    }
}

impl LatchGuard {
    /// Publishes the latches of a command.
    pub(crate) fn publish(&self, region: RegionId, start_ts: Timestamp) {
        self.publish_written(region, start_ts, |_| true);
    }

    /// Publishes the latches of the keys that a command writes, and returns its other keys.
    pub(crate) fn publish_written(
        &self,
        region: RegionId,
        start_ts: Timestamp,
        is_written: impl Fn(&Bytes) -> bool,
    ) -> BTreeSet<Bytes> {
        let mut queues = self.latches.lock();
        let keys = queues.commands[&self.command].keys.iter();
        let others: BTreeSet<Bytes> = keys.filter(|key| !is_written(key)).cloned().collect();
        let unwritten = others.clone();
        let published = Published { region, start_ts, unwritten, readers: BTreeMap::new() };
        queues.published.insert(self.command, published);
        others
    }
}

impl Latches {
    /// Returns the regions in which commands have published their latches.
    pub(crate) fn publishing_regions(&self) -> BTreeSet<RegionId> {
        self.lock().published.values().map(|commit| commit.region).collect()
    }

    /// Returns the commits in progress that a read at `version` may have to see, if there are any. Those that are
    /// published later get a later timestamp, so a reader waits only once.
    pub(crate) fn commits(
        &self,
        region: RegionId,
        keys: Keys<'_>,
        version: Timestamp,
    ) -> Option<Commits<'_>> {
        let mut queues = self.lock();
        // A transaction that has started after `version` also commits after it, so the read cannot
        // see its writes.
        let matters = |commit: &Published| commit.region == region && commit.start_ts <= version;
        let mut commands = Vec::new();
        for (command, (start, end)) in &queues.ranges {
            let is_published = queues.published.get(command).is_some_and(matters);
            if is_published && keys.overlap(KeyRange::new(start, end)) {
                commands.push(*command);
            }
        }
        let commit_of = |queues: &Queues, key: &[u8]| {
            // Only the first command in a queue runs, so no other can have published the key.
            let holder = queues.by_key.get(key)?[0];
            let commit = queues.published.get(&holder)?;
            let must_wait = matters(commit) && !commit.unwritten.contains(key);
            must_wait.then_some(holder)
        };
        match keys {
            Keys::One(key) => commands.extend(commit_of(&queues, key)),
            Keys::Many(keys) => {
                for keys in keys.chunks(KEYS_PER_LOCK) {
                    commands.extend(keys.iter().filter_map(|key| commit_of(&queues, key)));
                    commands.dedup();
                    MutexGuard::bump(&mut queues);
                }
            }
            Keys::Range(start, end) => {
                let from_start = (Bound::Included(start), Bound::Unbounded);
                for (command, commit) in queues.published.iter().filter(|(_, it)| matters(it)) {
                    let mut keys = queues.commands[command].keys.range::<[u8], _>(from_start);
                    // The keys are sorted, so the first written key from `start` on decides.
                    let first_written = keys.find(|key| !commit.unwritten.contains(*key));
                    let Some(key) = first_written else { continue };
                    if end.is_empty() || **key < *end {
                        commands.push(*command);
                    }
                }
            }
        }
        if commands.is_empty() {
            return None;
        }
        queues.last += 1;
        Some(Commits { latches: self, reader: queues.last, commands })
    }
}

/// A reader that waits for the end of some commits, from the last to the first.
pub(crate) struct Commits<'a> {
    latches: &'a Latches,
    reader: u64,
    commands: Vec<u64>,
}

impl Future for Commits<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut queues = self.latches.lock();
        while let Some(command) = self.commands.last() {
            if let Some(commit) = queues.published.get_mut(command) {
                commit.readers.insert(self.reader, context.waker().clone());
                return Poll::Pending;
            }
            self.commands.pop();
        }
        Poll::Ready(())
    }
}

impl Drop for Commits<'_> {
    fn drop(&mut self) {
        if let Some(command) = self.commands.last()
            && let Some(commit) = self.latches.lock().published.get_mut(command)
        {
            commit.readers.remove(&self.reader);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn writers_proceed_while_a_large_batch_get_looks_for_commits() {
        let latches = Latches::new(1);
        let region = RegionId::new(1);
        let keys = vec![Bytes::from_static(b"a"); 65_536];
        let is_done = AtomicBool::new(false);
        let sees_two_commits = |_| {
            let commits = latches.commits(region, Keys::Many(&keys), Timestamp::MAX);
            commits.is_some_and(|commits| commits.commands.len() > 1)
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    latches.try_acquire([keys[0].clone()]).unwrap().publish(region, 1.into());
                }
            });
            // A key has one commit at a time, so a reader that keeps the mutex sees at most one.
            let has_yielded = (0..10_000).any(sees_two_commits);
            is_done.store(true, Ordering::Relaxed);
            assert!(has_yielded, "a batch get must let writers take the mutex");
        });
    }
}
