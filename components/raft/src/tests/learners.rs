//! Learners receive the log, but belong to no quorum.

use super::*;
use crate::RawNode;

pub(super) type Node = RawNode<MemoryStorage>;

/// Creates a node of a group whose learner is node 4.
pub(super) fn node(id: NodeId, voters: &[NodeId]) -> Node {
    let mut storage = MemoryStorage::new();
    storage.set_conf_state(ConfState { nodes: voters.to_vec(), learners: vec![4], joint: None });
    RawNode::new(test_config(id, &[], 10, 1), storage, quiet()).unwrap()
}

/// Writes and applies everything, and returns the messages.
pub(super) fn work(node: &mut Node) -> Vec<Message> {
    let mut sent = Vec::new();
    while node.has_ready() {
        let ready = node.ready().unwrap();
        node.storage_mut().append(&ready.entries);
        for entry in ready.committed_entries.iter().filter(|entry| entry.is_conf_change()) {
            let change: ConfChange = prost::Message::decode(entry.data.clone()).unwrap();
            node.apply_conf_change(&change).unwrap();
        }
        node.advance(&ready).unwrap();
        sent.extend(ready.messages.into_iter().chain(ready.messages_after_persist));
    }
    sent
}

/// Delivers all messages between these nodes. Messages to other nodes are lost.
pub(super) fn settle(nodes: &mut [Node]) {
    while nodes.iter().any(Node::has_ready) {
        let sent: Vec<Message> = nodes.iter_mut().flat_map(work).collect();
        for message in sent {
            if let Some(node) = nodes.iter_mut().find(|node| node.raft().id() == message.to) {
                node.step(message).unwrap();
            }
        }
    }
}

#[test]
fn learner_counts_in_no_quorum_and_never_leads() {
    let mut nodes = [1, 4, 2].map(|id| node(id, &[1, 2]));
    nodes[0].campaign().unwrap();
    settle(&mut nodes);
    nodes[0].transfer_leader(4).unwrap();
    assert_eq!(util_core::mark::hits("transfer to a learner"), 1);
    nodes[1].campaign().unwrap();
    let index = nodes[0].propose("x").unwrap().index;
    settle(&mut nodes[..2]);
    assert_eq!(nodes[1].status().last_index, index);
    assert_eq!((nodes[0].status().committed, nodes[1].status().term), (index - 1, 1));
    nodes[0].read_index("s").unwrap();
    let heartbeat = work(&mut nodes[0]).into_iter().find(|message| message.to == 4);
    nodes[1].step(heartbeat.unwrap()).unwrap();
    let response = work(&mut nodes[1]).remove(0);
    nodes[0].step(response).unwrap();
    assert_eq!(nodes[0].ready().unwrap().read_states, []);
}

#[test]
fn single_voter_persists_before_announcing_commit_to_learner() {
    let mut nodes = [1, 4].map(|id| node(id, &[1]));
    nodes[0].campaign().unwrap();
    settle(&mut nodes);
    let index = nodes[0].propose("x").unwrap().index;
    assert_eq!(nodes[0].status().committed, index - 1);
    work(&mut nodes[0]);
    assert_eq!(nodes[0].status().committed, index, "the learner is not needed");
}

#[test]
fn learner_with_longest_log_learns_promotion_from_candidate() {
    let mut nodes = [2, 3, 4].map(|id| node(id, &[1, 2, 3]));
    let log = [Entry { index: 1, term: 1, ..conf_change_entry(&add_node(4)) }, entry(2, 1)];
    nodes[0].step(message(1, 2, 1, append(0, 0, &log[..1], 1))).unwrap();
    nodes[1].step(message(1, 3, 1, append(0, 0, &log[..1], 1))).unwrap();
    nodes[2].step(message(1, 4, 1, append(0, 0, &log, 0))).unwrap();
    settle(&mut nodes);
    for candidate in [0, 2] {
        nodes[candidate].campaign().unwrap();
        settle(&mut nodes);
    }
    assert!(nodes[2].raft().is_leader());
    assert_eq!(util_core::mark::hits("a learner gets the commit index from a candidate"), 1);
}
