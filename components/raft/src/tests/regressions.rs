//! Bugs that the simulation in `tests/sim` or a review has found, each with the shortest sequence
//! of events that shows it.

use proto::eraftpb::{ConfChange, ConfChangeType, ConfState, Entry, Snapshot};

use super::{accept, propose, quiet, raft, test_config};
use crate::message::{Body, Message, Position};
use crate::raft::{Raft, Role};
use crate::{Config, MemoryStorage, NodeId, RawNode, Term};

fn message(from: NodeId, to: NodeId, term: Term, body: Body) -> Message {
    Message { from, to, term, body }
}

/// Returns the number of ticks until the node campaigns, or `u32::MAX` if that is more than
/// `limit`.
fn ticks_until_campaign(raft: &mut super::TestRaft, limit: u32) -> u32 {
    let waited = (1..=limit).find(|_| {
        raft.tick().unwrap();
        matches!(raft.role, Role::Candidate(_))
    });
    waited.unwrap_or(u32::MAX)
}

#[test]
fn rejected_campaigns_do_not_lengthen_later_election_timeouts() {
    // Node 1 learns that it is not a voter, fails to campaign for a long time, and then becomes a
    // voter.
    let mut raft = raft(1, &[2, 3], 10, 1);
    for _ in 0..1000 {
        raft.tick().unwrap();
    }
    raft.core.set_voters(vec![1, 2, 3]);
    raft.step(message(2, 1, 1, Body::Heartbeat { commit: 0, round: 0 })).unwrap();
    assert!(ticks_until_campaign(&mut raft, 20) <= 20, "two election timeouts at most");
}

#[test]
fn losing_candidate_does_not_starve_other_campaigns() {
    let mut raft = raft(1, &[1, 2], 10, 1);
    let entries = vec![Entry::empty(1, 1)];
    let base = Position::default();
    raft.step(message(2, 1, 1, Body::Append { base, entries, commit: 0 })).unwrap();
    // Node 2 has lost its log. It campaigns again and again, each time shortly before node 1 would.
    let mut waited = 0;
    for term in 2..10 {
        let ask = Body::RequestVote { last: Position::default(), force: false };
        raft.step(message(2, 1, term, ask)).unwrap();
        let more = ticks_until_campaign(&mut raft, 9);
        if more <= 9 {
            waited += more;
            break;
        }
        waited += 9;
    }
    assert!(waited <= 20, "node 1 has campaigned after {waited} ticks");
}

#[test]
fn a_membership_change_from_before_a_snapshot_has_no_effect() {
    let config = test_config(2, &[1, 2, 3], 10, 1);
    let mut node = RawNode::new(config, MemoryStorage::new(), quiet()).unwrap();
    let mut change = ConfChange { node_id: 4, ..ConfChange::default() };
    change.set_change_type(ConfChangeType::AddNode);
    let entries = vec![Entry::empty(1, 1), Entry::conf_change(1, 2, &change)];
    let base = Position::default();
    node.step(message(1, 2, 1, Body::Append { base, entries, commit: 2 })).unwrap();
    let ready = node.ready().unwrap();
    assert_eq!(ready.committed_entries.len(), 2, "node 4 is about to be added");
    node.storage_mut().append(&ready.entries);
    node.on_persisted(ready.number).unwrap();

    // The state machine is slow. Before it applies the change, a snapshot arrives in which node 4
    // has already been removed again.
    let snapshot = Snapshot::new(1, 9, ConfState::new([1, 2, 3]), "");
    let body = Body::Snapshot { snapshot: Box::new(snapshot) };
    node.step(message(1, 2, 1, body)).unwrap();
    assert_eq!(node.apply_conf_change(&change).unwrap().nodes, [1, 2, 3]);
    assert_eq!(node.raft().voters(), [1, 2, 3]);
}

#[test]
fn a_restarted_voter_waits_although_it_does_not_know_its_voters() {
    let config = Config { restart_wait_ticks: 10, ..test_config(3, &[], 10, 1) };
    let mut raft = Raft::new(config, MemoryStorage::new(), quiet()).unwrap();
    let ask = || message(2, 3, 2, Body::RequestVote { last: Position::default(), force: false });
    raft.step(ask()).unwrap();
    assert_eq!(raft.take_messages(), [], "a restarted voter must respect a possible lease");
    (0..10).for_each(|_| raft.tick().unwrap());
    raft.step(ask()).unwrap();
    assert_eq!(raft.take_messages(), [message(3, 2, 2, Body::VoteResponse { granted: true })]);
}

#[test]
fn a_membership_change_counts_even_if_the_log_is_compacted_first() {
    let config = test_config(2, &[1, 2, 3], 10, 1);
    let mut node = RawNode::new(config, MemoryStorage::new(), quiet()).unwrap();
    let change = super::add_node(4);
    let entries = vec![Entry::empty(1, 1), Entry::conf_change(1, 2, &change)];
    let base = Position::default();
    node.step(message(1, 2, 1, Body::Append { base, entries, commit: 2 })).unwrap();
    let ready = node.ready().unwrap();
    node.storage_mut().append(&ready.entries);
    node.on_persisted(ready.number).unwrap();

    // The driver compacts the log too early. The node must still notice the change.
    node.storage_mut().compact(2).unwrap();
    node.campaign().unwrap();
    assert!(!node.has_ready(), "an unapplied change must block the campaign");
    assert_eq!(node.apply_conf_change(&change).unwrap().nodes, [1, 2, 3, 4]);
    node.on_applied(2);
    node.campaign().unwrap();
    assert_eq!(node.ready().unwrap().messages_after_persist.len(), 3);
}

#[test]
fn the_response_to_an_old_heartbeat_does_not_stop_replication() {
    let mut raft = raft(1, &[1, 2, 3], 10, 1);
    raft.lead();
    raft.take_messages();
    let of_old_term = Body::AppendReject { base_index: 0, hint: Position::default() };
    raft.step(message(2, 1, 1, of_old_term)).unwrap();
    assert_eq!(raft.take_messages(), [], "the leader waits for a snapshot");
    let alive = Body::HeartbeatResponse { round: 0, lease_duration: 0, is_installing: false };
    raft.step(message(2, 1, 1, alive)).unwrap();
    assert!(matches!(raft.take_messages()[..], [Message { body: Body::Append { .. }, .. }]));
}

#[test]
fn stale_responses_do_not_multiply_appends() {
    // Each entry needs an append of its own, as large entries do.
    let config = Config { message_bytes_max: 1, ..test_config(1, &[1, 2], 10, 1) };
    let mut raft = Raft::new(config, MemoryStorage::new(), quiet()).unwrap();
    raft.lead();
    raft.commit_noop_entry();
    for _ in 2..=20 {
        raft.step(propose(1, "a")).unwrap();
    }
    assert_eq!(raft.take_messages().len(), 19, "the entries 2 to 20 are pipelined");
    let mut respond = |body| {
        raft.step(message(2, 1, 1, body)).unwrap();
        raft.take_messages()
    };
    let reject =
        |base_index| Body::AppendReject { base_index, hint: Position { term: 1, index: 3 } };

    // The append of entry 4 is late, so the follower rejects all later ones.
    respond(Body::AppendAccept { match_index: 3 });
    let probes = respond(reject(4));
    assert_eq!(probes.len(), 1);

    // Between the other rejections arrive a delayed and a duplicated acknowledgement.
    for base_index in 5..20 {
        for match_index in [2, 3] {
            let appends = respond(Body::AppendAccept { match_index });
            assert_eq!(appends.len(), 0, "the leader has known of entry {match_index}");
        }
        assert_eq!(respond(reject(base_index)).len(), 0, "the probe is still in flight");
    }

    let appends = respond(accept(&probes[0]).body);
    assert_eq!(appends.len(), 16, "the entries 5 to 20 are pipelined again");
}
