//! Stage 6E: a key-value service. The judge checks each result for linearizability, in all of these tests.

use judge::{Judge, Key, Operation, Stage};

type Cluster<'a> = judge::Cluster<'a, my_raft::Raft, my_kv::Store>;

const JUDGE: Judge<my_raft::Raft, my_kv::Store> = Judge::new(Stage::Service).with_clients();

/// Lets all clients perform this many random operations.
fn work(cluster: &mut Cluster<'_>, operations: usize) {
    for _ in 0..operations {
        cluster.begin_random();
        cluster.finish();
    }
}

/// A client finds the leader, and each operation returns the value of its key.
#[test]
fn operations_return() {
    for size in [1, 3] {
        JUDGE.run(size, |cluster| work(cluster, 10));
    }
}

/// A client that gets no response tries the other nodes.
#[test]
fn a_client_leaves_a_silent_node() {
    JUDGE.run(3, |cluster| {
        for _ in 0..3 {
            work(cluster, 2);
            let leader = cluster.leader_of(&cluster.ids());
            cluster.crash(leader);
            work(cluster, 2);
            cluster.start(leader);
        }
    });
}

/// A client neither gives up nor waits ever longer, so its operation returns soon after a long outage.
#[test]
fn a_client_outlasts_an_outage() {
    JUDGE.run(3, |cluster| {
        cluster.ids().into_iter().for_each(|id| cluster.crash(id));
        cluster.begin_random();
        cluster.run_for(3000);
        cluster.recover();
    });
}

/// A retry of an operation that has taken effect changes nothing, and returns the result of the first attempt.
#[test]
fn a_retry_takes_no_effect() {
    JUDGE.run(3, |cluster| {
        work(cluster, 1);
        let [deaf, other, ..] = cluster.clients()[..] else { unreachable!("there are three") };
        for id in cluster.ids() {
            cluster.delay(id, deaf);
        }
        cluster.begin(deaf, Operation::Add(0, 1));
        cluster.run_for(30);
        cluster.begin(other, Operation::Put(0, 1000));
        cluster.run_for(30);
        cluster.recover();
    });
}

/// A leader that is cut off serves no read, because another one may have accepted writes.
#[test]
fn an_old_leader_serves_no_read() {
    JUDGE.run(3, |cluster| {
        work(cluster, 2);
        let [reader, writer, ..] = cluster.clients()[..] else { unreachable!("there are three") };
        let old = cluster.leader_of(&cluster.ids());
        cluster.isolate(&[old]);
        cluster.begin(writer, Operation::Put(0, 1000));
        cluster.finish();
        cluster.begin(reader, Operation::Get(0));
        cluster.finish();
    });
}

/// A single node of three serves no read, because it cannot know whether the other two are down or accept writes.
#[test]
fn a_minority_serves_no_read() {
    JUDGE.run(3, |cluster| {
        work(cluster, 2);
        let reader = cluster.clients()[0];
        let leader = cluster.leader_of(&cluster.ids());
        // A partition would not do, because a client reaches the nodes on both sides.
        cluster.except(&[leader]).into_iter().for_each(|id| cluster.crash(id));
        // Any lease of the leader ends in this time.
        cluster.run_for(30);
        cluster.begin(reader, Operation::Get(0));
        cluster.run_for(100);
        assert!(
            cluster.is_pending(reader),
            "A read needs a majority, but that of client {reader} has returned while only node {leader} runs."
        );
        cluster.recover();
    });
}

/// A snapshot has the values and what recognizes a retry, so a service that restarts from it repeats no operation.
#[test]
fn a_snapshot_recognizes_a_retry() {
    JUDGE.run(3, |cluster| {
        cluster.compacts_every = Some(1);
        work(cluster, 2);
        let deaf = cluster.clients()[0];
        for id in cluster.ids() {
            cluster.delay(id, deaf);
        }
        cluster.begin(deaf, Operation::Add(0, 1));
        cluster.run_for(5);
        cluster.ids().into_iter().for_each(|id| cluster.crash(id));
        cluster.recover();
    });
}

/// A snapshot replaces all values and all sessions of a service that is in use.
#[test]
fn a_snapshot_replaces_an_older_state() {
    JUDGE.run(3, |cluster| {
        let ids = cluster.ids();
        let [deaf, other, ..] = cluster.clients()[..] else { unreachable!("there are three") };
        cluster.begin(deaf, Operation::Put(0, 10));
        cluster.begin(other, Operation::Put(1, 20));
        cluster.finish();
        cluster.run_for(10);
        let leader = cluster.leader_of(&ids);
        let absent = cluster.except(&[leader])[0];
        cluster.isolate(&[absent]);
        for id in &ids {
            cluster.delay(*id, deaf);
        }
        cluster.begin(deaf, Operation::Add(0, 1));
        cluster.begin(other, Operation::Put(1, 0));
        cluster.run_for(10);
        cluster.except(&[absent]).into_iter().for_each(|id| cluster.compact(id));
        cluster.isolate(&ids);
        cluster.run_for(30);
        // The clients see the state of a node only while it leads.
        cluster.elect(absent, &ids);
        cluster.recover();
    });
}

/// Keys, values and the numbers of operations keep all their bits, in a command and in a snapshot.
#[test]
fn large_numbers_stay_whole() {
    const ADD: Operation = Operation::Add(Key::MAX, u16::MAX);
    JUDGE.run(1, |cluster| {
        cluster.compacts_every = Some(1);
        let client = cluster.clients()[0];
        for _ in 0..300 {
            cluster.begin(client, ADD);
            cluster.finish();
        }
        cluster.delay(1, client);
        cluster.begin(client, ADD);
        cluster.run_for(5);
        cluster.crash(1);
        cluster.recover();
        cluster.redeliver(0..cluster.sent(), |cluster| {
            cluster.begin(client, ADD);
            cluster.finish();
        });
    });
}

/// A service remembers little for each client, so its snapshot does not grow with the number of operations.
#[test]
fn the_snapshot_stays_small() {
    JUDGE.run(3, |cluster| {
        cluster.compacts_every = Some(10);
        let leader = cluster.leader_of(&cluster.ids());
        work(cluster, 5);
        let early = cluster.snapshot_size(leader);
        work(cluster, 100);
        let late = cluster.snapshot_size(leader);
        assert!(
            late < 3 * early,
            "A snapshot has two keys and three clients, but it has grown from {early} to {late} bytes."
        );
    });
}

/// Operations return, although the network loses, duplicates and delays requests and responses.
#[test]
fn an_unreliable_network() {
    JUDGE.run(3, |cluster| {
        cluster.compacts_every = Some(5);
        cluster.is_unreliable = true;
        for _ in 0..300 {
            cluster.begin_random();
            cluster.run_for(1);
        }
        cluster.recover();
    });
}

/// The service is linearizable in any order of events.
#[test]
fn operations_in_any_order() {
    JUDGE.search(3, 200);
}
