//! Functions that create Raft entries, states and snapshots, and that check whether they are empty.
//! Protobuf has no null, so an empty message means *none* on the network and on disk.

use bytes::Bytes;
use prost::Message as _;

use crate::eraftpb::{
    ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata,
};

impl Entry {
    /// Creates an entry with a command for the state machine.
    pub fn normal(term: u64, index: u64, data: impl Into<Bytes>) -> Self {
        Self { entry_type: EntryType::EntryNormal.into(), term, index, data: data.into() }
    }

    /// Creates the empty entry with which a leader begins its term. It commits the entries of
    /// earlier leaders.
    pub fn empty(term: u64, index: u64) -> Self {
        Self::normal(term, index, Bytes::new())
    }

    /// Creates an entry that changes the members.
    pub fn conf_change(term: u64, index: u64, change: &ConfChange) -> Self {
        let data = change.encode_to_vec().into();
        Self { entry_type: EntryType::EntryConfChange.into(), term, index, data }
    }

    /// Returns whether the entry has no data. Such an entry is committed like any other, but not
    /// applied.
    pub fn is_empty(&self) -> bool {
        self.data.is_empty()
    }

    /// Returns whether the entry changes the members.
    pub fn is_conf_change(&self) -> bool {
        self.entry_type == i32::from(EntryType::EntryConfChange)
    }
}

impl HardState {
    /// Creates the state of a member in `term` that has voted for `vote` (zero if it has not
    /// voted), and that knows the commit index `commit`.
    pub fn new(term: u64, vote: u64, commit: u64) -> Self {
        Self { term, vote, commit }
    }

    /// Returns whether this is the state of a new member.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl ConfChange {
    /// Creates a change of one node, without a context.
    pub fn new(kind: ConfChangeType, node_id: u64) -> Self {
        Self { change_type: kind.into(), node_id, ..Self::default() }
    }
}

impl ConfState {
    /// Creates the list of voters with these ids.
    pub fn new(nodes: impl IntoIterator<Item = u64>) -> Self {
        Self { nodes: nodes.into_iter().collect(), learners: Vec::new(), joint: None }
    }

    /// Returns whether the list is empty. This is the case for a peer that waits for its first
    /// snapshot.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns whether the node with this id is a voter or a learner.
    pub fn contains(&self, id: u64) -> bool {
        self.nodes.contains(&id) || self.learners.contains(&id)
    }
}

impl Snapshot {
    /// Creates a snapshot that covers the log up to the entry `index`, which has the term `term`.
    pub fn new(term: u64, index: u64, members: ConfState, data: impl Into<Bytes>) -> Self {
        let metadata = SnapshotMetadata { conf_state: Some(members), index, term };
        Self { data: data.into(), metadata: Some(metadata) }
    }

    /// Returns whether there is no snapshot. No snapshot ends at index zero.
    pub fn is_empty(&self) -> bool {
        self.index() == 0
    }

    /// Returns the index of the last entry that the snapshot covers, or zero if there is no
    /// snapshot.
    pub fn index(&self) -> u64 {
        self.metadata.as_ref().map_or(0, |metadata| metadata.index)
    }

    /// Returns the term of that entry.
    pub fn term(&self) -> u64 {
        self.metadata.as_ref().map_or(0, |metadata| metadata.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::eraftpb::ConfChangeType;

    #[test]
    fn default_messages_are_empty() {
        assert!(Entry::default().is_empty() && Entry::empty(2, 3).is_empty());
        assert!(HardState::default().is_empty() && HardState::new(0, 0, 0).is_empty());
        assert!(ConfState::default().is_empty() && ConfState::new([]).is_empty());
        assert!(Snapshot::default().is_empty());
        assert!(Snapshot { data: "x".into(), metadata: None }.is_empty());
        assert!(Snapshot::new(1, 0, ConfState::default(), "x").is_empty());
    }

    #[test]
    fn non_default_messages_are_not_empty() {
        assert!(!Entry::normal(1, 1, "x").is_empty());
        for state in [HardState::new(1, 0, 0), HardState::new(0, 1, 0), HardState::new(0, 0, 1)] {
            assert!(!state.is_empty(), "{state:?}");
        }
        let members = ConfState::new([1, 2]);
        assert!(!members.is_empty() && members.contains(2) && !members.contains(3));
        let snapshot = Snapshot::new(5, 9, members, "");
        assert!(!snapshot.is_empty());
        assert_eq!((snapshot.term(), snapshot.index()), (5, 9));
    }

    #[test]
    fn conf_change_round_trips_through_entry() {
        let change_type = ConfChangeType::RemoveNode.into();
        let change = ConfChange { change_type, node_id: 4, context: "ctx".into(), replaces: 0 };
        let entry = Entry::conf_change(2, 7, &change);
        assert!(entry.is_conf_change() && !Entry::normal(2, 7, "x").is_conf_change());
        assert_eq!(ConfChange::decode(entry.data).expect("our own bytes"), change);
    }
}
