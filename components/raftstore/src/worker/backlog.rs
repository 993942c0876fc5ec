//! Rejects the writes that would wait long for a disk. A client may safely repeat these, unlike after a timeout.

use proto::raft_serverpb::RaftMessage;
use util::progress::StallDetector;

use crate::context::{Context, DiskProgress, Outgoing};
use crate::error::RegionError;
use crate::message::{Admin, Command};

/// Maximum size of the next log write. Beyond it, the store rejects writes and drops appends.
const BYTES_MAX: usize = 64 << 20;

/// Watches the running log write, and the running step of the apply worker.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    log: StallDetector,
    apply: StallDetector,
    /// One of the two has taken half an election timeout.
    is_stalled: bool,
}

impl Backlog {
    pub(super) fn tick(&mut self, context: &Context) {
        let DiskProgress { log, apply } = &context.disk_progress;
        let stuck = self.log.tick(log.running()).max(self.apply.tick(apply.running()));
        self.is_stalled = stuck >= context.config.election_ticks.div_ceil(2);
    }

    pub(super) fn admit(&self, command: &Command, out: &Outgoing) -> Result<(), RegionError> {
        let must_wait = self.is_stalled || out.batch.size_bytes() > BYTES_MAX;
        if must_wait
            && matches!(command, Command::Write(_) | Command::Admin(Admin::PrepareMerge { .. }))
        {
            util::mark!("a write is rejected because a disk stalls");
            return Err(RegionError::Busy("a disk of the store does not keep up"));
        }
        Ok(())
    }
}

/// Returns whether a message has entries for which there is no room. The leader will send them again.
pub(super) fn drops_append(envelope: &RaftMessage, out: &Outgoing) -> bool {
    out.batch.size_bytes() > BYTES_MAX
        && envelope.message.as_ref().is_some_and(|message| !message.entries.is_empty())
}
