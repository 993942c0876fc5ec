//! Stage 6F: reads without the log. The judge checks the index of each read that a node confirms, in all of these tests.

use std::collections::BTreeMap;

use judge::{ClientId, DRIFT_PERCENT, Judge, NodeId, Operation, Role, Stage};

use crate::Cluster;

type ServiceCluster<'a> = judge::Cluster<'a, my_raft::Raft, my_kv::Store>;
type ServiceJudge = Judge<my_raft::Raft, my_kv::Store>;

/// Without a clock there is no lease, so each read needs a round of heartbeats.
const ROUNDS: crate::Judge = Judge::new(Stage::Reads);
const LEASES: crate::Judge = Judge::new(Stage::Leases);

const SERVICE_WITH_ROUNDS: ServiceJudge = Judge::new(Stage::Reads).with_clients();
const SERVICE_WITH_LEASES: ServiceJudge = Judge::new(Stage::Leases).with_clients();

const SLOW: u32 = 100 - DRIFT_PERCENT;
const FAST: u32 = 100 + DRIFT_PERCENT;

/// A leader that is about to be replaced without its knowledge.
struct Takeover {
    old: NodeId,
    /// The follower that stays with the old leader, in a group of five.
    loyal: Option<NodeId>,
    /// A node that is cut off, and has been campaigning for some time.
    rival: NodeId,
    /// The followers that will elect the rival.
    voters: Vec<NodeId>,
}

impl Takeover {
    fn prepare(cluster: &mut Cluster<'_>) -> Self {
        // The faster the rival is, the smaller is the mistake in a lease that shows.
        cluster.latency = 1..2;
        cluster.commit_on(&cluster.ids());
        let old = cluster.read_on(&cluster.ids());
        let mut voters = cluster.except(&[old]);
        let rival = voters.remove(0);
        let loyal = (voters.len() > 2).then(|| voters.remove(0));
        cluster.isolate(&[rival]);
        let millis = cluster.random(300..400);
        cluster.run_for_millis(millis);
        // A leader may renew its lease only when it has reads.
        cluster.read(old);
        let millis = cluster.random(2..30);
        cluster.run_for_millis(millis);
        Takeover { old, loyal, rival, voters }
    }

    /// Keeps the acknowledgements of the voters from the old leader for a moment, in which it has a read.
    fn hold_acknowledgements(&self, cluster: &mut Cluster<'_>) {
        for id in &self.voters {
            cluster.delay(*id, self.old);
        }
        cluster.read(self.old);
        let ticks = cluster.random(1..6);
        cluster.run_for(ticks);
    }

    /// Cuts the old leader off, and lets the others commit a command as soon as their rules allow it. Then the old leader
    /// gets reads, before and after it gets the last messages from the time of its majority. `at_cut` adds further faults.
    fn run(&self, cluster: &mut Cluster<'_>, at_cut: impl Fn(&mut Cluster<'_>)) {
        let minority: Vec<_> = self.loyal.into_iter().chain([self.old]).collect();
        let majority = cluster.except(&minority);
        let sent_before_cut = cluster.sent();
        cluster.isolate(&minority);
        cluster.isolate(&majority);
        at_cut(cluster);
        self.commit_soon(cluster, &majority);

        cluster.read(self.old);
        for count in [1, 8] {
            for id in &self.voters {
                cluster.repeat(*id, self.old, count, sent_before_cut);
                cluster.read(self.old);
            }
        }
        cluster.resume(self.old);
        cluster.run_for(3);
        cluster.read(self.old);
        cluster.recover();
    }

    fn commit_soon(&self, cluster: &mut Cluster<'_>, majority: &[NodeId]) {
        let mut proposed = None;
        for _ in 0..400 {
            // A voter may ignore a request until its guard ends, so it gets the request again in each millisecond.
            for id in &self.voters {
                cluster.repeat(self.rival, *id, 1, cluster.sent());
            }
            let leader =
                majority.iter().copied().find(|id| cluster.status(*id).role == Role::Leader);
            proposed = proposed.or_else(|| Some((leader?, cluster.propose(leader?)?)));
            cluster.run_for_millis(1);
            if proposed.is_some_and(|(leader, command)| cluster.has_applied(leader, command)) {
                return;
            }
        }
        cluster.commit_on(majority);
    }
}

/// Lets each node that believes that it leads have a read in each of these milliseconds.
fn read_at_leaders(cluster: &mut Cluster<'_>, ids: &[NodeId], millis: u64) {
    for _ in 0..millis {
        for id in ids {
            if cluster.status(*id).role == Role::Leader {
                cluster.read(*id);
            }
        }
        cluster.run_for_millis(1);
    }
}

/// Commits a command of which only the leader knows that it is committed, and has reads at the next leader from its first
/// moment on. One follower lags, so that it responds to that leader long before it accepts an entry.
fn read_at_a_new_leader(cluster: &mut Cluster<'_>) {
    cluster.commit_on(&cluster.ids());
    let old = cluster.leader_of(&cluster.ids());
    let others = cluster.except(&[old]);
    if cluster.random(0..2) == 0 {
        cluster.delay(old, others[0]);
    }
    let commands = cluster.propose_many(old, 5);
    cluster
        .wait(20, |it| commands.iter().all(|command| it.has_applied(old, *command)).then_some(()));
    cluster.isolate(&[old]);
    if cluster.random(0..2) == 0 {
        // A restart also takes what a node knows about earlier commits.
        for id in &others {
            cluster.crash(*id);
            cluster.start(*id);
        }
    }
    // On a slow network, a heartbeat overtakes the search for the end of the lagging log.
    let latency = cluster.random(1..20);
    cluster.latency = latency..latency + 1;
    cluster.wait(100, |it| others.iter().find(|id| it.status(**id).role == Role::Leader));
    read_at_leaders(cluster, &others, 120);
    cluster.recover();
}

/// A leader confirms a read within two ticks, without a new entry and without a save.
#[test]
fn rounds_confirm_reads() {
    for size in [1, 3, 5] {
        ROUNDS.run(size, |cluster| {
            let ids = cluster.ids();
            cluster.commit_on(&ids);
            let leader = cluster.read_on(&ids);
            cluster.run_for(5);
            let before = cluster.status(leader);
            assert_eq!(
                before.commit, before.last_index,
                "A node reports its commit index, but that of node {leader} is not its last index, although all is committed."
            );
            let saves = cluster.saves();
            // Each read arrives while the rounds of earlier ones are under way.
            let mut reads = Vec::new();
            for millis in 0..100_usize {
                reads.push(cluster.read(leader).expect("A leader accepts a read."));
                cluster.run_for_millis(1);
                if let Some(read) = millis.checked_sub(20).map(|earlier| reads[earlier]) {
                    assert!(
                        cluster.is_confirmed(read),
                        "A leader confirms a read within two ticks, but node {leader} has not confirmed read {read}."
                    );
                }
            }
            assert!(
                cluster.status(leader) == before && cluster.saves() == saves,
                "A read changes neither a log nor a disk, but these reads have."
            );
        });
    }
}

/// A read begins a round, instead of waiting for the next heartbeat.
#[test]
fn rounds_begin_at_once() {
    ROUNDS.run(3, |cluster| {
        let leader = cluster.read_on(&cluster.ids());
        cluster.run_for(5);
        for _ in 0..20 {
            let millis = cluster.random(20..50);
            cluster.run_for_millis(millis);
            let read = cluster.read(leader).expect("A leader accepts a read.");
            cluster.run_for_millis(7);
            assert!(
                cluster.is_confirmed(read),
                "A single read takes one round trip, but node {leader} has not confirmed read {read} after that time."
            );
        }
    });
}

/// A read needs only a majority, and a later heartbeat confirms it if its own round is lost.
#[test]
fn rounds_may_be_lost() {
    ROUNDS.run(5, |cluster| {
        let leader = cluster.read_on(&cluster.ids());
        cluster.except(&[leader]).into_iter().take(2).for_each(|id| cluster.crash(id));
        cluster.isolate(&[leader]);
        let read = cluster.read(leader).expect("A leader accepts a read.");
        cluster.run_for_millis(4);
        cluster.heal();
        let is_over = |it: &Cluster<'_>| it.is_confirmed(read) || it.status(leader).role != Role::Leader;
        assert!(
            cluster.wait(20, |it| is_over(it).then_some(())).is_some(),
            "A leader with a majority confirms each read that it has accepted, but node {leader} has not confirmed read {read}."
        );
    });
}

/// A new leader confirms reads although nobody proposes, but not before it knows what its predecessors have committed.
#[test]
fn rounds_of_a_new_leader() {
    ROUNDS.repeat(3, 8, read_at_a_new_leader);
}

/// Only the acknowledgements of heartbeats that were sent after a read has begun confirm it.
#[test]
fn rounds_ignore_earlier_acknowledgements() {
    for size in [3, 5] {
        ROUNDS.repeat(size, 3, |cluster| {
            let takeover = Takeover::prepare(cluster);
            takeover.hold_acknowledgements(cluster);
            takeover.run(cluster, |_| ());
        });
    }
}

/// A node that leads again counts nothing from its earlier term, and confirms no read with an index from that term.
#[test]
fn rounds_end_with_their_term() {
    ROUNDS.repeat(3, 3, |cluster| {
        let ids = cluster.ids();
        let first = cluster.read_on(&ids);
        read_at_leaders(cluster, &[first], 60);
        let sent_in_first_term = cluster.sent();
        let others = cluster.except(&[first]);
        cluster.isolate(&[first]);
        cluster.commit_on(&others);
        cluster.read(first);
        if cluster.random(0..2) == 0 {
            cluster.crash(first);
        }
        cluster.recover();
        if cluster.elect(first, &ids) != first {
            return;
        }
        cluster.read_on(&ids);

        cluster.isolate(&[first]);
        cluster.commit_on(&others);
        cluster.read(first);
        for id in &others {
            cluster.repeat(*id, first, 8, sent_in_first_term);
        }
    });
}

/// Each read is fresh in any order of events, also if a node gets several calls before its `Ready`.
#[test]
fn rounds_in_any_order() {
    ROUNDS.search(3, 120);
    ROUNDS.search(5, 30);
}

/// With a steady stream of reads, a leader confirms at least three of four without a message, whatever the rate of its clock.
#[test]
fn a_lease_confirms_reads() {
    for (size, rate) in [(1, 100), (3, SLOW), (3, FAST), (5, 100)] {
        LEASES.run(size, |cluster| {
            let leader = cluster.read_on(&cluster.ids());
            cluster.drift(leader, rate);
            // A majority is enough for a lease.
            let absent = usize::try_from(size / 2).expect("it is small");
            cluster.except(&[leader]).into_iter().take(absent).for_each(|id| cluster.crash(id));
            let mut immediate = 0;
            for _ in 0..200 {
                let read = cluster.read(leader).expect("A leader accepts a read.");
                immediate += u32::from(cluster.is_confirmed(read));
                cluster.run_for_millis(3);
            }
            assert!(
                immediate >= 150,
                "A leader with a lease confirms a read in its next Ready, but node {leader} has done so for only {immediate} of 200."
            );
        });
    }
}

/// A leader whose lease has run out confirms a read with a round, and does not lose it.
#[test]
fn a_lease_gives_way_to_a_round() {
    LEASES.run(3, |cluster| {
        let leader = cluster.read_on(&cluster.ids());
        let term = cluster.status(leader).term;
        // No timer expires during a pause of all nodes, but the lease does.
        cluster.ids().into_iter().for_each(|id| cluster.pause(id));
        cluster.run_for(50);
        let read = cluster.read(leader);
        cluster.repair();
        cluster.run_for(3);
        let status = cluster.status(leader);
        assert!(
            status.role != Role::Leader || status.term != term || read.is_some_and(|it| cluster.is_confirmed(it)),
            "A leader without a lease confirms a read with a round, but node {leader} has not done so."
        );
    });
}

/// A lease is of no use to a new leader until that leader knows what its predecessors have committed.
#[test]
fn a_lease_of_a_new_leader() {
    LEASES.repeat(3, 8, read_at_a_new_leader);
}

/// A lease ends before its voters elect another leader, even if the clock of the leader is slow and theirs are fast.
#[test]
fn a_lease_survives_drift() {
    for size in [3, 5] {
        LEASES.repeat(size, 4, |cluster| {
            let leader = cluster.leader_of(&cluster.ids());
            for id in cluster.ids() {
                cluster.drift(id, if id == leader { SLOW } else { FAST });
            }
            Takeover::prepare(cluster).run(cluster, |_| ());
        });
    }
}

/// A lease runs out while its leader is paused, and gets no ticks.
#[test]
fn a_lease_ends_during_a_pause() {
    LEASES.repeat(3, 3, |cluster| {
        let takeover = Takeover::prepare(cluster);
        takeover.run(cluster, |cluster| cluster.pause(takeover.old));
    });
}

/// A lease counts from the time at which a heartbeat was sent, however late its acknowledgement arrives.
#[test]
fn a_lease_counts_from_the_heartbeat() {
    for is_paused in [false, true] {
        LEASES.repeat(3, 3, |cluster| {
            let takeover = Takeover::prepare(cluster);
            takeover.hold_acknowledgements(cluster);
            takeover.run(cluster, |cluster| {
                if is_paused {
                    // Otherwise it may step down when it has heard nothing for a while.
                    cluster.pause(takeover.old);
                }
            });
        });
    }
}

/// A node that restarts has forgotten its last heartbeat, so it waits before it votes.
#[test]
fn a_lease_outlives_its_voters() {
    LEASES.repeat(3, 3, |cluster| {
        let takeover = Takeover::prepare(cluster);
        takeover.run(cluster, |cluster| {
            for id in &takeover.voters {
                cluster.crash(*id);
                cluster.start(*id);
            }
        });
    });
}

/// A voter keeps its guard when it learns of a later term, because its leader may not know that term.
#[test]
fn a_lease_outlasts_a_later_term() {
    LEASES.repeat(3, 3, |cluster| {
        // Each follower has led before, so the rival responds to an old message of the voter with its own term.
        let ids = cluster.ids();
        let mut sent_as_leader = BTreeMap::new();
        for id in &ids {
            cluster.elect(*id, &ids);
            sent_as_leader.insert(*id, cluster.sent());
        }
        cluster.heal();
        let takeover = Takeover::prepare(cluster);
        let voter = takeover.voters[0];
        takeover.run(cluster, |cluster| {
            cluster.repeat(voter, takeover.rival, 1, sent_as_leader[&voter]);
        });
    });
}

/// Whatever a leader takes for an acknowledgement has started a guard, even a rejection or the response to a snapshot.
#[test]
fn a_lease_rests_on_a_lagging_voter() {
    for is_compacted in [false, true] {
        LEASES.repeat(3, 2, |cluster| {
            cluster.latency = 1..2;
            cluster.commit_on(&cluster.ids());
            let voter = cluster.random(1..4);
            let others = cluster.except(&[voter]);
            cluster.isolate(&[voter]);
            cluster.pause(voter);
            cluster.commit_on(&others);
            // A new leader does not know where the log of the voter ends.
            for id in &others {
                if is_compacted {
                    cluster.compact(*id);
                }
                cluster.crash(*id);
                cluster.start(*id);
            }
            let old = cluster.read_on(&others);
            cluster.commit_on(&others);
            let rival = cluster.except(&[voter, old])[0];
            // The rejection lets the leader find out that the voter needs a snapshot.
            if is_compacted {
                cluster.repeat(old, voter, 1, cluster.sent());
                cluster.repeat(voter, old, 1, cluster.sent());
            }

            // All guards end, and then the voter gets a single message.
            cluster.isolate(&[old]);
            cluster.pause(old);
            cluster.run_for(35);
            cluster.read(old);
            cluster.resume(voter);
            cluster.repeat(old, voter, 1, cluster.sent());
            Takeover { old, loyal: None, rival, voters: vec![voter] }.run(cluster, |_| ());
        });
    }
}

/// Voters that respect a lease still replace a leader that is gone, and take back a node with a higher term.
#[test]
fn a_lease_stops_no_election() {
    for size in [3, 5] {
        LEASES.run(size, |cluster| {
            for _ in 0..3 {
                let leader = cluster.read_on(&cluster.ids());
                cluster.crash(leader);
                let rest = cluster.except(&[leader]);
                cluster.read_on(&rest);
                cluster.isolate(&[leader]);
                cluster.start(leader);
                cluster.run_for(60);
                cluster.recover();
            }
        });
    }
}

/// Each read is fresh in any order of events, with clocks that drift.
#[test]
fn a_lease_in_any_order() {
    LEASES.search(3, 120);
    LEASES.search(5, 20);
}

/// Lets an operation of a client reach only this node.
fn begin_at(cluster: &mut ServiceCluster<'_>, id: NodeId, client: ClientId, operation: Operation) {
    cluster.except(&[id]).into_iter().for_each(|other| cluster.delay(client, other));
    cluster.begin(client, operation);
}

/// A service responds to a read without a new entry, also if nobody has written since the last election.
#[test]
fn the_service_reads_without_the_log() {
    for judge in [SERVICE_WITH_ROUNDS, SERVICE_WITH_LEASES] {
        judge.run(3, |cluster| {
            let read = |cluster: &mut ServiceCluster<'_>, key| {
                cluster.clients().into_iter().for_each(|id| cluster.begin(id, Operation::Get(key)));
            };
            cluster.begin(cluster.clients()[0], Operation::Put(1, 7));
            cluster.finish();
            let old = cluster.leader_of(&cluster.ids());
            cluster.crash(old);
            read(cluster, 0);
            cluster.finish();
            let leader = cluster.leader_of(&cluster.except(&[old]));
            let last_index = cluster.status(leader).last_index;
            for key in 0..10 {
                read(cluster, key);
                let is_done = |it: &ServiceCluster<'_>| !it.clients().iter().any(|id| it.is_pending(*id));
                assert!(
                    cluster.wait(4, |it| is_done(it).then_some(())).is_some(),
                    "A read at a known leader returns without a retry, but one has not returned after four ticks."
                );
            }
            assert_eq!(
                cluster.status(leader).last_index,
                last_index,
                "A read needs no entry, but the log of node {leader} has grown."
            );
        });
    }
}

/// A service responds to a read when it has applied the index of the read: not sooner, and without waiting for a retry.
#[test]
fn the_service_waits_for_its_apply() {
    for judge in [SERVICE_WITH_ROUNDS, SERVICE_WITH_LEASES] {
        judge.repeat(3, 3, |cluster| {
            let [reader, writer, ..] = cluster.clients()[..] else { unreachable!("there are three") };
            let old = cluster.leader_of(&cluster.ids());
            let others = cluster.except(&[old]);
            for id in &others { cluster.lag(*id); }
            for _ in 0..3 {
                cluster.begin(writer, Operation::Add(0, 1));
                cluster.finish();
            }
            cluster.crash(old);
            let leader = cluster.leader_of(&others);
            cluster.run_for(5);
            begin_at(cluster, leader, reader, Operation::Get(0));
            cluster.run_for(60);
            cluster.delay(reader, leader);
            while cluster.catch_up(leader) {
                cluster.run_for(1);
            }
            cluster.run_for(1);
            assert!(
                !cluster.is_pending(reader),
                "A service responds when it has caught up with a read, but that of node {leader} has not."
            );
        });
    }
}

/// Each read returns all writes that have returned, while services lag and leaders change.
#[test]
fn the_service_lags_at_any_time() {
    for judge in [SERVICE_WITH_ROUNDS, SERVICE_WITH_LEASES] {
        judge.repeat(3, 3, |cluster| {
            cluster.compacts_every = Some(4);
            for _ in 0..150 {
                cluster.begin_random();
                let id = cluster.random(1..4);
                match cluster.random(0..40) {
                    0 => cluster.isolate(&[id]),
                    1..3 => cluster.heal(),
                    3..12 => cluster.lag(id),
                    _ => _ = cluster.catch_up(id),
                }
                cluster.run_for(1);
            }
            cluster.recover();
        });
    }
}

/// Each request gets a read of its own, because a read that has begun earlier says nothing about the time since then.
#[test]
fn the_service_begins_a_read_for_each_request() {
    for is_same_client in [false, true] {
        SERVICE_WITH_ROUNDS.run(3, |cluster| {
            let [first, writer, third] = cluster.clients()[..] else {
                unreachable!("there are three")
            };
            cluster.begin(first, Operation::Get(0));
            cluster.finish();
            let old = cluster.leader_of(&cluster.ids());
            let others = cluster.except(&[old]);
            for id in &others {
                cluster.delay(*id, old);
            }
            cluster.begin(first, Operation::Get(0));
            cluster.run_for(2);
            cluster.isolate(&[old]);
            // A retry would replace the read that waits for these acknowledgements.
            cluster.delay(first, old);
            // The old leader must not step down for lack of responses.
            cluster.pause(old);
            cluster.begin(writer, Operation::Put(0, 1000));
            cluster.finish();

            let reader = if is_same_client { first } else { third };
            cluster.heal_link(first, old);
            begin_at(cluster, old, reader, Operation::Get(0));
            cluster.run_for(60);
            cluster.resume(old);
            for id in &others {
                cluster.release(*id, old);
            }
            cluster.run_for(2);
            cluster.recover();
        });
    }
}

/// The service is linearizable in any order of events.
#[test]
fn the_service_in_any_order() {
    SERVICE_WITH_ROUNDS.search(3, 60);
    SERVICE_WITH_LEASES.search(3, 40);
}

/// Operations return, although saves take time and the network loses, duplicates and delays messages.
#[test]
fn batches_on_an_unreliable_network() {
    SERVICE_WITH_LEASES.run(3, |cluster| {
        cluster.save_millis = 5;
        cluster.compacts_every = Some(5);
        cluster.is_unreliable = true;
        for _ in 0..300 {
            cluster.begin_random();
            cluster.run_for(1);
        }
        cluster.recover();
    });
}

/// The group serves 48 clients, under each of the loads of the score.
#[test]
#[expect(clippy::print_stdout, reason = "the tool of the course shows the score")]
fn score() {
    println!("\n{}", SERVICE_WITH_LEASES.score());
}
