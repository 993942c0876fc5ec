//! Detects a log that has lost acknowledged entries, because the data directory was restored from a copy.
//!
//! The scheduler rejects such a directory at the start, unless the copy is only seconds old. This check covers the rest.
//! The peer could not go on: its leader never sends an acknowledged entry again.

use proto::eraftpb::{Message, MessageType};
use proto::raft_serverpb::RaftMessage;

use super::Peer;
use crate::error::{Error, Result};

impl Peer {
    /// Fails if the message is a heartbeat that commits more than the log has. A leader commits in a heartbeat only what
    /// the receiver has acknowledged, and only a leader of a later term could have truncated that.
    pub(crate) fn check_no_entries_lost(
        &self,
        envelope: &RaftMessage,
        message: &Message,
    ) -> Result<()> {
        let last_index = self.node.raft().log().last_index();
        let has_lost_entries = message.commit > last_index
            && message.msg_type() == MessageType::MsgHeartbeat
            && message.term >= self.term()
            && self.stage.is_active()
            && self.is_from_member(envelope);
        if has_lost_entries {
            let region = self.region_id().get();
            return Err(Error::LostEntries { region, last_index, acknowledged: message.commit });
        }
        Ok(())
    }

    /// Two attempts of `recover` may give the same peer id to different logs, so the recoveries must agree as well.
    fn is_from_member(&self, envelope: &RaftMessage) -> bool {
        let recovery = envelope.region_epoch.unwrap_or_default().generation();
        recovery == self.region().epoch().generation()
            && envelope.from_peer.is_some_and(|from| self.region().peers.contains(&from))
    }
}
