//! Stage 6C: persistence.

use judge::{Role, Stage};

use crate::Judge;

const JUDGE: Judge = Judge::new(Stage::Persistence);

/// Committed commands survive a power failure of all nodes, and each state machine gets them again.
#[test]
fn all_nodes_restart() {
    for size in [1, 3] {
        JUDGE.run(size, |cluster| {
            for _ in 0..5 {
                cluster.commit_on(&cluster.ids());
                cluster.ids().into_iter().for_each(|id| cluster.crash(id));
                cluster.repair();
            }
            cluster.commit_on(&cluster.ids());
        });
    }
}

/// A follower saves an entry before it acknowledges it, because the leader may be the only other node that has it.
#[test]
fn the_only_follower_restarts() {
    JUDGE.run(3, |cluster| {
        for _ in 0..5 {
            let leader = cluster.leader_of(&cluster.ids());
            let [follower, absent] = cluster.except(&[leader])[..] else {
                unreachable!("there are three")
            };
            cluster.crash(absent);
            cluster.commit_on(&[leader, follower]);
            cluster.crash(leader);
            cluster.crash(follower);
            cluster.start(follower);
            cluster.start(absent);
            cluster.commit_on(&[follower, absent]);
            cluster.start(leader);
        }
    });
}

/// A follower saves an entry that replaces another one, although the length of its log stays the same.
#[test]
fn a_replaced_entry_is_saved() {
    // The new leader may or may not append an empty entry.
    for stale_entries in [1, 2] {
        JUDGE.run(3, |cluster| {
            cluster.commit_on(&cluster.ids());
            let old = cluster.leader_of(&cluster.ids());
            cluster.isolate(&[old]);
            cluster.propose_many(old, stale_entries);
            let new = cluster.leader_of(&cluster.except(&[old]));
            let absent = cluster.except(&[old, new])[0];
            cluster.crash(absent);
            cluster.heal();
            cluster.commit_on(&[old, new]);
            cluster.crash(new);
            cluster.crash(old);
            cluster.start(old);
            cluster.start(absent);
            cluster.commit_on(&[old, absent]);
        });
    }
}

/// A node saves its vote also if it has entered the term earlier, when it rejected another candidate.
#[test]
fn a_vote_in_a_known_term_is_saved() {
    JUDGE.run(5, |cluster| {
        let leader = cluster.leader_of(&cluster.ids());
        let [voter, stale, first, second] = cluster.except(&[leader])[..] else {
            unreachable!("there are five")
        };
        cluster.crash(stale);
        cluster.commit_on(&cluster.except(&[stale]));
        cluster.start(stale);
        let voters = [leader, voter];
        for candidate in [stale, first, second] {
            for other in cluster.except(&[candidate]) {
                cluster.delay(candidate, other);
                cluster.delay(other, candidate);
            }
            cluster.time_out(candidate);
        }
        cluster.run_for(1);
        for candidate in [stale, first, second] {
            for id in voters {
                cluster.release(candidate, id);
                cluster.crash(id);
                cluster.start(id);
            }
        }
        cluster.run_for(1);
        for id in voters {
            cluster.release(id, first);
            cluster.release(id, second);
        }
    });
}

/// A candidate has voted for itself, and a restart does not free this vote.
#[test]
fn the_own_vote_is_saved() {
    JUDGE.run(2, |cluster| {
        cluster.time_out(1);
        cluster.time_out(2);
        let term = cluster.status(1).term;
        cluster.crash(1);
        cluster.start(1);
        cluster.run_for(3);
        let status = cluster.status(2);
        assert!(
            status.term != term || status.role != Role::Leader,
            "Node 1 has voted for itself in term {term}, but after its restart node 2 wins this term."
        );
        cluster.recover();
    });
}

/// A term has at most one leader, and all nodes apply the same commands, also if any of them may restart at any time.
#[test]
fn restarts_at_any_time() {
    JUDGE.search(3, 300);
    JUDGE.search(5, 60);
}
