//! The simulated state machine: a register, the members, and a hash of all applied entries.

use std::fmt;

use proto::eraftpb::{ConfChange, ConfChangeType, ConfState, Entry, Joint, Snapshot};
use raft::{Index, NodeId, Position, Term};
use test_support::trace::mix;

/// A set of machines, as bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members(u32);

impl Members {
    pub(crate) fn of(ids: impl IntoIterator<Item = NodeId>) -> Self {
        Members(ids.into_iter().fold(0, |bits, id| bits | 1 << id))
    }

    pub(crate) fn contains(self, id: NodeId) -> bool {
        self.0 & (1 << id) != 0
    }

    pub(crate) fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = NodeId> {
        (0..32).filter(move |id| self.contains(*id))
    }

    pub(crate) fn to_vec(self) -> Vec<NodeId> {
        self.iter().collect()
    }

    /// Returns the set with or without a machine.
    pub(crate) fn with(self, id: NodeId, is_in: bool) -> Self {
        Members((self.0 & !(1 << id)) | (u32::from(is_in) << id))
    }
}

impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_vec())
    }
}

/// The state of a state machine. Equal logs lead to equal states, so one comparison of hashes
/// compares two whole histories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// The last applied index.
    pub(crate) index: Index,
    /// The hash of all applied entries, in order.
    pub(crate) hash: u64,
    /// The register, which contains the id of the last command.
    pub(crate) register: u64,
    /// The members of the group.
    pub(crate) members: Members,
    pub(crate) learners: Members,
    pub(crate) joint: Option<Joint>,
}

impl State {
    /// Applies the next entry. The driver also passes membership changes to the core.
    pub(crate) fn apply(&mut self, entry: &Entry, change: Option<&ConfChange>) {
        self.index = entry.index;
        self.hash = chain(self.hash, entry);
        match change {
            Some(change) => self.change_members(change),
            None => self.register = name(&entry.data).unwrap_or(self.register),
        }
    }

    fn change_members(&mut self, change: &ConfChange) {
        let id = change.node_id;
        let kind = change.change_type();
        let is_demotion = kind == ConfChangeType::AddLearnerNode && self.members.contains(id);
        if is_demotion && self.joint.take().is_none() {
            // The change that should have entered the joint configuration was lost.
            return;
        }
        if self.members.contains(change.replaces) && !self.members.contains(id) {
            self.joint = Some(Joint { outgoing: change.replaces, incoming: id });
        }
        self.members = self.members.with(id, kind == ConfChangeType::AddNode);
        self.learners = self.learners.with(id, kind == ConfChangeType::AddLearnerNode);
    }

    /// Returns the old and the new voters. They differ only in a joint configuration.
    pub(crate) fn voters(self) -> [Members; 2] {
        let Some(Joint { outgoing, incoming }) = self.joint else { return [self.members; 2] };
        [incoming, outgoing].map(|absent| self.members.with(absent, false))
    }

    /// Returns the members and the learners.
    pub(crate) fn group(self) -> Members {
        Members(self.members.0 | self.learners.0)
    }

    pub(crate) fn conf_state(self) -> ConfState {
        ConfState {
            nodes: self.members.to_vec(),
            learners: self.learners.to_vec(),
            joint: self.joint,
        }
    }

    /// Returns a snapshot of this state. `term` is the term of the last applied entry.
    pub(crate) fn to_snapshot(self, term: Term) -> Snapshot {
        let mut data = self.hash.to_be_bytes().to_vec();
        data.extend_from_slice(&self.register.to_be_bytes());
        Snapshot::new(term, self.index, self.conf_state(), data)
    }

    pub(crate) fn of_snapshot(snapshot: &Snapshot) -> Self {
        let metadata = snapshot.metadata.as_ref();
        let members = metadata.and_then(|metadata| metadata.conf_state.as_ref());
        State {
            index: Position::of_snapshot(snapshot).index,
            hash: name(&snapshot.data).unwrap_or_default(),
            register: name(snapshot.data.get(8..).unwrap_or_default()).unwrap_or_default(),
            members: Members::of(members.into_iter().flat_map(|state| state.nodes.iter().copied())),
            learners: Members::of(members.into_iter().flat_map(|it| it.learners.iter().copied())),
            joint: members.and_then(|it| it.joint),
        }
    }
}

/// Returns the first eight bytes as a number.
fn name(data: &[u8]) -> Option<u64> {
    data.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
}

/// Returns a hash of an entry.
pub(crate) fn digest(entry: &Entry) -> u64 {
    let mut hash = mix(entry.term, entry.entry_type.unsigned_abs().into());
    let (words, rest) = entry.data.as_chunks();
    for word in words {
        hash = mix(hash, u64::from_be_bytes(*word));
    }
    rest.iter().fold(mix(hash, entry.data.len() as u64), |hash, byte| mix(hash, (*byte).into()))
}

fn chain(hash: u64, entry: &Entry) -> u64 {
    mix(mix(hash, entry.index), digest(entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_survives_its_snapshot() {
        let mut state = State { members: Members::of([1, 2]), ..State::default() };
        state.apply(&Entry::normal(6, 1, 77u64.to_be_bytes().to_vec()), None);
        assert_eq!(State::of_snapshot(&state.to_snapshot(6)), state);
        assert_eq!(state.register, 77);
    }

    #[test]
    fn the_hash_sees_order_and_content() {
        let run = |entries: &[(u64, &'static str)]| {
            let mut state = State::default();
            for (index, data) in entries {
                state.apply(&Entry::normal(1, *index, *data), None);
            }
            state.hash
        };
        assert_ne!(run(&[(1, "a"), (2, "b")]), run(&[(1, "b"), (2, "a")]));
        assert_ne!(run(&[(1, "a")]), run(&[(1, "aa")]));
    }
}
