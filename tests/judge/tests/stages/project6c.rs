//! Stage 6C: persistence.

use judge::Chaos;

use crate::run;

/// Committed commands survive a power failure of all nodes, and each state machine gets them again.
#[test]
fn all_nodes_restart() {
    run(3, |cluster| {
        for _ in 0..5 {
            cluster.commit_on(&cluster.ids());
            cluster.ids().into_iter().for_each(|id| cluster.crash(id));
            cluster.repair();
        }
        cluster.commit_on(&cluster.ids());
    });
}

/// A follower saves an entry before it acknowledges it, because the leader may be the only other node that has it.
#[test]
fn the_only_follower_restarts() {
    run(3, |cluster| {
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
        run(3, |cluster| {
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

/// A term has at most one leader, also if voters restart in the middle of an election.
#[test]
fn elections_with_crashes() {
    run(3, |cluster| {
        for _ in 0..5 {
            Chaos { has_clients: false, has_crashes: true }.run(cluster);
            cluster.leader_of(&cluster.ids());
        }
    });
}

/// All nodes apply the same commands, also if any of them may crash at any time.
#[test]
fn replication_with_crashes() {
    for size in [3, 5] {
        run(size, |cluster| {
            Chaos { has_clients: true, has_crashes: true }.run(cluster);
            cluster.commit_on(&cluster.ids());
        });
    }
}
