//! How long a restarted peer must not vote.
//!
//! Before the restart, the peer may have supported a leader's lease by responding to its heartbeat. That lease may be
//! based on the election timeout of earlier settings, so the longest timeout in use is kept on disk.

use engine::{Durability, WriteBatch};

use crate::context::{Context, Outgoing};
use crate::error::Result;
use crate::state;

/// The ticks until the last lease under earlier settings has ended.
#[derive(Debug)]
pub(super) struct RestartWait {
    old_ticks_left: u32,
}

impl RestartWait {
    /// Sets the wait in the context. This must precede the creation of any peer.
    pub(super) fn load(context: &mut Context) -> Result<Self> {
        let config = &context.config;
        let tick = config.tick.get();
        let own = config.election_timeout();
        let known = state::vote_guard(&*context.engines.raft)?;
        let longest = known.max(own);
        let ticks = longest.as_nanos().div_ceil(tick.as_nanos());
        context.restart_wait_ticks = u32::try_from(ticks).unwrap_or(u32::MAX);
        let mut old_ticks_left = 0;
        if longest > own {
            util::mark!("the vote guard of earlier settings is kept after a restart");
            old_ticks_left = context.restart_wait_ticks;
        }
        if longest != known {
            let mut batch = WriteBatch::new();
            state::put_vote_guard(&mut batch, longest);
            context.engines.raft.write(&batch, Durability::Synced)?;
        }
        Ok(RestartWait { old_ticks_left })
    }

    /// Counts a tick. When the leases under earlier settings have ended, only the present settings apply.
    pub(super) fn tick(&mut self, context: &mut Context, out: &mut Outgoing) {
        if self.old_ticks_left > 0 {
            self.old_ticks_left -= 1;
            if self.old_ticks_left == 0 {
                context.restart_wait_ticks = context.config.election_ticks;
                let own = context.config.election_timeout();
                state::put_vote_guard(&mut out.batch, own);
            }
        }
    }
}
