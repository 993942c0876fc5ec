//! Actions that wait for a write of the Raft log.
//!
//! A store has at most one write in progress, and meanwhile collects the next one. A Ready waits for the last write that
//! changes the log of its region, even if the Ready itself writes nothing: a repeated acknowledgement confirms the
//! same entries as the first one. Other regions do not wait.

use std::collections::BTreeMap;

use proto::RegionId;
use proto::raft_serverpb::RaftMessage;

use crate::task::RegionTask;

/// Maximum number of messages that wait for one write. Further ones are dropped, and Raft asks for them again.
const MESSAGES_MAX: usize = 1 << 16;

/// The actions to run when a write is synced.
#[derive(Debug, Default)]
pub(crate) struct AfterWrite {
    /// The regions of the write, each with the number of its last Ready, or zero.
    pub(crate) readies: BTreeMap<RegionId, u64>,
    /// Votes and acknowledgements.
    pub(crate) messages: Vec<RaftMessage>,
    /// Installs of snapshots whose logs the write replaces.
    pub(crate) tasks: Vec<RegionTask>,
    /// The write contains a probe, which continues at the apply worker.
    pub(crate) has_probe: bool,
}

/// The writes that are not synced yet.
#[derive(Debug, Default)]
pub(crate) struct Unpersisted {
    pub(crate) running: Option<AfterWrite>,
    pub(crate) next: AfterWrite,
}

impl Unpersisted {
    /// Whether the raft engine may lack changes of a region.
    pub(crate) fn contains(&self, region: RegionId) -> bool {
        self.running.iter().chain([&self.next]).any(|write| write.readies.contains_key(&region))
    }

    /// Records that the next write changes the log of a region.
    pub(crate) fn add(&mut self, region: RegionId) {
        self.next.readies.entry(region).or_default();
    }

    /// Returns the last write that changes the log of a region.
    pub(crate) fn last_of(&mut self, region: RegionId) -> Option<&mut AfterWrite> {
        self.newest_first().find(|write| write.readies.contains_key(&region))
    }

    /// Forgets the Readies of a peer that is replaced. Its successor waits for the same writes.
    pub(crate) fn forget_readies(&mut self, region: RegionId) {
        for write in self.newest_first() {
            write.readies.entry(region).and_modify(|number| *number = 0);
        }
    }

    /// Drops the messages beyond the limit, and returns their number.
    pub(crate) fn drop_excess(&mut self) -> usize {
        let mut dropped = 0;
        for write in self.newest_first() {
            dropped += write.messages.len().saturating_sub(MESSAGES_MAX);
            write.messages.truncate(MESSAGES_MAX);
        }
        dropped
    }

    fn newest_first(&mut self) -> impl Iterator<Item = &mut AfterWrite> {
        std::iter::once(&mut self.next).chain(&mut self.running)
    }
}
