//! Responses of a removed peer to the only remaining member.
//!
//! A group has the members 1 and 2, and 1 is removed. The majority of two is two, so the removal is committed when
//! both members have it. Peer 1 applies its removal, writes its tombstone, and no longer exists. If peer 1 was the
//! leader, it has sent the new commit index only once, and this message may be lost:
//!
//! ```text
//! 1 leads, removal at 9:   1 ──append 9──► 2
//!                          1 ◄──accept 9── 2     1 commits and applies 9, and no longer exists
//!                          1 ──commit 9─x        lost
//! 2 has 9, needs 1's vote: 1 ◄──vote?───── 2     forever
//! ```
//!
//! So the store of peer 1 responds in its place, using only the tombstone. It grants every vote and pre-vote to peer
//! 2, and accepts all of peer 2's appends. Then peer 2 becomes leader, commits the removal, and is a group of one.
//!
//! # Why this is safe
//!
//! - *Peer 2 has all committed entries.* A tombstone whose only voters are 2 and 1 was written when peer 1 applied
//!   its own removal. This entry was on both disks.
//! - *After the removal, peer 2 is the whole group.* It needs no other vote. The responses only let it do what it may
//!   do alone.
//! - *A term still has at most one leader.* After the tombstone is on disk, peer 1 neither leads nor campaigns. Peer 2
//!   knows every term in which peer 1 has led, and campaigns only in later ones.
//! - *Late responses do no harm.* They count only while peer 2 considers peer 1 a member, which ends when peer 2
//!   applies the removal. No other peer can change the group before that.
//!
//! The store keeps no state for this, so a crash loses nothing. If the store of peer 1 never comes back, an operator
//! must repair the region, as with every region that has lost its majority.

use proto::metapb::Region;
use proto::raft_serverpb::RaftMessage;
use raft::{Body, Message};

/// Whether a message is from the only remaining member to the peer of this tombstone, and the member does not
/// know of the removal yet.
pub(crate) fn is_from_last_member(message: &RaftMessage, tombstone: &Region) -> bool {
    let from = message.from_peer.unwrap_or_default();
    let to = message.to_peer.unwrap_or_default();
    let epoch = message.region_epoch.unwrap_or_default();
    // The removed peer is the last in its tombstone.
    tombstone.voters().eq(&[from, to]) && epoch.conf_ver < tombstone.epoch().conf_ver
}

/// Returns the positive response to a message of the last member, if the message needs one.
pub(crate) fn respond(message: &RaftMessage, tombstone: &Region) -> Option<RaftMessage> {
    let asked = Message::try_from(message.message.clone()?).ok()?;
    let body = match asked.body {
        Body::RequestVote { .. } => Body::VoteResponse { granted: true },
        Body::RequestPreVote { .. } => Body::PreVoteResponse { granted: true },
        Body::Append { base, entries, .. } => {
            Body::AppendAccept { match_index: base.index.saturating_add(entries.len() as u64) }
        }
        Body::Heartbeat { .. }
        | Body::Snapshot { .. }
        | Body::TimeoutNow
        | Body::Commit { .. }
        | Body::AppendAccept { .. }
        | Body::AppendReject { .. }
        | Body::HeartbeatResponse { .. }
        | Body::VoteResponse { .. }
        | Body::PreVoteResponse { .. }
        | Body::ReadIndex { .. }
        | Body::ReadIndexResponse { .. }
        | Body::TransferLeader
        | Body::Propose { .. }
        | Body::Campaign
        | Body::Beat => return None,
    };
    let yes = Message { from: asked.to, to: asked.from, term: asked.term, body };
    Some(RaftMessage {
        region_id: message.region_id,
        from_peer: message.to_peer,
        to_peer: message.from_peer,
        region_epoch: tombstone.region_epoch,
        message: Some(yes.into()),
        ..RaftMessage::default()
    })
}
