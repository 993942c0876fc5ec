//! Stage 7C: transactions. In all of these tests, the judge checks that the results are strictly serializable.
//!
//! With three groups, key 0 is in group 1, key 1 in group 2, and key 2 in group 3. The keys 0 and 6 are in the same shard.

use judge::shards::Change::{Join, Leave};
use judge::shards::{GroupId, Id, Key, Stage};

use crate::{Cluster, Judge};

/// Within so many ticks a transaction on two keys commits, if nothing is in its way.
const UNHINDERED_TICKS: u64 = 20;

/// Longer than a client waits before it takes another one for dead.
const LONG_TICKS: u64 = 150;

fn commit(cluster: &mut Cluster<'_>, client: Id, keys: &[Key], writes: &[Key]) {
    cluster.transact(client, keys, writes);
    cluster.finish_of(&[client]);
}

/// Lets each idle client begin a transaction on some of these keys, in a random order.
fn begin_random(cluster: &mut Cluster<'_>, clients: &[Id], keys: &[Key]) {
    for client in clients {
        let rng = cluster.rng();
        let mut keys = keys.to_vec();
        rng.shuffle(&mut keys);
        keys.truncate(*rng.pick(&[1, 2, 2, 3]).expect("there are choices"));
        let writes: Vec<_> = keys.iter().copied().filter(|_| rng.chance(2, 3)).collect();
        cluster.transact(*client, &keys, &writes);
    }
}

fn two_clients(cluster: &Cluster<'_>) -> [Id; 2] {
    [cluster.clients()[0], cluster.clients()[1]]
}

/// A transaction returns the old values of its keys in their order, and writes only those that it names for that.
#[test]
fn one_transaction_after_the_other() {
    for size in [1, 3] {
        Judge::run(size, size, |cluster| {
            let [one, other] = two_clients(cluster);
            for _ in 0..4 {
                commit(cluster, one, &[0], &[0]);
                commit(cluster, one, &[2, 0, 1], &[0, 1]);
                commit(cluster, other, &[6, 3, 0, 5], &[0, 3, 5, 6]);
                commit(cluster, other, &[5, 1, 0, 6], &[]);
            }
            cluster.recover();
        });
    }
}

/// A transaction needs only the groups that have its keys.
#[test]
fn other_groups_are_not_needed() {
    let cases: [(&[Key], &[GroupId]); 6] = [
        (&[0, 3], &[2, 3]),
        (&[1], &[1, 3]),
        (&[5, 2], &[1, 2]),
        (&[0, 1], &[3]),
        (&[2, 0], &[2]),
        (&[1, 2], &[1]),
    ];
    for (keys, others) in cases {
        Judge::run(3, 3, |cluster| {
            let [one, other] = two_clients(cluster);
            commit(cluster, one, &[0, 1, 2, 3, 5], &[0, 1, 2, 3, 5]);
            // The first transaction may need its groups for a while after it has returned.
            commit(cluster, other, &[0, 1, 2, 3, 5], &[]);
            cluster.run_for(50);
            for group in others {
                cluster.crash(*group);
            }
            for client in cluster.clients() {
                commit(cluster, client, keys, keys);
            }
            cluster.recover();
        });
    }
}

/// A transaction that waits for a group blocks only its own keys, and not their shards or the store.
#[test]
fn a_stuck_transaction_blocks_only_its_keys() {
    Judge::at_each_step(3, 3, |cluster, step| {
        let [stuck, other] = two_clients(cluster);
        cluster.transact(stuck, &[0, 1, 2], &[0, 1, 2]);
        cluster.deliver(step / 2);
        cluster.stall(2);
        cluster.run_for(2 + step % 2 * 20);
        for _ in 0..2 {
            cluster.transact(other, &[6, 8], &[6, 8]);
            assert!(
                cluster.wait(UNHINDERED_TICKS, |it| !it.is_pending(other)),
                "Nothing is in the way of a transaction on the keys 6 and 8, but it has not returned after {UNHINDERED_TICKS} ticks."
            );
        }
        cluster.recover();
    });
}

/// Transactions on different keys run at the same time, so six clients take hardly longer than one.
#[test]
fn different_keys_do_not_wait() {
    Judge::run(3, 3, |cluster| {
        let clients = cluster.clients();
        let [alone, together] = [&clients[..1], &clients].map(|clients| {
            let start = cluster.ticks();
            for _ in 0..6 {
                // All of them use the shards 0 and 1.
                for (first, client) in (0..).step_by(6).zip(clients) {
                    cluster.transact(*client, &[first, first + 1], &[first, first + 1]);
                }
                cluster.finish();
            }
            cluster.ticks() - start
        });
        assert!(
            together <= 2 * alone + 6,
            "One client takes {alone} ticks, but six clients on different keys take {together}."
        );
    });
}

/// Transactions that want the same keys in opposite orders all commit.
#[test]
fn rivals_do_not_deadlock() {
    Judge::repeat(3, 3, 6, |cluster| {
        let orders: [&[Key]; 6] = [&[0, 1], &[1, 0], &[1, 2], &[2, 0], &[2, 1, 0], &[0, 1, 2]];
        let count = cluster.rng().range(2..7);
        for _ in 0..4 {
            for ((_, client), keys) in (0..count).zip(cluster.clients()).zip(orders) {
                cluster.transact(client, keys, keys);
            }
            cluster.finish();
        }
        cluster.recover();
    });
}

/// Holds the first transaction up at each of its steps, for a short or a long time, while the second one runs.
fn overtake(first: (&[Key], &[Key]), second: (&[Key], &[Key])) {
    Judge::at_each_step(3, 3, |cluster, step| {
        let [slow, fast] = two_clients(cluster);
        cluster.transact(slow, first.0, first.1);
        cluster.deliver(step / 2);
        // If a group coordinates, that is where a transaction can be held up.
        let delayed = *cluster.rng().pick(&[slow, slow, 1, 2]).expect("there are choices");
        cluster.delay(delayed);
        cluster.transact(fast, second.0, second.1);
        let ticks = if step.is_multiple_of(2) { 8 } else { LONG_TICKS };
        cluster.wait(ticks, |it| !it.is_pending(fast));
        cluster.recover();
    });
}

/// Of two transactions that each read what the other one writes, one sees the write of the other.
#[test]
fn no_write_skew() {
    overtake((&[0, 1], &[0]), (&[1, 0], &[1]));
    overtake((&[0, 1], &[1]), (&[0, 1], &[0]));
}

/// A slow transaction overwrites no newer value, and does not commit after another one has taken it for dead.
#[test]
fn no_lost_update() {
    overtake((&[0, 1], &[0, 1]), (&[1], &[1]));
    overtake((&[0, 1], &[0, 1]), (&[1, 0], &[0, 1]));
}

/// A reader sees all writes of a transaction or none, whichever of the two is slow.
#[test]
fn no_torn_read() {
    overtake((&[0, 1], &[0, 1]), (&[1, 0], &[]));
    overtake((&[0, 1], &[]), (&[0, 1], &[0, 1]));
}

/// A transaction sees each one that has returned before it began, although that one's last messages are still on their way.
#[test]
fn no_stale_read() {
    Judge::at_each_step(3, 3, |cluster, step| {
        let [writer, reader] = two_clients(cluster);
        cluster.transact(writer, &[0, 1], &[0, 1]);
        cluster.deliver(step / 2);
        let key = Key::from(step.is_multiple_of(2));
        cluster.deafen(GroupId::from(key) + 1);
        cluster.wait(10, |it| !it.is_pending(writer));
        cluster.deliver(2);
        cluster.heal();
        commit(cluster, reader, &[key], &[]);
        cluster.recover();
    });
}

/// If a client crashes at any step, its transaction takes effect on all keys or on none, and no key stays blocked.
#[test]
fn a_client_crashes_at_each_step() {
    for key in 0..3 {
        Judge::at_each_step(3, 3, |cluster, step| {
            let [dying, other] = two_clients(cluster);
            cluster.transact(dying, &[1, 0, 2], &[0, 1]);
            cluster.deliver(step);
            // Of the messages that it has sent at once, only some have arrived.
            cluster.cut_off(dying);
            cluster.crash(dying);
            commit(cluster, other, &[key], &[key]);
            cluster.recover();
        });
    }
}

/// No old message locks a key again or repeats a write, whether its transaction has committed or not.
#[test]
fn old_messages_arrive_again() {
    Judge::at_each_step(3, 3, |cluster, step| {
        let [dying, other] = two_clients(cluster);
        commit(cluster, dying, &[0, 1], &[0, 1]);
        cluster.transact(dying, &[1, 0], &[0, 1]);
        cluster.transact(other, &[0, 1], &[0, 1]);
        cluster.deliver(step);
        cluster.cut_off(dying);
        cluster.crash(dying);
        cluster.finish();
        commit(cluster, other, &[1, 0], &[0, 1]);
        cluster.heal();
        let sent = cluster.sent();
        cluster.transact(other, &[0, 1], &[1]);
        cluster.deliver(step % 8);
        cluster.redeliver(0..sent);
        cluster.recover();
    });
}

/// A client that gets no response for long cannot know whether it has committed. Its transaction still takes effect once.
#[test]
fn a_client_misses_its_commit() {
    Judge::at_each_step(3, 3, |cluster, step| {
        let [deaf, other] = two_clients(cluster);
        cluster.transact(deaf, &[0, 1], &[0, 1]);
        cluster.deliver(step / 2);
        cluster.deafen(deaf);
        cluster.run_for(LONG_TICKS);
        if step.is_multiple_of(2) {
            commit(cluster, other, &[1, 0], &[0, 1]);
        }
        cluster.recover();
    });
}

/// Transactions commit if at any of their steps the leaders change, the groups restart from snapshots, or all messages are lost.
#[test]
fn a_fault_at_each_step_of_a_commit() {
    let faults: [fn(&mut Cluster<'_>, GroupId); 3] = [
        |cluster, group| cluster.elect(group),
        |cluster, group| {
            cluster.compact(group);
            cluster.crash(group);
            cluster.start(group);
        },
        |cluster, group| cluster.cut_off(group),
    ];
    for fault in faults {
        Judge::at_each_step(2, 2, |cluster, step| {
            let [one, other] = two_clients(cluster);
            cluster.transact(one, &[0, 1], &[0, 1]);
            cluster.deliver(step);
            fault(cluster, 1);
            fault(cluster, 2);
            if cluster.rng().chance(1, 2) {
                cluster.crash(one);
            }
            cluster.transact(other, &[1, 0], &[1]);
            cluster.run_for(2);
            cluster.recover();
        });
    }
}

/// The results are strictly serializable in any order of events, with clients that crash.
#[test]
fn transactions_in_any_order() {
    Judge::search(Stage::Transactions, 3, 3, 120);
}

/// A transaction commits although a group with one of its keys leaves, and is switched off, at any of its steps.
#[test]
fn moves_interrupt_a_commit() {
    for group in [1, 2] {
        Judge::at_each_step(3, 3, |cluster, step| {
            let [slow, other] = two_clients(cluster);
            let controller = cluster.controller();
            cluster.transact(slow, &[0, 1], &[0, 1]);
            cluster.deliver(step / 2);
            if step.is_multiple_of(2) {
                cluster.delay(slow);
            }
            // The transaction cannot end while its other group is away.
            cluster.delay(3 - group);
            cluster.change(controller, Leave(group));
            cluster.run_for(10);
            cluster.transact(other, &[1, 0], &[0, 1]);
            cluster.recover();
        });
    }
}

/// What decides the transaction of a dead client moves with its shard, or is settled before. Its old group is switched off.
#[test]
fn moves_follow_a_crash() {
    for group in [1, 2] {
        Judge::at_each_step(3, 3, |cluster, step| {
            let dying = cluster.clients()[0];
            let controller = cluster.controller();
            cluster.transact(dying, &[0, 1], &[0, 1]);
            cluster.deliver(step);
            cluster.cut_off(dying);
            cluster.crash(dying);
            cluster.complete(controller, Leave(group));
            cluster.recover();
        });
    }
}

/// A client that has missed its commit learns of it from the next holder, and no old message repeats a write there.
#[test]
fn moves_keep_the_outcome() {
    Judge::at_each_step(3, 2, |cluster, step| {
        let [deaf, other] = two_clients(cluster);
        let controller = cluster.controller();
        cluster.transact(deaf, &[0, 1], &[0, 1]);
        cluster.deliver(step / 2);
        cluster.deafen(deaf);
        cluster.run_for(5);
        for change in [Join(3), Leave(1), Leave(2)] {
            cluster.complete(controller, change);
        }
        commit(cluster, other, &[1, 0], &[0, 1]);
        cluster.heal();
        cluster.finish();
        for change in [Join(1), Join(2), Leave(3)] {
            cluster.complete(controller, change);
        }
        cluster.redeliver(0..cluster.sent());
        cluster.recover();
    });
}

/// All transactions commit while groups join and leave all the time.
#[test]
fn moves_under_load() {
    Judge::repeat(3, 2, 3, |cluster| {
        let controller = cluster.controller();
        let clients = cluster.clients();
        for change in [Join(3), Leave(1), Leave(2), Join(1), Join(2), Leave(3)] {
            begin_random(cluster, &clients, &[0, 1, 2, 3, 6]);
            let step = cluster.rng().below(20);
            cluster.deliver(step);
            cluster.complete(controller, change);
            begin_random(cluster, &clients, &[0, 1, 2, 3, 6]);
            cluster.run_for(3);
        }
        cluster.recover();
    });
}

/// The results are strictly serializable in any order of events, with shards that move.
#[test]
fn moves_in_any_order() {
    Judge::search(Stage::MovingTransactions, 3, 2, 100);
}
