//! Stage 6A: elections.

use judge::{Chaos, Role};

use crate::run;

/// A new group elects a leader, also if it has only one node.
#[test]
fn first_election() {
    for size in [1, 3, 5] {
        run(size, |cluster| {
            cluster.leader_of(&cluster.ids());
        });
    }
}

/// Without faults the leader stays, because its heartbeats keep the followers from campaigning.
#[test]
fn the_leader_stays() {
    run(3, |cluster| {
        let leader = cluster.leader_of(&cluster.ids());
        let term = cluster.status(leader).map(|it| it.term);
        let sent = cluster.sent();
        let change =
            cluster.wait(200, |it| (it.status(leader).map(|it| it.term) != term).then_some(()));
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
    run(3, |cluster| {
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
    run(4, |cluster| {
        let leader = cluster.leader_of(&cluster.ids());
        let half = &cluster.except(&[leader])[..2];
        cluster.isolate(half);
        cluster.is_unreliable = true;
        let leads =
            |it: &judge::Cluster<_>, id| it.status(id).is_some_and(|it| it.role == Role::Leader);
        let winner = cluster.wait(1000, |it| half.iter().find(|id| leads(it, **id)));
        assert_eq!(
            winner, None,
            "A leader needs a majority, but one of {half:?} has won in a group of four."
        );
    });
}

/// A term has at most one leader, whatever the network and the clocks do.
#[test]
fn elections_under_faults() {
    for size in [3, 5] {
        run(size, |cluster| {
            Chaos { has_clients: false, has_crashes: false }.run(cluster);
            cluster.leader_of(&cluster.ids());
        });
    }
}
