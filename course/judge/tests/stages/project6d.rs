//! Stage 6D: snapshots.

use judge::{Role, Stage};

use crate::project6b::catch_up_with_a_stale_tail;
use crate::{Cluster, Judge};

const JUDGE: Judge = Judge::new(Stage::Snapshots);

/// A node discards the entries that a snapshot covers, so that its disk does not grow with the number of commands.
#[test]
fn the_disk_stays_small() {
    JUDGE.run(3, |cluster| {
        cluster.compacts_every = Some(10);
        let mut sizes = Vec::new();
        for commands in [19, 300] {
            for _ in 0..commands {
                cluster.commit_on(&cluster.ids());
            }
            sizes.push(cluster.disk_size(1));
        }
        let [early, late] = sizes[..] else { unreachable!("there are two") };
        assert!(
            late < 3 * early,
            "A compacted log stays small, but the disk has grown from {early} to {late} characters."
        );
    });
}

/// A follower that needs compacted entries gets a snapshot instead, and then the entries after it.
#[test]
fn a_follower_gets_a_snapshot() {
    JUDGE.run(3, |cluster| {
        cluster.compacts_every = Some(10);
        for absent in cluster.ids() {
            cluster.isolate(&[absent]);
            for _ in 0..25 {
                cluster.commit_on(&cluster.except(&[absent]));
            }
            cluster.heal();
            cluster.commit_on(&cluster.ids());
        }
    });
}

/// A snapshot restarts the election timer, like every message of the leader, because a follower may get nothing else.
#[test]
fn a_snapshot_counts_as_a_heartbeat() {
    JUDGE.run(3, |cluster| {
        cluster.compacts_every = Some(1);
        let leader = cluster.leader_of(&cluster.ids());
        let absent = cluster.except(&[leader])[0];
        cluster.crash(absent);
        for _ in 0..3 {
            cluster.commit_on(&cluster.except(&[absent]));
        }
        cluster.delay(absent, leader);
        cluster.start(absent);
        let campaign =
            cluster.wait(50, |it| (it.status(absent).role != Role::Follower).then_some(()));
        assert!(campaign.is_none(), "Node {absent} can hear its leader, but it campaigns.");
    });
}

/// After a restart, a node gives its state machine the saved snapshot, and then the entries after it.
#[test]
fn nodes_restart_from_snapshots() {
    for size in [1, 3] {
        JUDGE.run(size, |cluster| {
            cluster.compacts_every = Some(10);
            for commands in [10, 15, 1] {
                for _ in 0..commands {
                    cluster.commit_on(&cluster.ids());
                }
                cluster.ids().into_iter().for_each(|id| cluster.crash(id));
                cluster.repair();
            }
            cluster.commit_on(&cluster.ids());
        });
    }
}

/// A follower keeps the entries after a snapshot if its log matches, because the leader may count them for a commit.
#[test]
fn a_snapshot_keeps_acknowledged_entries() {
    JUDGE.run(3, |cluster| {
        cluster.commit_on(&cluster.ids());
        cluster.compacts_every = Some(4);
        let leader = cluster.leader_of(&cluster.ids());
        let [slow, absent] = cluster.except(&[leader])[..] else { unreachable!("there are three") };
        cluster.delay(slow, leader);
        cluster.delay(absent, leader);
        cluster.propose_many(leader, 3);
        cluster.run_for(5);
        cluster.isolate(&[absent]);
        cluster.propose_many(leader, 3);
        cluster.run_for(5);
        // The leader commits and compacts three entries. It believes that the slow follower, which has six, lacks them.
        cluster.release(absent, leader);
        cluster.run_for(5);
        cluster.isolate(&[slow, absent]);
        cluster.release(slow, leader);
        cluster.commit_on(&[slow, absent]);
    });
}

/// A follower that gets a snapshot older than its commit index acknowledges no entry after it, because that may be stale.
#[test]
fn an_old_snapshot_confirms_no_stale_tail() {
    JUDGE.run(3, |cluster| {
        catch_up_with_a_stale_tail(cluster, Cluster::compact);
        cluster.commit_on(&cluster.ids());
    });
}

/// A follower keeps up, although old messages refer to entries that it, its leader, or both have compacted since.
#[test]
fn old_messages_arrive_after_a_snapshot() {
    for (follower_compacts, others_compact) in [(true, false), (false, true), (true, true)] {
        JUDGE.run(3, |cluster| {
            let (follower, sent) = catch_up_with_a_stale_tail(cluster, |_, _| ());
            let compacts =
                |id: &u64| if *id == follower { follower_compacts } else { others_compact };
            cluster.redeliver(sent, |cluster| {
                cluster.commit_on(&cluster.ids());
                cluster.ids().into_iter().filter(compacts).for_each(|id| cluster.compact(id));
            });
        });
    }
}

/// No state machine goes back or skips a command, although snapshots are delayed, duplicated and interrupted by crashes.
#[test]
fn snapshots_at_any_time() {
    JUDGE.search(3, 300);
    JUDGE.search(5, 60);
}
