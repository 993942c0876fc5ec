//! A *replacement* swaps one voter of a region for another by joint consensus; see `docs/internals/learners.md`.
//!
//! ```text
//!   change                          stage      voters               learner
//!   AddLearnerNode 4, replaces 3    Filling    1 2 3                4
//!   AddNode 4, replaces 3           Joint      1 2 3 and 1 2 4
//!   AddLearnerNode 3                Demoted    1 2 4                3
//!   RemoveNode 3                               1 2 4
//! ```

use crate::eraftpb::{ConfChange, ConfChangeType, Joint};
use crate::metapb::{Peer, Region, Replacement};

/// The stage of a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The new peer is a learner. Its removal cancels the replacement.
    Filling,
    /// Each decision needs a majority of the old voters and a majority of the new voters.
    Joint,
    /// The old peer is a learner, and waits for its removal.
    Demoted,
}

impl Region {
    /// Returns the stage of the replacement in progress.
    pub fn replacement_stage(&self) -> Option<Stage> {
        let Replacement { outgoing, incoming } = self.replacement?;
        Some(if self.is_learner(incoming) {
            Stage::Filling
        } else if self.is_learner(outgoing) {
            Stage::Demoted
        } else {
            Stage::Joint
        })
    }

    /// Returns the joint configuration, if the region is in one.
    pub fn joint(&self) -> Option<Joint> {
        let Replacement { outgoing, incoming } = self.replacement?;
        (self.replacement_stage()? == Stage::Joint).then_some(Joint { outgoing, incoming })
    }

    /// Returns the peer that is being replaced.
    pub fn outgoing_peer(&self) -> Option<&Peer> {
        self.peer(self.replacement?.outgoing.into())
    }

    /// Returns the voter that a peer replaces, or zero.
    pub fn replaced_by(&self, peer: u64) -> u64 {
        self.replacement.filter(|it| it.incoming == peer).map_or(0, |it| it.outgoing)
    }

    /// Returns whether the peers that meet a condition can elect a leader and commit entries.
    pub fn has_majority(&self, mut counts: impl FnMut(&Peer) -> bool) -> bool {
        let mut has_majority_without = |absent: Option<u64>| {
            let voters = || self.voters().filter(move |peer| Some(peer.id) != absent);
            voters().filter(|peer| counts(peer)).count() > voters().count() / 2
        };
        match self.joint() {
            Some(Joint { outgoing, incoming }) => {
                has_majority_without(Some(incoming)) && has_majority_without(Some(outgoing))
            }
            None => has_majority_without(None),
        }
    }

    /// Returns the change with which the leader continues a replacement whose new peer votes.
    pub fn next_replacement_change(&self) -> Option<(ConfChangeType, Peer)> {
        let kind = match self.replacement_stage()? {
            Stage::Filling => return None,
            Stage::Joint => ConfChangeType::AddLearnerNode,
            Stage::Demoted => ConfChangeType::RemoveNode,
        };
        Some((kind, *self.outgoing_peer()?))
    }

    /// Updates the learners and the replacement for a membership change. The caller changes the peers.
    pub fn change_roles(&mut self, change: &ConfChange) {
        let id = change.node_id;
        self.learners.retain(|learner| *learner != id);
        match change.change_type() {
            ConfChangeType::AddNode => {}
            ConfChangeType::AddLearnerNode => {
                self.learners.push(id);
                if change.replaces != 0 {
                    self.replacement =
                        Some(Replacement { outgoing: change.replaces, incoming: id });
                }
            }
            ConfChangeType::RemoveNode => {
                self.replacement.take_if(|it| it.outgoing == id || it.incoming == id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_region_needs_both_majorities() {
        let peers = (1..=4).map(|id| Peer { id, store_id: id });
        let mut region = Region::new(1.into(), "", "").with_peers(peers);
        region.replacement = Some(Replacement { outgoing: 3, incoming: 4 });
        let decides = |ids: &[u64]| region.has_majority(|peer| ids.contains(&peer.id));
        assert!(decides(&[1, 2]) && decides(&[1, 3, 4]));
        assert!(!decides(&[1, 3]) && !decides(&[1, 4]) && !decides(&[3, 4]));
    }
}
