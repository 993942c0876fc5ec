//! The experiments of the book: short scenarios in which one rule of Raft prevents a loss.
//!
//! Most of them assert little. Without the rule, the [group](super::group) finds the violation.

use super::network::Network;
use super::{Body, entry_with, message};

/// Returns a group whose leader has committed x and y with node 2. Node 2 does not know that yet.
fn committed_unknown_to_the_follower() -> Network {
    let mut network = Network::led_by_one(3);
    network.isolate(3);
    network.ignore(|body| matches!(body, Body::Append { commit: 2.., .. }));
    let both = vec![entry_with(0, 0, "x"), entry_with(0, 0, "y")];
    network.send([message(1, 1, 0, Body::Propose { entries: both })]);
    network
}

mod project2aa {
    use crate::tests::network::Network;
    use crate::tests::*;

    /// A node grants one vote in a term, so two candidates of the same term cannot both win.
    #[test]
    fn two_candidates_share_one_voter() {
        let mut network = Network::of(3);
        network.cut(1, 3);
        network.ignore(Body::is_from_leader);
        network.send([campaign(1)]);
        network.note("node 1 leads term 1, but no other node knows that yet");
        network.send([campaign(3)]);
        assert!(network.at(1).is_leader() && !network.at(3).is_leader(), "only node 1 must win");
    }
}

mod project2ab {
    use crate::tests::network::Network;
    use crate::tests::*;

    /// A voter rejects a candidate whose log is behind its own, because that candidate may lack a committed entry.
    #[test]
    fn a_candidate_has_missed_a_write() {
        let mut network = Network::led_by_one(3);
        network.isolate(3);
        network.send([propose(1, "x")]);
        network.note("x is committed, and its client has the response");
        network.recover();
        network.isolate(1);
        network.send([campaign(3)]);
        network.note("node 3 has lost, so node 2 campaigns");
        network.send([campaign(2)]);
        assert_eq!(network.at(3).committed(), 3, "node 2 must win, and replicate x");
    }

    /// A leader does not commit an entry of an earlier term by counting replicas, because it can still be overwritten.
    #[test]
    fn figure_8() {
        let mut network = Network::led_by_one(5);
        for (one, other) in [(1, 3), (1, 4), (1, 5), (2, 5)] {
            network.cut(one, other);
        }
        network.send([propose(1, "x")]);
        network.note("(a) x is on two of five nodes");
        network.ignore(|body| matches!(body, Body::Append { .. }));
        network.send([campaign(5)]);
        network.note("(b) node 5 leads term 2, and has another entry 2");
        network.recover();
        network.isolate(5);
        network.ignore(|body| matches!(body, Body::Append { .. }));
        network.send([beat(1)]);
        network.send([campaign(1)]);
        let only_x = |to| message(1, to, 3, append(1, 1, &[entry_with(2, 1, "x")], 1));
        network.send([only_x(2), only_x(3)]);
        network.note("(c) node 1 leads term 3, and x is on a majority");
        network.recover();
        network.isolate(1);
        network.send([beat(5)]);
        network.send([campaign(5)]);
        network.note("(d) node 5 has overwritten x, but no client was told that x is committed");
        assert_eq!(network.at(3).core.log.term(2).unwrap(), 2, "node 5 must overwrite x");
    }

    /// Only a conflict truncates a log, because a delayed append would otherwise remove acknowledged entries.
    #[test]
    fn an_old_append_arrives_late() {
        let mut network = super::committed_unknown_to_the_follower();
        network.note("the leader has committed x and y; now an earlier append with only x arrives");
        network.send([message(1, 2, 1, append(1, 1, &[entry_with(2, 1, "x")], 1))]);
        assert_eq!(network.at(1).committed(), 3, "the leader must commit what node 2 has accepted");
    }

    /// A follower commits only entries that an append has confirmed, because later ones may be from an old leader.
    #[test]
    fn an_old_leader_learns_the_commit_index() {
        let mut network = Network::led_by_one(3);
        network.isolate(1);
        network.send([propose(1, "x")]);
        network.send([campaign(2)]);
        network.note("node 2 has committed its own entry 2, and node 1 still has x there");
        network.recover();
        network.send([message(2, 1, 2, append(1, 1, &[], 2))]);
        network.send([beat(2)]);
        assert_eq!(network.at(1).log_summary(), network.at(2).log_summary(), "x must be replaced");
    }
}

mod project2ac {
    use crate::tests::cluster::Cluster;
    use crate::tests::*;

    fn three(async_persist: bool) -> Cluster {
        let mut cluster = Cluster::new(3, Config { async_persist, ..Config::default() });
        cluster.group.checks_disks = false;
        cluster
    }

    /// A new vote is synced before it is sent, because a node that forgets it in a crash votes twice in one term.
    #[test]
    fn a_voter_restarts_during_an_election() {
        let mut cluster = three(false);
        cluster.preload(2, 1, &[]);
        cluster.group.cut(1, 3);
        cluster.node(3).campaign().unwrap();
        cluster.collect().unwrap();
        let delayed = std::mem::take(&mut cluster.network);
        cluster.group.note("node 3 campaigns, but its requests are delayed");
        cluster.node(1).campaign().unwrap();
        // Node 2 crashes before the winner's first append arrives.
        while !cluster.node(1).raft().is_leader() {
            cluster.collect().unwrap();
            let next = cluster.network.pop_front().expect("node 1 must win with the vote of 2");
            cluster.deliver(next);
        }
        cluster.crash(2);
        cluster.run().unwrap();
        cluster.restart(2, 0);
        cluster.network = delayed;
        cluster.run().unwrap();
        assert!(!cluster.node(3).raft().is_leader(), "only node 1 must win");
    }

    /// An acknowledgement waits for the sync, because the leader commits an entry in reliance on it.
    #[test]
    fn a_follower_loses_power_before_its_sync() {
        let mut cluster = three(true);
        cluster.node(1).campaign().unwrap();
        cluster.settle().unwrap();
        cluster.group.cut(1, 3);
        cluster.node(1).propose("x").unwrap();
        cluster.run().unwrap();
        cluster.persist(1, usize::MAX).unwrap();
        cluster.run().unwrap();
        cluster.group.note("x is on the leader's disk, and the disk of node 2 is still busy");
        cluster.crash(2);
        cluster.crash(1);
        cluster.restart(2, 0);
        cluster.node(3).campaign().unwrap();
        cluster.settle().unwrap();
        cluster.group.note("x is lost, but its client has never got a response");
    }
}

mod project2c {
    use crate::tests::*;

    /// A snapshot whose last entry the log already has must not replace the log, because later entries would be lost.
    #[test]
    fn a_snapshot_arrives_late() {
        let mut network = super::committed_unknown_to_the_follower();
        network.note("the leader has committed x and y; now a snapshot with only x arrives");
        let snapshot = Box::new(snapshot(2, 1, &[1, 2, 3]));
        network.send([message(1, 2, 1, Body::Snapshot { snapshot })]);
        assert_eq!(network.at(2).committed(), 2, "a snapshot must commit what it covers");
    }
}
