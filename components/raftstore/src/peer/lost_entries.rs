//! Detects a log that has lost acknowledged entries, because the data directory was restored from a copy.
//!
//! The scheduler rejects such a directory at the start, unless the copy is only seconds old. This check covers the rest.
//! The peer could not catch up: its leader never sends an acknowledged entry again.

use proto::RegionId;
use proto::eraftpb::{Message, MessageType};
use proto::raft_serverpb::RaftMessage;

use super::Peer;
use crate::error::{Error, Result};

/// Fails if a heartbeat's commit index is beyond the log. That index never exceeds the receiver's match index, and only
/// a leader of a later term could have truncated acknowledged entries.
pub(crate) fn check(peer: &Peer, envelope: &RaftMessage, message: &Message) -> Result<()> {
    let last_index = peer.node.raft().log().last_index();
    let has_lost_entries = message.commit > last_index
        && message.msg_type() == MessageType::MsgHeartbeat
        && message.term >= peer.term()
        && peer.stage.is_active()
        && is_from_member(peer, envelope);
    if has_lost_entries {
        let region = peer.region_id().get();
        return Err(Error::LostEntries {
            region: RegionId::new(region),
            last_index,
            acknowledged: message.commit,
        });
    }
    Ok(())
}

/// Two attempts of `recover` may give the same peer id to different logs, so the recoveries must agree as well.
fn is_from_member(peer: &Peer, envelope: &RaftMessage) -> bool {
    let recovery = envelope.region_epoch.unwrap_or_default().generation();
    recovery == peer.region().epoch().generation()
        && envelope.from_peer.is_some_and(|from| peer.region().peers.contains(&from))
}
