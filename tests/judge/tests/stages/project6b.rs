//! Stage 6B: replication.

use judge::Chaos;

use crate::run;

/// Every node applies the commands that the leader accepts, and only a leader accepts any.
#[test]
fn commands_are_applied() {
    for size in [1, 3, 5] {
        run(size, |cluster| {
            for _ in 0..5 {
                cluster.commit_on(&cluster.ids());
            }
            let leader = cluster.leader_of(&cluster.ids());
            for id in cluster.except(&[leader]) {
                assert_eq!(
                    cluster.propose(id),
                    None,
                    "Only a leader accepts a proposal, but so does node {id}."
                );
            }
        });
    }
}

/// A majority commits without the other nodes, and those catch up when they return.
#[test]
fn a_follower_catches_up() {
    run(3, |cluster| {
        let leader = cluster.leader_of(&cluster.ids());
        let absent = cluster.except(&[leader])[0];
        cluster.isolate(&[absent]);
        for _ in 0..20 {
            cluster.commit_on(&cluster.except(&[absent]));
        }
        cluster.heal();
        cluster.commit_on(&cluster.ids());
    });
}

/// A leader in a minority commits nothing, because the majority may elect a leader without its entries.
#[test]
fn a_minority_commits_nothing() {
    run(5, |cluster| {
        cluster.commit_on(&cluster.ids());
        let leader = cluster.leader_of(&cluster.ids());
        let minority = [leader, cluster.except(&[leader])[0]];
        cluster.isolate(&minority);
        let command = cluster.propose(leader).expect("A leader accepts a proposal.");
        let early =
            cluster.wait(50, |it| minority.into_iter().find(|id| it.has_applied(*id, command)));
        assert_eq!(
            early, None,
            "A commit needs a majority, but two of five nodes have committed command {command}."
        );
        cluster.commit_on(&cluster.except(&minority));
        cluster.heal();
        cluster.commit_on(&cluster.ids());
    });
}

/// A node that lacks a committed entry never becomes leader, even if it has the highest term and the longest log.
#[test]
fn a_stale_node_does_not_win() {
    run(3, |cluster| {
        for _ in 0..10 {
            let stale = cluster.leader_of(&cluster.ids());
            cluster.isolate(&[stale]);
            for _ in 0..5 {
                cluster.propose(stale);
            }
            cluster.commit_on(&cluster.except(&[stale]));
            let leader = cluster.leader_of(&cluster.except(&[stale]));
            cluster.heal();
            cluster.isolate(&[leader]);
            cluster.commit_on(&cluster.except(&[leader]));
            cluster.heal();
            cluster.commit_on(&cluster.ids());
        }
    });
}

/// A follower commits only as far as it has compared its log with the leader's, because the rest may be stale.
#[test]
fn a_stale_tail_is_not_committed() {
    run(3, |cluster| {
        let old = cluster.leader_of(&cluster.ids());
        let others = cluster.except(&[old]);
        // The others get these entries, but the old leader never learns that they are committed.
        for id in &others {
            cluster.delay(*id, old);
        }
        cluster.propose_many(old, 50);
        cluster.run_for(5);
        cluster.isolate(&[old]);
        cluster.propose_many(old, 20);
        for _ in 0..25 {
            cluster.commit_on(&others);
        }
        // A third leader has to search for the end of the common entries.
        let second = cluster.leader_of(&others);
        cluster.isolate(&[second]);
        cluster.run_for(30);
        cluster.isolate(&others);
        cluster.commit_on(&others);
        cluster.heal();
        cluster.commit_on(&cluster.ids());
    });
}

/// A node that leads for a second time counts no acknowledgement from its first term, however late that arrives.
#[test]
fn an_old_acknowledgement_commits_nothing() {
    run(5, |cluster| {
        let first = cluster.leader_of(&cluster.ids());
        let witness = cluster.except(&[first])[0];
        cluster.isolate(&[first, witness]);
        cluster.propose_many(first, 30);
        cluster.run_for(10);
        cluster.delay(witness, first);
        cluster.propose_many(first, 30);
        cluster.run_for(10);
        cluster.commit_on(&cluster.except(&[first, witness]));

        // The first leader loses these entries, and the leadership changes until it has it again.
        let rest = cluster.except(&[witness]);
        cluster.isolate(&rest);
        cluster.commit_on(&rest);
        let mut leader = cluster.leader_of(&rest);
        for _ in 0..50 {
            if leader != first {
                cluster.isolate(&[leader]);
                leader = cluster.leader_of(&cluster.except(&[witness, leader]));
                cluster.isolate(&rest);
                cluster.run_for(5);
            }
        }

        cluster.isolate(&[leader, cluster.except(&[leader, witness])[0]]);
        let commands = cluster.propose_many(leader, 60);
        cluster.release(witness, first);
        let early =
            cluster.wait(50, |it| commands.iter().find(|new| it.has_applied(leader, **new)));
        assert_eq!(
            early, None,
            "A commit needs a majority in the leader's term, but node {leader} has reached only one of four followers."
        );
    });
}

/// All nodes apply the same commands under faults, among them the schedule of Figure 8.
#[test]
fn replication_under_faults() {
    for size in [3, 5] {
        run(size, |cluster| {
            Chaos { has_clients: true, has_crashes: false }.run(cluster);
            cluster.commit_on(&cluster.ids());
        });
    }
}
