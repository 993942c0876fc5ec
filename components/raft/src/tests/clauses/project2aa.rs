//! Timers, votes and terms.

use std::collections::BTreeSet;

use super::*;
use crate::StateRole::{Candidate, Follower, Leader};
use crate::core::Transition;
use crate::timer::ElectionTimer;

/// A timeout is from `[n, 2n)`, and its timer expires after exactly that many ticks, until it is reset.
#[test]
fn timeouts_are_exact() {
    let mut raft = follower(config(), &[]);
    let drawn: BTreeSet<_> = (0..500).map(|_| raft.core.random_election_timeout()).collect();
    assert_eq!(drawn, (10..20).collect());
    let mut timer = ElectionTimer::new(3);
    for _ in 0..2 {
        assert_eq!([(); 4].map(|()| timer.tick() != Transition::Stay), [false, false, true, true]);
        timer.reset();
    }
}

/// Only a leader or a granted vote restarts the timers, so that a node that cannot win delays no election.
#[test]
fn what_postpones_an_election() {
    // The message, whether it restarts the timers, and the leader afterwards.
    for (from, term, body, restarts, leader) in [
        (2, 5, heartbeat(0), true, Some(2)),
        (2, 5, append(0, 0, &[], 0), true, Some(2)),
        (2, 5, request_vote(0, 0), true, None),
        (3, 5, request_vote(0, 0), false, None),
        (3, 4, heartbeat(0), false, None),
        (3, 6, REJECT, false, None),
    ] {
        let mut raft = follower(config(), &[]);
        raft.core.vote = Some(2);
        raft.force_role(Follower);
        raft.pass(9);
        let sent = message(from, 1, term, body);
        raft.step(sent.clone()).unwrap();
        assert_eq!(raft.leader(), leader, "after {sent}");
        if let (Role::Follower(role), Some(_)) = (&raft.role, leader) {
            assert_eq!(role.lease_ticks_left(10), 10, "`idle_ticks` restarts with the timer");
        }
        raft.pass(1);
        assert_eq!(raft.state(), if restarts { Follower } else { Candidate }, "after {sent}");
    }
}

/// A tick reaches the core, which ends the wait after a restart, and can make a leader without a quorum step down.
#[test]
fn a_tick_reaches_the_core_and_the_role() {
    let mut raft = follower(Config { restart_wait_ticks: 2, ..config() }, &[]);
    raft.pass(2);
    assert!(!raft.core.is_in_lease());
    let mut raft = leader(Config { check_quorum: true, ..config() }, &[]);
    raft.pass(10);
    assert_eq!(raft.state(), Follower);
}

/// A node that knows the leader only repeats its vote, and forgets both the leader and the vote in a later term.
#[test]
fn a_known_leader_ends_the_election() {
    for (vote, response) in [(None, REJECT), (Some(3), GRANT)] {
        let mut raft = follower(config(), &[]);
        raft.core.vote = vote;
        raft.hear(2, heartbeat(0));
        assert_eq!((raft.hear(3, request_vote(0, 0)), raft.core.vote), (vec![response], vote));
        raft.step(message(3, 1, 6, REJECT)).unwrap();
        assert_eq!((raft.leader(), raft.core.vote), (None, None));
    }
}

/// Only the first response of each of four voters counts, and a candidate that has lost keeps its term and its vote.
#[test]
fn each_voter_counts_once() {
    for (votes, want) in [
        (&[(2, true), (2, true), (9, true)][..], Candidate),
        (&[(2, false), (2, false), (9, false)], Candidate),
        (&[(2, false), (2, true), (3, true)], Candidate),
        (&[(2, false), (3, true), (4, true)], Leader),
        (&[(2, false), (3, false)], Follower),
    ] {
        let mut raft = raft(1, &[1, 2, 3, 4], 10, 1);
        raft.become_candidate();
        for &(voter, granted) in votes {
            raft.hear(voter, Body::VoteResponse { granted });
        }
        assert_eq!((raft.state(), raft.term()), (want, 1), "{votes:?}");
        assert_eq!(raft.hear(2, request_vote(9, 1)), [REJECT], "{votes:?}");
    }
}

/// With asynchronous writes, the own vote does not count at once, because a crash could still lose it.
#[test]
fn the_own_vote_waits_for_the_disk() {
    let mut raft = follower(Config { async_persist: true, ..config() }, &[]);
    raft.become_candidate();
    raft.hear(2, GRANT);
    assert_eq!(raft.state(), Candidate);
}

/// A pre-vote changes no term and counts no real votes; the election begins when it is won, or at a transfer.
#[test]
fn a_pre_vote_is_no_election() {
    let last = at(2, 3);
    let ask = Body::RequestPreVote { last };
    let agree = Body::PreVoteResponse { granted: true };
    // The message to a pre-candidate of term 5; then its role, its term, and what it sends.
    for (term, body, want) in [
        (5, GRANT, (Candidate, 5, None)),
        (0, Body::Campaign, (Candidate, 5, Some(ask.clone()))),
        (6, ask.clone(), (Candidate, 5, Some(agree.clone()))),
        (6, agree, (Candidate, 6, Some(request_vote(2, 3)))),
        (5, Body::TimeoutNow, (Candidate, 6, Some(Body::RequestVote { last, force: true }))),
        (7, Body::PreVoteResponse { granted: false }, (Follower, 7, None)),
        (5, request_vote(2, 3), (Follower, 5, Some(GRANT))),
        (5, heartbeat(0), (Follower, 5, Some(alive(false)))),
    ] {
        let mut raft = follower(Config { pre_vote: true, check_quorum: true, ..config() }, &[1, 3]);
        raft.step(campaign(1)).unwrap();
        assert_eq!(sorted(raft.take_messages()), [2, 3].map(|to| message(1, to, 6, ask.clone())));
        raft.step(message(2, 1, term, body.clone())).unwrap();
        assert_eq!((raft.state(), raft.term(), raft.sent_to(2).pop()), want, "after `{body}`");
        assert_eq!(raft.leader(), body.is_from_leader().then_some(2), "after `{body}`");
    }
    let mut alone = follower(Config { pre_vote: true, peers: vec![1], ..config() }, &[]);
    alone.step(campaign(1)).unwrap();
    assert_eq!(alone.state(), Leader, "the only voter wins both stages at once");
}

/// A request of an earlier term is rejected, so that its sender learns the term, and a response is dropped.
#[test]
fn messages_of_an_earlier_term() {
    for (body, response) in [
        (heartbeat(0), Some(rejected(0, at(0, 0)))),
        (append(1, 1, &[], 0), Some(rejected(0, at(0, 0)))),
        (Body::Snapshot { snapshot: Box::default() }, Some(rejected(0, at(0, 0)))),
        (request_vote(9, 4), Some(REJECT)),
        (Body::RequestPreVote { last: at(9, 4) }, Some(Body::PreVoteResponse { granted: false })),
        (GRANT, None),
        (rejected(0, at(0, 0)), None),
    ] {
        let mut raft = follower(config(), &[]);
        raft.step(message(2, 1, 4, body.clone())).unwrap();
        let want = response.map(|it| message(1, 2, 5, it));
        assert_eq!(raft.take_messages(), want.as_slice(), "after `{body}`");
    }
}

/// A role fails at a message that it cannot serve, and a follower names its leader, so that the client can go there.
#[test]
fn messages_for_another_role_fail() {
    let mut raft = follower(config(), &[]);
    raft.hear(2, heartbeat(0));
    assert!(matches!(raft.step(propose(1, "a")), Err(Error::NotLeader { leader: Some(2) })));
    raft.become_candidate();
    let read = message(1, 1, 0, Body::ReadIndex { context: Bytes::new() });
    for sent in [propose(1, "a"), transfer(2, 1), read] {
        assert!(
            matches!(raft.step(sent.clone()), Err(Error::NotLeader { leader: None })),
            "{sent}"
        );
    }
    raft.become_leader();
    for body in [heartbeat(0), append(0, 0, &[], 0), Body::Snapshot { snapshot: Box::default() }] {
        let result = raft.step(message(2, 1, 6, body.clone()));
        assert!(matches!(result, Err(Error::ProtocolViolation { from: 2, .. })), "{body}");
    }
}

/// After its empty entry, a leader proposes each entry of a `Propose` with its type, and reports a failure.
#[test]
fn each_entry_is_proposed() {
    let mut raft = leader(config(), &[]);
    let change = Entry { index: 3, term: 6, ..conf_change_entry(&add_node(4)) };
    let log = [entry(1, 6), entry_with(2, 6, "a"), change];
    raft.hear(1, Body::Propose { entries: log[1..].to_vec() });
    assert_eq!(raft.log().all_entries().unwrap(), log);
    raft.core.config.pending_bytes_max = 1;
    assert!(matches!(raft.step(propose(1, "b")), Err(Error::Busy { .. })));
}

/// Each heartbeat begins a new interval, has the number of its round, and commits only what its follower has.
#[test]
fn heartbeats_fit_their_followers() {
    let mut raft = leader(Config { heartbeat_ticks: 3, check_quorum: true, ..config() }, &[1, 1]);
    raft.core.log.committed = 2;
    raft.progress(2).accepted(1);
    raft.progress(3).accepted(3);
    raft.pass(1);
    raft.step(beat(1)).unwrap();
    for round in 1..=3 {
        let want = |to, commit| message(1, to, 6, Body::Heartbeat { commit, round });
        assert_eq!(sorted(raft.take_messages()), [want(2, 1), want(3, 2)]);
        raft.pass(2);
        assert_eq!(raft.take_messages(), [], "the interval has three ticks");
        raft.pass(1);
    }
}
