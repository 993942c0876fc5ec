//! Samples the peers of a region.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use proto::tinykvext::{RaftStateResponse, Role as State, SentMessage};
use proto::{PeerId, StoreId};
use rpc::Cluster as _;
use serde::Serialize;
use tinykv_client::Client;
use tokio::time::timeout;

use health::Region;
use health::STORE_TIMEOUT;

/// The Raft state of a replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Peer {
    pub(super) store: StoreId,
    /// `None` if the store does not respond.
    pub(super) role: Option<Role>,
    pub(super) term: u64,
    /// The store for which the peer has voted in this term. Zero if it has not voted.
    pub(super) vote: u64,
    /// The first log entry that the peer still has.
    pub(super) first: u64,
    /// The last log index. For an unresponsive peer, the leader's match index for it; zero if that is not known.
    pub(super) last: u64,
    /// The commit index.
    pub(super) committed: u64,
    /// The applied index.
    pub(super) applied: u64,
}

/// A sample of a region.
pub(super) struct RegionSample {
    pub(super) peers: Vec<Peer>,
    /// The new messages of each store that responds.
    pub(super) sent: BTreeMap<StoreId, Vec<SentMessage>>,
}

/// The Raft role of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    /// The peer leads.
    Leader,
    /// A deposed leader, which does not know yet that there is a later term.
    #[serde(rename = "old leader")]
    OldLeader,
    /// The peer follows a leader.
    Follower,
    /// The peer follows a leader, and does not vote yet.
    Learner,
    /// The peer asks for votes.
    Candidate,
}

/// Samples all peers of a region, except those on unresponsive stores. `last_seen` has the sequence number of the
/// last known message of each store.
pub(super) async fn peers(
    client: &Client,
    region: &Region,
    unresponsive: &[StoreId],
    last_seen: &BTreeMap<StoreId, u64>,
) -> RegionSample {
    let admin = client.admin();
    let ask = async |store: &StoreId| {
        if unresponsive.contains(store) {
            return None;
        }
        let after = last_seen.get(store).copied().unwrap_or_default();
        timeout(STORE_TIMEOUT, admin.raft_messages(*store, region.id, after)).await.ok()?.ok()
    };
    let states = join_all(region.stores.iter().map(ask)).await;
    let peers = describe(region, &states);
    let sent = region.stores.iter().copied().zip(states);
    let sent = sent.filter_map(|(store, state)| Some((store, state?.sent))).collect();
    RegionSample { peers, sent }
}

fn describe(region: &Region, states: &[Option<RaftStateResponse>]) -> Vec<Peer> {
    let term = |state: &RaftStateResponse| state.hard_state.unwrap_or_default().term;
    let leads = |state: &&RaftStateResponse| state.role() == State::Leader;
    // A deposed leader may not know yet that there is another one.
    let leader = states.iter().flatten().filter(leads).max_by_key(|state| term(state));
    let confirmed = |id: u64| {
        let mut progress = leader.into_iter().flat_map(|leader| &leader.progress);
        progress.find(|progress| progress.peer_id == id).map_or(0, |found| found.match_index)
    };
    let peer = |((store, id), state): ((&StoreId, &PeerId), &Option<RaftStateResponse>)| {
        let Some(state) = state else {
            return Peer { store: *store, last: confirmed(id.get()), ..Peer::default() };
        };
        let role = match state.role() {
            State::Leader if leader.is_some_and(|leader| term(leader) > term(state)) => {
                Role::OldLeader
            }
            State::Leader => Role::Leader,
            State::Follower if region.learners.contains(store) => Role::Learner,
            State::Follower => Role::Follower,
            State::PreCandidate | State::Candidate => Role::Candidate,
        };
        let hard = state.hard_state.unwrap_or_default();
        let apply = state.apply_state.clone().unwrap_or_default();
        let voted = region.peers.iter().position(|peer| *peer == PeerId::new(hard.vote));
        Peer {
            store: *store,
            role: Some(role),
            term: hard.term,
            vote: voted.and_then(|at| region.stores.get(at).copied()).unwrap_or_default().get(),
            first: apply.truncated_state.unwrap_or_default().index + 1,
            last: state.last_index,
            committed: hard.commit,
            applied: apply.applied_index,
        }
    };
    region.stores.iter().zip(&region.peers).zip(states).map(peer).collect()
}

#[cfg(test)]
mod tests {
    use proto::eraftpb::HardState;
    use proto::tinykvext::Progress;

    use super::*;

    #[test]
    fn unresponsive_peer_uses_the_leaders_match_index() {
        let region = Region {
            stores: vec![StoreId::new(1), StoreId::new(4), StoreId::new(5)],
            peers: vec![PeerId::new(11), PeerId::new(12), PeerId::new(13)],
            ..Region::default()
        };
        let state = |role: State, term, progress| {
            Some(RaftStateResponse {
                role: role.into(),
                hard_state: Some(HardState { term, vote: 12, ..HardState::default() }),
                progress,
                ..RaftStateResponse::default()
            })
        };
        let progress = vec![Progress { peer_id: 13, match_index: 7, ..Progress::default() }];
        let states = [state(State::Leader, 5, vec![]), state(State::Leader, 6, progress), None];
        let peers = describe(&region, &states);
        let found: Vec<_> =
            peers.iter().map(|peer| (peer.store.get(), peer.role, peer.vote, peer.last)).collect();
        let expected =
            [(1, Some(Role::OldLeader), 4, 0), (4, Some(Role::Leader), 4, 0), (5, None, 0, 7)];
        assert_eq!(found, expected);
    }
}
