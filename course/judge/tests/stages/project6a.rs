//! Stage 6A: elections.

use judge::{ELECTION_TICKS, Role, Stage};

use crate::{Cluster, Judge};

const JUDGE: Judge = Judge::new(Stage::Elections);

/// A new group elects a leader, also if it has only one node.
#[test]
fn first_election() {
    for size in [1, 3, 5] {
        JUDGE.run(size, |cluster| {
            cluster.leader_of(&cluster.ids());
        });
    }
}

/// Without faults the leader stays, because its heartbeats keep the followers from campaigning.
#[test]
fn the_leader_stays() {
    JUDGE.run(3, |cluster| {
        let leader = cluster.leader_of(&cluster.ids());
        let term = cluster.status(leader).term;
        let sent = cluster.sent();
        let change = cluster.wait(200, |it| (it.status(leader).term != term).then_some(()));
        assert!(change.is_none(), "A healthy group keeps its term, but node {leader} has left it.");
        let per_tick = (cluster.sent() - sent) / 200;
        assert!(
            per_tick <= 8,
            "An idle group sends only heartbeats, but this one sends {per_tick} messages per tick."
        );
    });
}

/// The majority replaces a leader that is cut off, and the old leader follows when it returns.
#[test]
fn the_leader_is_replaced() {
    JUDGE.run(3, |cluster| {
        for _ in 0..5 {
            let old = cluster.leader_of(&cluster.ids());
            cluster.isolate(&[old]);
            cluster.leader_of(&cluster.except(&[old]));
            cluster.heal();
        }
        cluster.leader_of(&cluster.ids());
    });
}

/// Half of the nodes are no majority, and elect nobody, however often their messages are duplicated.
#[test]
fn a_minority_elects_nobody() {
    JUDGE.run(4, |cluster| {
        let leader = cluster.leader_of(&cluster.ids());
        let half = &cluster.except(&[leader])[..2];
        cluster.isolate(half);
        cluster.is_unreliable = true;
        let leads = |it: &Cluster<'_>, id| it.status(id).role == Role::Leader;
        let winner = cluster.wait(1000, |it| half.iter().find(|id| leads(it, **id)));
        assert_eq!(
            winner, None,
            "A leader needs a majority, but one of {half:?} has won in a group of four."
        );
    });
}

/// A leader sends heartbeats at least every five ticks, so that a short delay causes no election.
#[test]
fn a_short_delay_keeps_the_leader() {
    JUDGE.run(3, |cluster| {
        let leader = cluster.leader_of(&cluster.ids());
        let term = cluster.status(leader).term;
        let follower = cluster.except(&[leader])[0];
        for round in 0..40 {
            cluster.run_for(1 + round % 4);
            cluster.delay(leader, follower);
            cluster.run_for(3);
            cluster.release(leader, follower);
        }
        assert!(
            cluster.status(follower).term == term,
            "A follower waits for {ELECTION_TICKS} ticks, but node {follower} has campaigned after a delay of 3."
        );
    });
}

/// Each campaign has a new random timeout. Otherwise two nodes with the same one would split the vote forever.
#[test]
fn a_split_vote_ends() {
    JUDGE.repeat(2, 30, |cluster| {
        cluster.is_in_lockstep = true;
        cluster.leader_of(&cluster.ids());
    });
}

/// A candidate restarts its timer, because its requests and their responses need time.
#[test]
fn a_candidate_waits_for_its_votes() {
    JUDGE.repeat(3, 10, |cluster| {
        cluster.tick(1, 10 * ELECTION_TICKS);
        let term = cluster.status(1).term;
        assert!(
            term <= 10,
            "A campaign lasts for at least {ELECTION_TICKS} ticks, but in ten times as many node 1 has reached term {term}."
        );
        cluster.recover();
    });
}

/// A node that grants its vote restarts its timer, so that the winner has time to announce itself.
#[test]
fn a_voter_waits_for_the_winner() {
    JUDGE.repeat(5, 10, |cluster| {
        // Node 1 gets the votes of the nodes 2 and 3, but the vote of node 3 is delayed.
        cluster.isolate(&[1, 2, 3]);
        cluster.tick(2, ELECTION_TICKS - 3);
        cluster.delay(3, 1);
        cluster.time_out(1);
        cluster.run_for(1);
        let term = cluster.status(2).term;
        cluster.tick(2, ELECTION_TICKS - 2);
        // A node with pre-votes has not voted yet.
        assert!(
            term == 0 || cluster.status(2).term == term,
            "A vote restarts the timer, but node 2 campaigns less than {ELECTION_TICKS} ticks after its vote."
        );
        cluster.recover();
    });
}

/// A candidate follows the node that has won its term, and needs no further election for that.
#[test]
fn the_loser_follows() {
    JUDGE.repeat(3, 5, |cluster| {
        cluster.delay(2, 1);
        cluster.delay(2, 3);
        cluster.time_out(1);
        cluster.time_out(2);
        cluster.run_for(8);
        let roles = [1, 2].map(|id| cluster.status(id).role);
        assert!(
            roles == [Role::Leader, Role::Follower],
            "Node 1 wins with the vote of node 3, and node 2 follows it, but their roles are {roles:?}."
        );
    });
}

/// A message of an earlier term gets a response with the current one, and a later term in a response ends a leadership.
#[test]
fn a_response_deposes_the_leader() {
    JUDGE.run(3, |cluster| {
        let old = cluster.leader_of(&cluster.ids());
        cluster.isolate(&[old]);
        let new = cluster.leader_of(&cluster.except(&[old]));
        cluster.heal();
        cluster.delay(new, old);
        cluster.run_for(8);
        assert!(
            cluster.status(old).role != Role::Leader,
            "Node {old} reaches a follower of a later term, but it still leads."
        );
    });
}

/// A candidate that learns of a later term becomes a follower, because its votes are for the earlier one.
#[test]
fn a_later_term_ends_a_campaign() {
    JUDGE.run(5, |cluster| {
        cluster.isolate(&[1, 2]);
        cluster.time_out(1);
        let term = cluster.status(1).term;
        cluster.tick(2, 10 * ELECTION_TICKS);
        cluster.run_for(2);
        let status = cluster.status(1);
        // With pre-votes, no term has changed.
        assert!(
            status.term == term || status.role == Role::Follower,
            "Node 1 has campaigned in term {term}, but it is still a candidate in term {}.",
            status.term
        );
        cluster.recover();
    });
}

/// A request of an earlier term gets no vote, so that the vote is left for a candidate of the current term.
#[test]
fn an_old_request_takes_no_vote() {
    JUDGE.run(5, |cluster| {
        cluster.delay(1, 3);
        cluster.delay(2, 3);
        cluster.isolate(&[1, 3]);
        cluster.isolate(&[2]);
        cluster.time_out(1);
        cluster.time_out(2);
        cluster.run_for(1);
        cluster.isolate(&[2, 3, 4]);
        cluster.time_out(2);
        cluster.run_for(1);
        // Node 3 learns of the second term from a rejection, so it has not voted in it.
        cluster.time_out(3);
        cluster.run_for(2);
        cluster.release(1, 3);
        cluster.release(2, 3);
        cluster.run_for(2);
        let status = cluster.status(2);
        // With pre-votes, there is no second term.
        assert!(
            status.term != 2 || status.role == Role::Leader,
            "The nodes 3 and 4 are free to vote for node 2 in term 2, but it does not lead."
        );
        cluster.recover();
    });
}

/// A heartbeat of an earlier term does not restart the timer, or a deposed leader could prevent all elections.
#[test]
fn an_old_leader_prevents_no_election() {
    JUDGE.run(5, |cluster| {
        let old = cluster.leader_of(&cluster.ids());
        cluster.isolate(&[old]);
        let new = cluster.leader_of(&cluster.except(&[old]));
        cluster.heal();
        cluster.isolate(&[new]);
        // The old leader is heard, but hears nothing.
        let rest = cluster.except(&[old, new]);
        for id in &rest {
            cluster.delay(*id, old);
        }
        cluster.leader_of(&rest);
    });
}

/// A term has at most one leader, in whatever order the timers expire and the messages arrive.
#[test]
fn elections_in_any_order() {
    JUDGE.search(3, 600);
    JUDGE.search(4, 50);
    JUDGE.search(5, 150);
}
