//! Outdated messages: what a store does with a message from, or for, a peer that was removed.
//!
//! Members are added and removed while others are cut off from the network. So a message may come from a peer that is
//! no longer a member, or may be for a peer that this store no longer has. TiKV distinguishes six cases, here with the
//! members 1, 2 and 3, of which 1 is the leader:
//!
//! - *a.* Peer 1 removes peer 2 while a response of 2 is in transit. Nothing to do: 2 will apply its removal.
//! - *b.* Peer 2 is cut off, and 1 removes it. When 2 is back, it requests votes from 1 and 3. They must tell 2 that it
//!   was removed, because it will not learn so otherwise.
//! - *c.* Peer 2 is cut off from 1 but not from 3, and 1 removes 3. Then 2 requests a vote from 3, which no longer
//!   exists. Nothing to do: 2 is still a member, and will hear from 1.
//! - *d.* As c, but 1 first removes 2, adds 4, and then removes 3. Neither 2 nor 3 is a member. The store of 3 tells 2.
//! - *e.* Peer 2 is cut off. Peers 4, 5 and 6 are added, 3 and 1 are removed. Then 2 requests votes from 1 and 3, whose
//!   stores know that 2 is still a member. Nothing to do: 4 will contact it.
//! - *f.* As e, but then 4 removes 2. No peer that 2 knows exists any more. After a long time without a leader, 2 asks
//!   the scheduler.
//!
//! There is one more case: the leader has failed, and the sender cannot be elected as long as it counts the removed peer.
//! See [`missed_removal`](super::missed_removal).
//!
//! Two comparisons decide all cases: whether the sender's epoch is older than the receiver's, and if so, whether the
//! sender is still a member.

use proto::StoreId;
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_serverpb::RaftMessage;

use crate::state;

/// The action to take on a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The message is not outdated. The peer handles it.
    Fresh,
    /// The message is outdated, and no peer handles it.
    Ignore,
    /// The sender was removed and does not know that. The store tells it.
    StaleSender,
    /// The message is for a removed peer. This store has a newer one.
    ForRemovedPeer,
    /// This store's peer was removed. The message is for a newer peer on this store.
    OwnIsRemoved,
}

/// Classifies a message to a region of this store. `region` is the region as this store knows it, and `own` is the
/// store's peer.
///
/// A stale vote request comes first. Peer ids grow, so a lower id is that of a removed peer. A higher id shows that
/// `own` was removed, but only if the message's `conf_ver` is higher too; otherwise the message is ignored.
pub(crate) fn check_message(
    message: &RaftMessage,
    region: &Region,
    own: Peer,
    wants_vote: bool,
) -> Verdict {
    let epoch = message.region_epoch.unwrap_or_default();
    if is_stale_vote_request(epoch, region, message, wants_vote) {
        return Verdict::StaleSender;
    }
    let to = message.to_peer.unwrap_or_default();
    if to.id < own.id {
        return Verdict::ForRemovedPeer;
    }
    if to.id > own.id {
        // Ids grow, so this peer is newer than ours, and ours was removed.
        return if is_newer(epoch, region) { Verdict::OwnIsRemoved } else { Verdict::Ignore };
    }
    Verdict::Fresh
}

/// Classifies a message to a region whose peer on this store was removed. A stale vote request is recognized only
/// if the tombstone knows the members. A message for a newer peer is fresh. Others are ignored.
pub(crate) fn check_tombstone(
    message: &RaftMessage,
    tombstone: &Region,
    wants_vote: bool,
) -> Verdict {
    let epoch = message.region_epoch.unwrap_or_default();
    if tombstone.epoch().has_ended() && epoch.conf_ver < tombstone.epoch().conf_ver {
        // The region has merged into another one, so it has no members.
        return Verdict::StaleSender;
    }
    // If the tombstone does not contain the members, it cannot tell whether the sender is one.
    if state::knows_members(tombstone)
        && is_stale_vote_request(epoch, tombstone, message, wants_vote)
    {
        return Verdict::StaleSender;
    }
    let to = message.to_peer.unwrap_or_default();
    if is_newer_peer(to, epoch, tombstone) { Verdict::Fresh } else { Verdict::Ignore }
}

/// Whether `peer` is newer than the removed peer of a tombstone. `epoch` is the epoch of the message that names `peer`.
///
/// With a higher `conf_ver`, every peer is newer, also one with the id of the removed peer, which may have been added
/// again. With a lower one, none is. With the same, the id decides: the sender of the removal may have known the next
/// peer already, which then has a greater id. If the tombstone has no peer on that store, every id is greater.
pub(crate) fn is_newer_peer(peer: Peer, epoch: RegionEpoch, tombstone: &Region) -> bool {
    let gone = tombstone.peer_on_store(StoreId::new(peer.store_id)).copied().unwrap_or_default();
    let ended = tombstone.epoch().conf_ver;
    epoch.conf_ver > ended || (epoch.conf_ver == ended && peer.id > gone.id)
}

/// Whether the sender requests a vote, although it was removed: its `epoch` has older peers than `region`, and it
/// is not among the current ones.
fn is_stale_vote_request(
    epoch: RegionEpoch,
    region: &Region,
    message: &RaftMessage,
    wants_vote: bool,
) -> bool {
    wants_vote && epoch.conf_ver < region.epoch().conf_ver && !is_voter(region, message)
}

fn is_voter(region: &Region, message: &RaftMessage) -> bool {
    let from = message.from_peer.unwrap_or_default();
    region.peer_on_store(StoreId::new(from.store_id)) == Some(&from)
}

fn is_newer(epoch: RegionEpoch, region: &Region) -> bool {
    epoch.conf_ver > region.epoch().conf_ver
}

/// Whether a message that reports the removal of this peer is newer than what the peer knows.
pub(crate) fn is_newer_removal(tombstone: &RaftMessage, region: &Region, own: Peer) -> bool {
    let to = tombstone.to_peer.unwrap_or_default();
    to == own && is_newer(tombstone.region_epoch.unwrap_or_default(), region)
}
