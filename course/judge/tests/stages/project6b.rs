//! Stage 6B: replication.

use std::ops::Range;

use judge::{NodeId, Role, Stage};

use crate::{Cluster, Judge};

const JUDGE: Judge = Judge::new(Stage::Replication);

/// Every node applies the commands that the leader accepts, and only a leader accepts any.
#[test]
fn commands_are_applied() {
    for size in [1, 3, 5] {
        JUDGE.run(size, |cluster| {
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

/// A node reports its log in `status` and `term_at`, because the judge would miss most wrong commits without it.
#[test]
fn a_node_reports_its_log() {
    JUDGE.run(3, |cluster| {
        cluster.commit_on(&cluster.ids());
        for id in cluster.ids() {
            let last_index = cluster.status(id).last_index;
            assert!(
                cluster.last_term(id).is_some(),
                "A node reports its log, but node {id} has applied a command, and has no term for its last index {last_index}."
            );
        }
    });
}

/// A majority commits without the other nodes, and those catch up when they return.
#[test]
fn a_follower_catches_up() {
    JUDGE.run(3, |cluster| {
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
    for size in [4, 5] {
        JUDGE.run(size, |cluster| {
            cluster.commit_on(&cluster.ids());
            let leader = cluster.leader_of(&cluster.ids());
            let minority = [leader, cluster.except(&[leader])[0]];
            cluster.isolate(&minority);
            let command = cluster.propose(leader).expect("A leader accepts a proposal.");
            let early =
                cluster.wait(50, |it| minority.into_iter().find(|id| it.has_applied(*id, command)));
            assert_eq!(
                early, None,
                "A commit needs a majority, \
                 but two of {size} nodes have committed command {command}."
            );
            // Of four nodes, the other two are no majority either.
            if size == 5 {
                cluster.commit_on(&cluster.except(&minority));
            }
            cluster.heal();
            cluster.commit_on(&cluster.ids());
        });
    }
}

/// A node that lacks a committed entry never becomes leader, even if it has the highest term and the longest log.
#[test]
fn a_stale_node_does_not_win() {
    JUDGE.run(3, |cluster| {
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
    JUDGE.run(3, |cluster| {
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
    JUDGE.run(5, |cluster| {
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
        let leader = cluster.elect(first, &rest);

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

/// A follower keeps up, although the messages with which it has caught up, rejections among them, arrive once more.
#[test]
fn a_late_rejection_stops_nobody() {
    JUDGE.run(3, |cluster| {
        let (_, sent) = catch_up_with_a_stale_tail(cluster, |_, _| ());
        cluster.redeliver(sent, |cluster| _ = cluster.commit_on(&cluster.ids()));
    });
}

/// Lets a deposed leader with uncommitted entries catch up with a later leader, which has to search for their common
/// entries. `prepare` gets each other node while all logs are still equal. Returns the deposed node, and the messages.
pub(crate) fn catch_up_with_a_stale_tail<'a>(
    cluster: &mut Cluster<'a>,
    prepare: impl Fn(&mut Cluster<'a>, NodeId),
) -> (NodeId, Range<usize>) {
    for _ in 0..3 {
        cluster.commit_on(&cluster.ids());
    }
    let stale = cluster.leader_of(&cluster.ids());
    let others = cluster.except(&[stale]);
    for id in &others {
        prepare(cluster, *id);
    }
    cluster.isolate(&[stale]);
    cluster.propose_many(stale, 8);
    for _ in 0..3 {
        cluster.commit_on(&others);
    }
    // Only the third node can win now, and it commits nothing without the stale one.
    let second = cluster.leader_of(&others);
    let rest = cluster.except(&[second]);
    cluster.isolate(&rest);
    cluster.wait(200, |it| {
        rest.iter().find(|id| **id != stale && it.status(**id).role == Role::Leader)
    });
    let before = cluster.sent();
    cluster.commit_on(&rest);
    let sent = before..cluster.sent();
    cluster.heal();
    (stale, sent)
}

/// A leader sends only the entries that a follower may lack, so the cost of a command does not grow with the log.
#[test]
fn a_long_log_is_not_sent_again() {
    const COSTS: [&str; 3] =
        ["ten commands", "the longest message of an election", "the first command of a new leader"];
    let measure = |cluster: &mut Cluster<'_>| {
        let ids = cluster.ids();
        cluster.commit_on(&ids);
        let steady =
            cluster.message_sizes(|cluster| (0..10).for_each(|_| _ = cluster.commit_on(&ids)));
        let old = cluster.leader_of(&ids);
        let rest = cluster.except(&[old]);
        cluster.isolate(&[old]);
        let election = cluster.message_sizes(|cluster| _ = cluster.leader_of(&rest));
        let first = cluster.message_sizes(|cluster| _ = cluster.commit_on(&rest));
        cluster.recover();
        let longest = steady.iter().chain(&election).max().copied().unwrap_or_default();
        [steady.iter().sum(), longest, first.iter().sum()]
    };
    JUDGE.run(3, |cluster| {
        let early = measure(cluster);
        for _ in 0..80 {
            let leader = cluster.leader_of(&cluster.ids());
            cluster.propose_many(leader, 3);
            cluster.commit_on(&cluster.ids());
        }
        let late = measure(cluster);
        // One command may wait for a heartbeat, or not, so ten are its measure too.
        let limits = [4 * early[0], 4 * early[1], early[0]];
        for (cost, (size, limit)) in COSTS.iter().zip(late.into_iter().zip(limits)) {
            assert!(
                size < limit,
                "A leader sends only new entries, but after 300 entries the size of {cost} is {size} characters, and not below {limit}."
            );
        }
    });
}

/// All nodes apply the same commands in any order of events, among them that of Figure 8.
#[test]
fn replication_in_any_order() {
    JUDGE.search(3, 300);
    JUDGE.search(4, 30);
    JUDGE.search(5, 100);
}
