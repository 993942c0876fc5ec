//! Raft log GC: how much of its log a leader keeps.
//!
//! ```text
//!   truncated                 replicated                             applied
//!       | all peers have these    | a slow or absent peer needs these   |
//!       | compacted soon          | kept within the limits              |
//! ```
//!
//! The limits are `log-gc-count` and `log-gc-size` for the region, and its share of `log-gc-total`. Beyond them the
//! leader compacts all applied entries, and the absent peer gets a snapshot.

use std::collections::VecDeque;

use engine::{Cf, KeyRange};
use proto::eraftpb::Entry;
use raft::Storage as _;

use crate::config::Config;
use crate::context::{Context, Outgoing};
use crate::error::Result;
use crate::keys;
use crate::message::Admin;
use crate::storage::PeerStorage;
use crate::task::RegionTask;
use raft::RawNode;

/// A compaction costs an entry and a sync, so it must remove at least this many entries, or `CHUNK_BYTES`.
const ENTRIES_MIN: u64 = 64;

/// The precision with which a peer knows the size of its log.
const CHUNK_BYTES: u64 = 64 << 10;

/// Maximum size of a log that is kept after a snapshot, as a multiple of `log-gc-size`.
const LOG_KEPT_FACTOR: u64 = 4;

/// Which entries a compaction may remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CompactMode {
    /// Only the entries that all peers have.
    Replicated,
    /// Also those that a peer needs, if they exceed the limits.
    EnforceLimits,
}

/// The log GC state of a peer.
#[derive(Debug, Default)]
pub(crate) struct LogGc {
    /// The last index and the bytes of consecutive parts of the log.
    chunks: VecDeque<(u64, u64)>,
    /// The region's share of `log-gc-total`, while the logs of the store exceed it.
    share: Option<u64>,
    /// The index of a snapshot that a follower is waiting for, and the number of ticks for which the log
    /// after this index is kept.
    log_kept: Option<(u64, u32)>,
}

impl LogGc {
    /// Keeps the log entries after `index`, because a snapshot that contains at least this entry is going to
    /// be built, sent and installed. If the leader compacted them meanwhile, the follower would need another
    /// snapshot, again and again while there are writes.
    ///
    /// A later call does not prolong the time, so that a follower that never finishes does not keep the log
    /// forever.
    pub(crate) fn keep_log_behind(&mut self, index: u64, ticks: u32) {
        self.log_kept.get_or_insert((index, ticks));
    }

    /// Extends the time for which the log is kept, because the snapshot is being built, or is in flight. Both come to an
    /// end.
    pub(crate) fn keep_log_longer(&mut self, ticks: u32) {
        if let Some((_, left)) = &mut self.log_kept {
            *left = ticks;
        }
    }

    /// Counts a tick.
    pub(super) fn tick(&mut self) {
        self.log_kept =
            self.log_kept.and_then(|(index, ticks)| Some((index, ticks.checked_sub(1)?)));
    }

    /// Counts entries that were appended to the log.
    pub(super) fn appended(&mut self, entries: &[Entry]) {
        for entry in entries {
            let bytes = entry.data.len() as u64;
            match self.chunks.back_mut() {
                Some(chunk) if chunk.1 < CHUNK_BYTES => *chunk = (entry.index, chunk.1 + bytes),
                _ => self.chunks.push_back((entry.index, bytes)),
            }
        }
    }

    /// Forgets the entries up to `index`.
    pub(super) fn compacted(&mut self, index: u64) {
        self.chunks.retain(|(last, _)| *last > index);
    }

    /// Returns the approximate size of the entries after `index`.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        self.chunks.iter().filter(|(last, _)| *last > index).map(|(_, bytes)| bytes).sum()
    }

    /// Sets the region's share of `log-gc-total`, or `None` while there is enough space.
    pub(crate) fn set_share(&mut self, share: Option<u64>) {
        self.share = share;
    }

    /// Takes the size of the log from the engine after a start, and repeats a deletion that a crash has prevented.
    pub(crate) fn load(
        &mut self,
        storage: &PeerStorage,
        context: &Context,
        out: &mut Outgoing,
    ) -> Result<()> {
        let region = storage.region_id();
        let size = |from, to| {
            let from = keys::raft_log(region, from);
            let to = keys::raft_log(region, to);
            context.engines.raft.approximate_size(Cf::Local, KeyRange::new(&from, &to))
        };
        let first = storage.first_index();
        let last = storage.last_index();
        self.chunks.push_back((last, size(first, last + 1)?));
        if size(0, first)? > 0 {
            out.region.push(RegionTask::DeleteLog { region, end: first });
        }
        Ok(())
    }

    /// Returns the command that compacts the log, if enough entries can be removed.
    pub(super) fn compaction(
        &self,
        node: &RawNode<PeerStorage>,
        config: &Config,
        mode: CompactMode,
    ) -> Option<Admin> {
        let storage = node.storage();
        let applied = storage.applied_index();
        let truncated = storage.truncated().index;
        let followers = node.status().followers;
        let matched = followers.iter().map(|follower| follower.match_index);
        let replicated = matched.fold(applied, u64::min).max(truncated);
        let needed = self.bytes_after(replicated);
        let size_max = config.log_gc_size.get();
        let is_too_long = applied - replicated >= config.log_gc_count
            || needed >= size_max
            || self.share.is_some_and(|share| needed > share);
        let index = if is_too_long && mode == CompactMode::EnforceLimits {
            // A follower that waits for a snapshot needs the entries after it.
            let log_kept = self.log_kept.filter(|_| needed / LOG_KEPT_FACTOR < size_max);
            log_kept.map_or(applied, |(index, _)| index.clamp(replicated, applied))
        } else {
            replicated
        };
        // A single entry may be the last compaction itself.
        let entries = index - truncated;
        let is_worth_it = entries >= (config.log_gc_count / 2).clamp(1, ENTRIES_MIN)
            || (entries > 1
                && self.bytes_after(truncated) - self.bytes_after(index) >= CHUNK_BYTES);
        assert!(index <= applied, "only applied entries are compacted");
        if !is_worth_it {
            return None;
        }
        Some(Admin::CompactLog { index, term: storage.term(index).ok()? })
    }
}
