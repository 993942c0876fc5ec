//! Log GC that follows the writes, so that entries are truncated before they are flushed.
//!
//! A flush of the raft engine drops the entries that a tombstone in the same memtable covers. A busy store fills a
//! memtable many times within `log-gc-period`, so the periodic GC comes too late. All regions share the memtable, so the
//! store counts their bytes together. Followers rely on their leaders, whose stores are usually as busy.

use super::hibernate::Hibernation;
use super::peers::Peers;
use crate::context::Context;
use crate::peer::log_gc::CompactMode;

/// GC begins after this fraction of `log-gc-size` was written.
const LOG_SIZE_DIVISOR: u64 = 16;

/// It begins no later than this, which is a small part of a memtable.
const WRITTEN_MAX: u64 = 4 << 20;

/// Counts the bytes that a store has written to its logs since the last early GC.
#[derive(Debug, Default)]
pub(super) struct EarlyLogGc {
    written: u64,
}

impl EarlyLogGc {
    pub(super) fn on_write(&mut self, bytes: usize) {
        self.written += bytes as u64;
    }

    /// Lets the leaders that are awake compact their logs, if enough was written.
    pub(super) fn tick(&mut self, peers: &mut Peers, hibernation: &Hibernation, context: &Context) {
        let due = WRITTEN_MAX.min(context.config.log_gc_size.get() / LOG_SIZE_DIVISOR);
        if self.written <= due {
            return;
        }
        self.written = 0;
        hibernation.for_each_awake(peers, |peer| {
            if peer.is_leader() {
                // A follower that lags for a moment must not need a snapshot.
                peer.compact_log(context, CompactMode::Replicated);
            }
        });
    }
}
