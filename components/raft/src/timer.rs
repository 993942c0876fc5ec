//! The election timer of followers and candidates (paper, section 5.2).

use crate::core::{CampaignReason, Transition};

/// Counts the ticks until a node campaigns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ElectionTimer {
    elapsed: u32,
    /// The value of `elapsed` at which the node campaigns.
    timeout: u32,
}

impl ElectionTimer {
    pub(crate) fn new(timeout: u32) -> Self {
        ElectionTimer { elapsed: 0, timeout }
    }

    /// Counts a tick, and asks for a campaign if the election timeout has passed.
    /// The timer does not restart itself.
    pub(crate) fn tick(&mut self) -> Transition {
        self.elapsed += 1;
        if self.elapsed >= self.timeout {
            Transition::Campaign(CampaignReason::Timeout)
        } else {
            Transition::Stay
        }
    }

    /// Starts the same timeout again.
    pub(crate) fn reset(&mut self) {
        self.elapsed = 0;
    }
}
