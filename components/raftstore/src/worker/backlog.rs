//! Rejects the writes that would wait long for a disk. A client may safely repeat these, unlike after a timeout.

use proto::raft_serverpb::RaftMessage;
use util::disk::Work;

use crate::context::{Context, Outgoing};
use crate::error::RegionError;
use crate::message::{Admin, Command};

/// Maximum size of the next log write. Beyond it, the store rejects writes and drops appends.
const BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The running log write, or the running step of the apply worker, has taken half an election timeout.
    is_stalled: bool,
}

impl Backlog {
    pub(super) fn tick(&mut self, context: &Context) {
        let stalled = context.disk.stalled(Work::Log).max(context.disk.stalled(Work::Apply));
        let limit = context.config.tick.get() * context.config.election_ticks.div_ceil(2);
        self.is_stalled = stalled >= limit;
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
