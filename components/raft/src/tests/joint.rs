//! Node 4 replaces node 3 by joint consensus.

use super::learners::{Node, node, settle, work};
use super::*;

fn enter() -> ConfChange {
    ConfChange { replaces: 3, ..add_node(4) }
}

fn leave() -> ConfChange {
    ConfChange::new(ConfChangeType::AddLearnerNode, 3)
}

/// Returns the nodes in this order, in the joint configuration. The first one leads.
fn joint(ids: [NodeId; 4]) -> [Node; 4] {
    let mut nodes = ids.map(|id| node(id, &[1, 2, 3]));
    nodes[0].campaign().unwrap();
    settle(&mut nodes);
    nodes[0].propose_conf_change(&enter()).unwrap();
    settle(&mut nodes);
    assert!(nodes.iter().all(|node| node.raft().core.joint.is_some()));
    nodes
}

/// The order of the nodes, how many of them are connected, and whether these are a quorum.
const QUORUMS: [([NodeId; 4], usize, bool); 4] = [
    ([1, 2, 3, 4], 2, true),
    ([1, 3, 4, 2], 3, true),
    ([1, 3, 4, 2], 2, false),
    ([1, 4, 3, 2], 2, false),
];

#[test]
fn commit_needs_both_majorities() {
    for (ids, connected, is_quorum) in QUORUMS {
        let mut nodes = joint(ids);
        let index = nodes[0].propose("x").unwrap().index;
        settle(&mut nodes[..connected]);
        assert_eq!(nodes[0].status().committed == index, is_quorum, "{:?}", &ids[..connected]);
    }
}

#[test]
fn election_needs_both_majorities() {
    for (ids, connected, is_quorum) in QUORUMS {
        let mut nodes = joint(ids);
        nodes[1].campaign().unwrap();
        settle(&mut nodes[..connected]);
        assert_eq!(nodes[1].raft().is_leader(), is_quorum, "{:?}", &ids[..connected]);
    }
    assert_eq!(util_core::mark::hits("election won in a joint configuration"), 2);
}

#[test]
fn read_index_needs_both_majorities() {
    for (ids, connected, is_quorum) in QUORUMS {
        let mut nodes = joint(ids);
        nodes[0].read_index("r").unwrap();
        for heartbeat in work(&mut nodes[0]) {
            let Some(at) = ids[..connected].iter().position(|id| *id == heartbeat.to) else {
                continue;
            };
            nodes[at].step(heartbeat).unwrap();
            let response = work(&mut nodes[at]).remove(0);
            nodes[0].step(response).unwrap();
        }
        let reads = nodes[0].ready().unwrap().read_states;
        assert_eq!(reads.len(), usize::from(is_quorum), "{:?}", &ids[..connected]);
    }
}

#[test]
fn check_quorum_needs_both_majorities() {
    for (ids, connected, is_quorum) in QUORUMS {
        let mut nodes = joint(ids);
        nodes[0].raft.core.config.check_quorum = true;
        for _ in 0..30 {
            nodes[0].tick().unwrap();
            settle(&mut nodes[..connected]);
        }
        assert_eq!(nodes[0].raft().is_leader(), is_quorum, "{:?}", &ids[..connected]);
    }
}

#[test]
fn only_the_demotion_follows_and_a_demoted_leader_steps_down() {
    let mut nodes = joint([3, 1, 2, 4]);
    let rejected = nodes[0].propose_conf_change(&remove_node(1));
    assert!(matches!(rejected, Err(crate::Error::ConfChangePending { .. })));
    nodes[0].propose_conf_change(&leave()).unwrap();
    settle(&mut nodes);
    let after = ConfState { nodes: vec![1, 2, 4], learners: vec![3], joint: None };
    assert!(nodes.iter().all(|node| node.raft().core.conf_state() == after));
    assert!(!nodes[0].raft().is_leader());
    assert_eq!(util_core::mark::hits("joint configuration entered"), 4);
}

#[test]
fn demoted_voter_with_the_longest_log_does_not_block_elections() {
    let mut nodes = [2, 4, 3].map(|id| node(id, &[1, 2, 3]));
    let change = |index, change| Entry { index, term: 1, ..conf_change_entry(&change) };
    let log = [change(1, enter()), change(2, leave()), entry(3, 1)];
    nodes[0].step(message(1, 2, 1, append(0, 0, &log[..2], 1))).unwrap();
    nodes[1].step(message(1, 4, 1, append(0, 0, &log[..2], 1))).unwrap();
    nodes[2].step(message(1, 3, 1, append(0, 0, &log, 2))).unwrap();
    settle(&mut nodes);
    for _ in 0..2 {
        nodes[0].campaign().unwrap();
        settle(&mut nodes);
    }
    assert!(nodes[0].raft().is_leader());
    assert_eq!(util_core::mark::hits("a candidate gets the commit index from a demoted voter"), 1);
}
