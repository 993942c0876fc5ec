//! A member that waits for the vote of a removed peer.
//!
//! A removed peer may be destroyed before the other members know that its removal is committed. If the leader fails at
//! that moment, they still count the removed peer, and may be too few to elect a leader without it. Its store therefore
//! responds to their vote requests from the tombstone:
//!
//! ```text
//! 1 2 3 4 at conf_ver 7. Peer 1 has committed the removal of 4, and has failed.
//!
//!     2 ──pre-vote, conf_ver 7──► 3     grants, but 2 needs three votes of four
//!     2 ──pre-vote, conf_ver 7──► 4     a tombstone at conf_ver 8
//!     2 ◄──Removed, conf_ver 8─── 4
//!     2 ──pre-vote, conf_ver 7──► 3     grants, and 2 needs two votes of three
//! ```
//!
//! Peer 4 is a member at `conf_ver` 7 and not at 8, so its removal is the one change in between. Peer 2
//! [reports](raft::removal) that to Raft. The epoch is all that the tombstone must know, so it does not matter whether
//! peer 4 has applied its removal or was told of it by a store or by the scheduler.
//!
//! The store of peer 4 may be gone as well, for example because it was being drained and this was its last peer. Then peer
//! 2 draws the same conclusion from the scheduler's region, for which it asks after `leader-missing-period`.
//!
//! A tombstone with a still higher `conf_ver` is silent, because it cannot tell which change came first. Nobody needs its
//! help: the entry of a membership change carries the commit index of the previous one, so the peers with the longest
//! logs already know of the change that the sender has missed.

use proto::metapb::{Peer as PeerRecord, Region, RegionEpoch};
use proto::raft_serverpb::{RaftMessage, Signal};
use slog::info;

use super::{Peer, at, response, wants_vote};
use crate::error::Result;

/// Responds to a vote request for the peer of a tombstone, if the sender knows every membership change except the removal
/// of that peer.
pub(crate) fn respond(message: &RaftMessage, tombstone: &Region) -> Option<RaftMessage> {
    let to = message.to_peer.unwrap_or_default();
    let is_for_removed_peer = tombstone.peer_on_store(to.on_store()) == Some(&to);
    let known = message.region_epoch.unwrap_or_default();
    let is_vote_request = message.message.as_ref().is_some_and(wants_vote);
    if !is_vote_request || !is_for_removed_peer || !is_next(tombstone.epoch(), known) {
        return None;
    }
    let signal = Signal::Removed.into();
    Some(RaftMessage { signal, ..response(message, tombstone.epoch()) })
}

/// Whether exactly one membership change leads from `known` to `epoch`.
fn is_next(epoch: RegionEpoch, known: RegionEpoch) -> bool {
    epoch.conf_ver.checked_sub(1) == Some(known.conf_ver)
}

impl Peer {
    /// Handles the signal of a tombstone.
    pub(crate) fn on_removed_signal(&mut self, signal: &RaftMessage) -> Result<()> {
        let (Some(removed), Some(epoch)) = (signal.from_peer, signal.region_epoch) else {
            return Ok(());
        };
        if signal.to_peer != Some(self.own()) {
            return Ok(());
        }
        self.report_removal(removed, epoch)
    }

    /// Handles the region as the scheduler knows it, which may no longer have one of this peer's voters.
    pub(crate) fn on_current_members(&mut self, current: &Region) -> Result<()> {
        let removed = self.region().voters().find(|voter| !current.peers.contains(voter));
        match removed {
            Some(removed) => self.report_removal(*removed, current.epoch()),
            None => Ok(()),
        }
    }

    /// Tells Raft that `removed` is not a member at `epoch`, if this is the next epoch of the peer.
    fn report_removal(&mut self, removed: PeerRecord, epoch: RegionEpoch) -> Result<()> {
        // With an earlier epoch the news is late. With a later one, another change may have come first.
        if !is_next(epoch, self.region().epoch()) || !self.stage.is_active() {
            return Ok(());
        }
        let is_news = self.node.report_removal(removed.id).map_err(at(self.region_id()))?;
        if is_news {
            util::mark!("a peer stops counting a removed voter");
            info!(self.log, "no longer counting a removed voter"; "removed" => removed.id);
        }
        Ok(())
    }
}
