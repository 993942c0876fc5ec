//! Invalid messages and states, and how a node rejects them.

use util_core::mark;

use super::*;
use crate::{Error, RawNode};

#[test]
fn a_second_leader_of_a_term_is_rejected() {
    let mut raft = raft(1, &[1, 2, 3], 10, 1);
    raft.lead();
    for body in [append(0, 0, &[entry(1, 1)], 1), heartbeat(1)] {
        let rejected = raft.step(message(2, 1, 1, body));
        assert!(matches!(rejected, Err(Error::ProtocolViolation { from: 2, .. })), "{rejected:?}");
    }
    assert!(raft.is_leader());
}

#[test]
fn an_acknowledgement_of_entries_that_do_not_exist_is_rejected() {
    let mut raft = raft(1, &[1, 2, 3], 10, 1);
    raft.lead();
    let rejected = raft.step(message(2, 1, 1, Body::AppendAccept { match_index: 9 }));
    assert!(matches!(rejected, Err(Error::ProtocolViolation { from: 2, .. })), "{rejected:?}");
    assert_eq!(raft.committed(), 0);
}

#[test]
fn local_messages_from_the_network_are_rejected() {
    let mut node =
        RawNode::new(test_config(1, &[1], 10, 1), MemoryStorage::new(), quiet()).unwrap();
    for local in [campaign(1), beat(1), propose(1, "a")] {
        assert!(matches!(node.step(local), Err(Error::Malformed(_))));
    }
    assert!(!node.has_ready());
}

#[test]
fn messages_for_others_and_from_oneself_are_rejected() {
    let config = test_config(1, &[1, 2, 3], 10, 1);
    let mut node = RawNode::new(config, MemoryStorage::new(), quiet()).unwrap();
    for (from, to) in [(3, 2), (1, 1), (1, 2)] {
        let rejected = node.step(message(from, to, 7, heartbeat(0)));
        assert!(
            matches!(rejected, Err(Error::ProtocolViolation { .. })),
            "{from} to {to}: {rejected:?}"
        );
    }
    assert_eq!(node.raft().term(), 0, "rejected messages must not change the term");
    assert!(!node.has_ready());
}

#[test]
fn an_invalid_membership_change_is_rejected() {
    let config = test_config(1, &[1], 10, 1);
    let mut node = RawNode::new(config, MemoryStorage::new(), quiet()).unwrap();
    node.campaign().unwrap();
    for change in [remove_node(0), ConfChange { change_type: 7, ..add_node(2) }] {
        let rejected = node.propose_conf_change(&change);
        assert!(matches!(rejected, Err(Error::Malformed(_))), "{rejected:?}");
    }
    assert_eq!(node.raft().log().last_index(), 1, "only the empty entry of the term");
}

#[test]
fn a_read_with_a_long_context_is_rejected() {
    let mut node =
        RawNode::new(test_config(1, &[1], 10, 1), MemoryStorage::new(), quiet()).unwrap();
    node.campaign().unwrap();
    assert!(matches!(node.read_index(vec![7; 65]), Err(Error::Malformed(_))));
    assert!(node.read_index(vec![7; 64]).is_ok());
}

#[test]
fn a_log_that_ends_before_its_commit_index_is_rejected() {
    let mut storage = storage_with(&[1, 1]);
    storage.set_hard_state(HardState { term: 1, vote: 0, commit: 3 });
    let rejected = Raft::new(test_config(1, &[1], 10, 1), storage, quiet());
    assert!(matches!(rejected, Err(Error::Malformed(_))));
}

#[test]
fn an_unusable_configuration_is_rejected() {
    let rejected = Raft::new(test_config(0, &[1], 10, 10), MemoryStorage::new(), quiet());
    let Err(Error::Config(problems)) = rejected else {
        panic!("the configuration must be rejected")
    };
    assert_eq!(problems.0.len(), 2);
}

#[test]
fn nodes_with_the_same_seed_draw_different_timeouts() {
    let mut timeouts = Vec::new();
    for id in 1..=5 {
        let mut raft = raft(id, &[1, 2, 3, 4, 5], 100, 1);
        let mut ticks = 0;
        while raft.take_messages().is_empty() {
            raft.tick().unwrap();
            ticks += 1;
        }
        assert!((100..200).contains(&ticks));
        timeouts.push(ticks);
    }
    timeouts.sort_unstable();
    timeouts.dedup();
    assert!(timeouts.len() >= 4, "{timeouts:?}");
}

#[test]
fn installing_node_neither_campaigns_nor_accepts_transfer() {
    let mut storage = MemoryStorage::new();
    storage.apply_snapshot(snapshot(5, 2, &[1])).unwrap();
    let config = Config { applied: 5, is_installing: true, ..test_config(1, &[], 10, 1) };
    let mut node = RawNode::new(config, storage, quiet()).unwrap();
    node.campaign().unwrap();
    assert!(!node.raft().is_leader(), "a node must not lead while it installs a snapshot");
    node.on_applied(5);
    node.campaign().unwrap();
    assert!(node.raft().is_leader());

    let mut raft = raft(1, &[1, 2], 10, 1);
    raft.lead();
    raft.step(message(
        2,
        1,
        1,
        Body::HeartbeatResponse { round: 0, is_installing: true, lease_duration: 0 },
    ))
    .unwrap();
    raft.step(transfer(2, 1)).unwrap();
    assert_eq!(mark::hits("transfer to a node that installs a snapshot"), 1);
    assert!(raft.step(propose(1, "a")).is_ok(), "the leader still accepts proposals");
}

#[test]
fn a_change_from_before_a_snapshot_does_not_restore_a_removed_voter() {
    let mut raft = raft(1, &[1, 2, 3], 10, 1);
    let body = Body::Snapshot { snapshot: Box::new(snapshot(11, 2, &[1, 2])) };
    raft.step(message(2, 1, 2, body)).unwrap();
    // The state machine is still applying entry 5, which added a node. Entry 9 has removed the
    // node.
    raft.apply_conf_change(&add_node(4)).unwrap();
    assert_eq!(raft.voters(), [1, 2]);
}
