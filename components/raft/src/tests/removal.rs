//! Node 4 is removed from a group of four, and the others learn of it from their drivers.

use super::learners::{Node, settle, work};
use super::*;
use crate::RawNode;

/// Returns the nodes 1 to 4, of which 1 leads.
fn four() -> [Node; 4] {
    let mut nodes = [1, 2, 3, 4].map(|id| {
        let mut storage = MemoryStorage::new();
        storage.set_conf_state(ConfState { nodes: vec![1, 2, 3, 4], ..ConfState::default() });
        RawNode::new(test_config(id, &[], 10, 1), storage, quiet()).unwrap()
    });
    nodes[0].campaign().unwrap();
    settle(&mut nodes);
    nodes
}

/// Lets node 1 commit the removal of 4. Only the `followers` get the entry, and none gets the commit index.
fn remove_four(nodes: &mut [Node; 4], followers: [NodeId; 2]) {
    nodes[0].propose_conf_change(&remove_node(4)).unwrap();
    for append in work(&mut nodes[0]).into_iter().filter(|append| followers.contains(&append.to)) {
        let follower = nodes.iter_mut().find(|node| node.raft().id() == append.to).unwrap();
        follower.step(append).unwrap();
        for response in work(follower) {
            nodes[0].step(response).unwrap();
        }
    }
    work(&mut nodes[0]);
    assert_eq!(nodes[0].raft().voters(), [1, 2, 3]);
}

#[test]
fn majority_of_remaining_voters_elects_a_leader_after_the_report() {
    let mut nodes = four();
    remove_four(&mut nodes, [2, 4]);
    let survivors = &mut nodes[1..3];
    survivors[0].campaign().unwrap();
    settle(survivors);
    assert!(!survivors[0].raft().is_leader());

    for node in &mut *survivors {
        node.report_removal(4).unwrap();
    }
    assert_eq!(survivors[1].raft().voters(), [1, 2, 3, 4], "3 does not have the entry");
    survivors[0].campaign().unwrap();
    settle(survivors);
    assert!(survivors[0].raft().is_leader());
    for node in survivors {
        assert_eq!(node.raft().log().applied(), node.raft().log().last_index());
        assert_eq!(node.raft().voters(), [1, 2, 3]);
    }
}

#[test]
fn votes_from_before_the_report_do_not_count() {
    let mut nodes = four();
    remove_four(&mut nodes, [2, 3]);
    nodes[1].campaign().unwrap();
    let request = work(&mut nodes[1]).into_iter().find(|request| request.to == 3);
    nodes[2].step(request.unwrap()).unwrap();
    let vote = work(&mut nodes[2]).remove(0);

    nodes[1].report_removal(4).unwrap();
    nodes[1].step(vote).unwrap();
    assert!(!nodes[1].raft().is_leader());
}

/// The leader may have been replaced, and the acknowledged entry may have been overwritten since.
#[test]
fn leader_does_not_commit_with_acknowledgements_from_before_the_report() {
    let mut nodes = four();
    let index = nodes[0].propose("x").unwrap().index;
    nodes[0].propose_conf_change(&remove_node(4)).unwrap();
    settle(&mut nodes[..2]);

    nodes[0].report_removal(4).unwrap();
    settle(&mut nodes[..2]);
    assert_eq!(nodes[0].status().committed, index - 1);
    assert_eq!(nodes[0].raft().voters(), [1, 2, 3, 4]);
}

#[test]
fn report_does_not_change_the_voters_of_a_snapshot() {
    let mut nodes = four();
    let members = ConfState { nodes: vec![1, 2, 4], ..ConfState::default() };
    let body = Body::Snapshot { snapshot: Box::new(Snapshot::new(1, 20, members, Vec::new())) };
    nodes[1].step(Message { from: 1, to: 2, term: 1, body }).unwrap();
    // Node 4 was removed and added again before the snapshot, and this removal is not committed.
    let removal = Entry::conf_change(1, 21, &remove_node(4));
    let body =
        Body::Append { base: Position { term: 1, index: 20 }, entries: vec![removal], commit: 20 };
    nodes[1].step(Message { from: 1, to: 2, term: 1, body }).unwrap();
    assert_eq!(nodes[1].status().last_index, 21);

    nodes[1].report_removal(4).unwrap();
    assert_eq!(nodes[1].raft().voters(), [1, 2, 4]);
}
