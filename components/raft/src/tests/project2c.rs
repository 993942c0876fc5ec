//! Snapshots: the tests of the course's part 2C that concern this crate.

use super::network::Network;
use super::*;
use crate::{RawNode, Ready};

/// A newer snapshot replaces the log and the voters.
#[test]
fn restore_snapshot() {
    let mut raft = raft(1, &[1, 2], 10, 1);
    raft.handle_snapshot(0, snapshot(11, 11, &[1, 2, 3]));
    assert_eq!((raft.last_index(), raft.core.log.term(11).unwrap()), (11, 11));
    assert_eq!(raft.voters(), [1, 2, 3]);
}

/// A snapshot from before the commit index is ignored, because the node already has that state.
#[test]
fn restore_ignore_snapshot() {
    let mut raft = raft_over(storage_with(&[1, 1, 1]), 1, &[1, 2], 10, 1);
    raft.core.log.committed = 3;
    raft.handle_snapshot(0, snapshot(1, 1, &[1, 2]));
    assert_eq!(raft.committed(), 3);
}

/// A leader sends a snapshot to a follower that needs a compacted entry.
#[test]
fn provide_snap() {
    let mut raft = raft(1, &[1], 10, 1);
    raft.handle_snapshot(0, snapshot(11, 11, &[1, 2]));
    raft.lead();
    raft.take_messages();
    // Node 2 seems to need an entry that only the snapshot has.
    *raft.progress(2) = Progress::new(2, 10);
    let proposal = Body::Propose { entries: vec![entry_with(0, 0, "somedata")] };
    raft.step(message(2, 1, 0, proposal)).unwrap();
    let [sent] = &raft.take_messages()[..] else { panic!("expected exactly one message") };
    assert!(matches!(sent.body, Body::Snapshot { .. }), "{sent}");
}

/// A snapshot also tells a follower who leads, as every message of a leader does.
#[test]
fn restore_from_snap_msg() {
    let mut raft = raft(2, &[1, 2], 10, 1);
    let body = Body::Snapshot { snapshot: Box::new(snapshot(11, 11, &[1, 2])) };
    raft.step(message(1, 2, 2, body)).unwrap();
    assert_eq!(raft.leader(), Some(1));
}

/// The voters of a snapshot replace the known ones, because the changes in between are compacted.
#[test]
fn restore_from_snap_with_overlaping_peers_msg() {
    let mut raft = raft(2, &[1, 2, 3], 10, 1);
    let body = Body::Snapshot { snapshot: Box::new(snapshot(11, 11, &[2, 3, 4])) };
    raft.step(message(1, 2, 2, body)).unwrap();
    assert_eq!(raft.leader(), Some(1));
    assert_eq!(raft.voters(), [2, 3, 4]);
}

/// A follower that has missed compacted entries catches up by a snapshot, and then by appends.
#[test]
fn slow_node_restore() {
    let mut network = Network::of(3);
    network.send([campaign(1)]);
    network.isolate(3);
    for _ in 0..=100 {
        network.send([propose(1, "")]);
    }
    let lead = network.at(1);
    lead.next_entries();
    let applied = lead.core.log.applied;
    let voters = lead.voters().to_vec();
    lead.storage().create_snapshot(applied, &voters, "").unwrap();
    lead.storage().compact(applied).unwrap();

    network.recover();
    network.send([beat(1)]);
    network.send([propose(1, "")]);
    network.send([propose(1, "")]);
    assert_eq!(network.at(3).committed(), network.at(1).committed());
    // The Go test does not check that a snapshot was sent.
    assert_eq!(network.at(3).core.log.first_index(), applied + 1);
}

/// After a restart from a snapshot, only the committed entries after it are handed out.
#[test]
fn raw_node_restart_from_snapshot() {
    let mut storage = MemoryStorage::new();
    storage.set_hard_state(HardState { term: 1, vote: 0, commit: 3 });
    storage.apply_snapshot(snapshot(2, 1, &[1, 2])).unwrap();
    storage.append(&[entry_with(3, 1, "foo")]);
    let mut node = RawNode::new(test_config(1, &[], 10, 1), storage, quiet()).unwrap();
    let ready = node.ready().unwrap();
    let committed_entries = vec![entry_with(3, 1, "foo")];
    assert_eq!(ready, Ready { number: 1, committed_entries, ..Ready::default() });
    node.advance(&ready).unwrap();
    assert!(!node.has_ready());
}
