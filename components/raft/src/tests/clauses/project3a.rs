//! Membership changes and leader transfers, step by step.

use super::*;

fn is_transferring(raft: &mut TestRaft) -> bool {
    matches!(raft.step(propose(1, "a")), Err(Error::Transferring { .. }))
}

/// A new voter is active and gets an append after the log, the others keep their progress, and a learner is no voter.
#[test]
fn a_new_voter_is_probed() {
    let mut raft = leader(Config { peers: vec![1, 3], ..config() }, &[]);
    raft.hear(3, accepted(1));
    let learner = ConfChange { change_type: ConfChangeType::AddLearnerNode.into(), ..add_node(4) };
    for change in [add_node(2), add_node(3), learner] {
        raft.change_voters(&change).unwrap();
        raft.check_invariants();
    }
    assert_eq!(raft.voters(), [1, 2, 3]);
    assert!(raft.progress(2).is_active);
    assert_eq!([2, 3].map(|id| raft.progress(id).match_index), [0, 1]);
    assert_eq!(raft.sent_to(2), [append(1, 6, &[], 1)]);
}

/// A removed leader sends the commit index before it steps down, because no other node knows it.
#[test]
fn a_removed_leader_announces_the_commit() {
    let mut raft = leader(config(), &[]);
    raft.step(message(2, 1, 6, accepted(1))).unwrap();
    raft.apply_conf_change(&remove_node(1)).unwrap();
    assert_eq!((raft.state(), raft.term(), raft.leader()), (StateRole::Follower, 6, None));
    assert_eq!(raft.sent_to(2), [append(1, 6, &[], 1)]);
}

/// A read that waits only for the removed voter is served, because the remaining voters have confirmed it.
#[test]
fn a_removal_serves_reads() {
    let mut raft = leader(Config { peers: vec![1, 2], ..config() }, &[]);
    raft.hear(2, accepted(1));
    raft.hear(1, Body::ReadIndex { context: Bytes::new() });
    raft.apply_conf_change(&remove_node(2)).unwrap();
    assert_eq!(raft.core.read_states.len(), 1);
}

/// A change waits until exactly the previous change is applied, and not just committed, while commands do not wait.
#[test]
fn one_change_at_a_time() {
    let change = |raft: &mut TestRaft| raft.propose(EntryType::EntryConfChange, Bytes::new());
    let mut raft = leader(config(), &[]);
    change(&mut raft).unwrap();
    raft.step(propose(1, "a")).unwrap();
    raft.hear(2, accepted(3));
    raft.on_applied(1);
    assert!(matches!(change(&mut raft), Err(Error::ConfChangePending { index: 2 })));
    raft.on_applied(2);
    change(&mut raft).unwrap();
}

/// A node does not campaign while any committed and unapplied entry is a change, or is compacted and may be one.
#[test]
fn an_unapplied_change_prevents_a_campaign() {
    // The applied index, the commit index, and whether entry 1 is compacted.
    for (case, campaigns) in [
        ((0, 2, false), true),
        ((0, 3, false), false),
        ((2, 4, false), false),
        ((3, 4, false), true),
        ((0, 2, true), false),
    ] {
        let (applied, commit, is_compacted) = case;
        let mut raft = follower(config(), &[1, 1]);
        let change = Entry { index: 3, term: 1, ..conf_change_entry(&add_node(4)) };
        raft.hear(2, append(2, 1, &[change, entry(4, 1)], commit));
        raft.on_applied(applied);
        if is_compacted {
            raft.storage().compact(1).unwrap();
        }
        raft.step(campaign(1)).unwrap();
        assert_eq!(raft.term() == 6, campaigns, "entry 3 is a change: {case:?}");
    }
}

/// A transfer ends when it is cancelled or its node is removed; other requests neither end nor prolong it.
#[test]
fn what_ends_a_transfer() {
    let check = |what, ends: bool, event: fn(&mut TestRaft)| {
        let mut raft = leader(config(), &[]);
        raft.hear(3, alive(true));
        raft.hear(2, Body::TransferLeader);
        raft.pass(9);
        event(&mut raft);
        assert_eq!(is_transferring(&mut raft), !ends, "after {what}");
        raft.pass(1);
        assert!(!is_transferring(&mut raft), "the transfer times out in spite of {what}");
    };
    check("a request for the leader", true, |it| it.step(transfer(1, 1)).unwrap());
    check("the same request", false, |it| it.step(transfer(2, 1)).unwrap());
    check("a request for an installing node", false, |it| it.step(transfer(3, 1)).unwrap());
    check("a request for an unknown node", false, |it| it.step(transfer(9, 1)).unwrap());
    check("the transferee's removal", true, |it| it.change_voters(&remove_node(2)).unwrap());
    check("another removal", false, |it| it.change_voters(&remove_node(3)).unwrap());
}

/// `TimeoutNow` waits for the whole log and the end of an install, and ends the lease for good, since it may arrive late.
#[test]
fn when_the_transferee_campaigns() {
    let mut raft = leader(Config { check_quorum: true, ..config() }, &[]);
    raft.hear(2, accepted(1));
    raft.on_applied(1);
    raft.step(beat(1)).unwrap();
    raft.step(propose(1, "a")).unwrap();
    raft.hear(3, Body::HeartbeatResponse { round: 1, is_installing: false, lease_duration: 0 });
    assert_eq!(raft.hear(2, Body::TransferLeader), [append(2, 6, &[], 1)]);
    raft.hear(2, alive(true));
    assert!(!raft.hear(2, accepted(2)).contains(&Body::TimeoutNow));
    assert_eq!(raft.hear(2, alive(false)), [Body::TimeoutNow]);
    assert!(is_transferring(&mut raft), "a new entry would make the transferee lose");
    raft.hear(1, Body::TransferLeader);
    let Role::Leader(role) = &raft.role else { unreachable!() };
    assert_eq!(role.lease_round(&raft.core), None);
    assert_eq!(raft.hear(2, Body::TransferLeader), [Body::TimeoutNow]);
}
