//! What a `Ready` contains, and what the reports of the driver change.

use super::*;
use crate::reads::ReadState;
use crate::{RawNode, Ready};

/// Returns a follower in term 1 with one entry.
fn node(config: Config) -> RawNode<MemoryStorage> {
    let mut storage = storage_with(&[1]);
    storage.set_hard_state(HardState { term: 1, vote: 0, commit: 0 });
    RawNode::new(config, storage, quiet()).unwrap()
}

/// Does the part of lesson 2C that a `Ready` can see.
fn receive_snapshot(raft: &mut TestRaft) {
    raft.core.log.committed = 4;
    raft.core.log.unstable.restore(snapshot(4, 1, &[1, 2, 3]));
}

/// Each kind of change is handed out once, and must be synced exactly if other nodes will rely on it.
#[test]
fn each_change_makes_a_ready() {
    let check = |what, must_sync, has_hard_state, change: fn(&mut TestRaft)| {
        let mut node = node(config());
        change(&mut node.raft);
        assert!(node.has_ready(), "after {what}");
        let ready = node.ready().unwrap();
        assert_ne!(ready, Ready { number: 1, ..Ready::default() }, "after {what}");
        assert_eq!(ready.must_sync, must_sync, "`must_sync` after {what}");
        assert_eq!(ready.hard_state.is_some(), has_hard_state, "a hard state after {what}");
        assert!(!node.has_ready(), "{what} is handed out");
        assert_eq!(node.ready().unwrap(), Ready { number: 2, ..Ready::default() }, "after {what}");
    };
    check("a term", true, true, |raft| raft.core.term = 2);
    check("a vote", true, true, |raft| raft.core.vote = Some(2));
    check("an entry", true, true, |raft| raft.core.log.append(entry(2, 1)));
    check("a snapshot", true, true, receive_snapshot);
    check("a commit", false, true, |raft| raft.core.log.committed = 1);
    check("a leader", false, false, |raft| raft.become_follower(1, Some(2)));
    check("a message", false, false, |raft| raft.core.send(2, REJECT));
    check("a read", false, false, |raft| {
        raft.core.read_states.push(ReadState { index: 1, context: Bytes::new() });
    });
}

/// `advance` reports all `Ready`s up to its own as written and applied, but no entry that they have not handed out.
#[test]
fn advance_covers_earlier_readies() {
    let mut node = node(Config { async_persist: true, ..config() });
    node.ready().unwrap();
    receive_snapshot(&mut node.raft);
    node.raft.core.log.append(entry(5, 1));
    let ready = node.ready().unwrap();
    node.storage_mut().apply_snapshot(ready.snapshot.clone().unwrap()).unwrap();
    node.storage_mut().append(&ready.entries);
    node.raft.core.log.committed = 5;
    assert!(node.has_ready(), "the commit index has changed");
    node.ready().unwrap();
    node.advance(&ready).unwrap();
    assert_eq!((node.raft.log().stabled(), node.raft.log().applied()), (5, 4));
    assert!(node.has_ready(), "the snapshot is on disk, so entry 5 can be applied");
    let last = node.ready().unwrap();
    node.advance(&last).unwrap();
    assert_eq!(node.raft.log().applied(), 5);
}

/// A late report does not cover an entry that was replaced and has come back, because its new write is still pending.
#[test]
fn a_report_covers_only_its_own_writes() {
    let mut node = node(Config { async_persist: true, ..config() });
    for (term, entry_term) in [(2, 2), (3, 3), (4, 2)] {
        node.step(message(2, 1, term, append(1, 1, &[entry(2, entry_term)], 0))).unwrap();
        node.ready().unwrap();
    }
    for (number, stabled) in [(1, 1), (3, 2)] {
        node.on_persisted(number).unwrap();
        assert_eq!(node.raft.log().stabled(), stabled, "after the report of Ready {number}");
    }
}

/// A node rejects proposals, with the leader that it knows, until its vote of the current term is on disk and wins.
#[test]
fn only_the_current_vote_wins() {
    let mut node = node(Config { async_persist: true, ..config() });
    node.raft.hear(2, heartbeat(0));
    assert!(matches!(node.propose("a"), Err(Error::NotLeader { leader: Some(2) })));
    for _ in 0..2 {
        node.campaign().unwrap();
        node.ready().unwrap();
    }
    node.ready().unwrap();
    node.raft.hear(2, GRANT);
    node.on_persisted(1).unwrap();
    assert!(matches!(node.propose("a"), Err(Error::NotLeader { leader: None })));
    node.on_persisted(3).unwrap();
    assert_eq!(node.propose("a").unwrap(), at(3, 3));
}
