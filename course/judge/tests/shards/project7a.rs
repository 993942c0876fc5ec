//! Stage 7A: shards that move. In all of these tests, the judge checks each result for linearizability, and that no two groups
//! serve the same shard.

use judge::shards::Change::{Join, Leave};
use judge::shards::{Change, GroupId, Id, Key, Operation, SHARDS, Shard, Stage};

use crate::{Cluster, Judge};

/// Returns the first key of a shard.
fn key_in(shard: Shard) -> Key {
    Key::try_from(shard).expect("there are few shards")
}

/// Lets each client that is idle add to a key, so that all shards get an operation.
pub(crate) fn begin_work(cluster: &mut Cluster<'_>) {
    let mut shards: Vec<_> = (0..SHARDS).collect();
    cluster.rng().shuffle(&mut shards);
    for (client, shard) in cluster.clients().into_iter().zip(shards) {
        let amount = u16::try_from(cluster.rng().range(1..10)).expect("it is small");
        cluster.begin(client, Operation::Add(key_in(shard), amount));
    }
}

pub(crate) fn work(cluster: &mut Cluster<'_>) {
    begin_work(cluster);
    cluster.finish_of(&cluster.clients());
}

/// Makes a change while the clients work, and waits until the shards are balanced.
pub(crate) fn change_under_load(cluster: &mut Cluster<'_>, controller: Id, change: Change) {
    begin_work(cluster);
    cluster.complete(controller, change);
    cluster.settle();
    cluster.finish_of(&cluster.clients());
    work(cluster);
}

/// The sizes of the snapshots of all groups, before and after they have got many keys.
pub(crate) struct Sizes {
    empty: Vec<usize>,
    /// What the keys of one shard add.
    shard: usize,
}

impl Sizes {
    /// Writes 16 keys into each shard.
    pub(crate) fn fill(cluster: &mut Cluster<'_>) -> Self {
        let sizes = |it: &Cluster<'_>| -> Vec<_> {
            it.groups().into_iter().map(|group| it.snapshot_size(group)).collect()
        };
        let empty = sizes(cluster);
        let client = cluster.clients()[0];
        for key in 0..key_in(16 * SHARDS) {
            cluster.begin(client, Operation::Put(key, 60_000 + u16::from(key)));
            cluster.finish();
        }
        let added = sizes(cluster).into_iter().sum::<usize>().saturating_sub(empty.iter().sum());
        assert!(
            added >= 16 * SHARDS,
            "The groups keep the values, but 96 keys have added only {added} bytes to their snapshots."
        );
        Sizes { empty, shard: added / SHARDS }
    }

    /// Expects each group to have the data of its shards, and no more.
    pub(crate) fn expect_no_surplus(&self, cluster: &mut Cluster<'_>) {
        let smallest = *self.empty.iter().min().expect("there are groups");
        let largest = *self.empty.iter().max().expect("there are groups");
        for group in cluster.groups() {
            let fits = |it: &Cluster<'_>| {
                let data = it.shards(group).len() * self.shard;
                let size = it.snapshot_size(group);
                size >= smallest + data / 2 && size < largest + data + self.shard * 2 / 3
            };
            assert!(
                cluster.wait(200, fits),
                "A group has the data of its shards and no other, which is about {} bytes for each. But group {group} has the shards {:?}, and its snapshot has {} bytes, after {} at first.",
                self.shard,
                cluster.shards(group),
                cluster.snapshot_size(group),
                self.empty[usize::try_from(group - 1).expect("it is small")]
            );
        }
    }
}

/// A client sends each operation to the group that holds its key.
#[test]
fn operations_reach_their_shards() {
    for size in [1, 3] {
        Judge::run(size, size, |cluster| {
            let client = cluster.clients()[0];
            for key in [0, 1, 2, 6, 7, Key::MAX] {
                for operation in
                    [Operation::Put(key, 100), Operation::Add(key, 5), Operation::Get(key)]
                {
                    cluster.begin(client, operation);
                    cluster.finish();
                }
            }
            work(cluster);
            cluster.recover();
        });
    }
}

/// A new leader may not have applied the whole log, so it responds to no read from its own state.
#[test]
fn a_new_leader_serves_no_stale_read() {
    Judge::run(1, 1, |cluster| {
        work(cluster);
        cluster.stall(1);
        cluster.elect(1);
        cluster.begin(cluster.clients()[0], Operation::Get(0));
        cluster.run_for(20);
        cluster.recover();
    });
}

/// A group that joins gets its share of the shards with their values, and no other shard moves.
#[test]
fn a_group_joins() {
    Judge::run(5, 1, |cluster| {
        let controller = cluster.controller();
        for new in [3, 2, 5, 4] {
            let before: Vec<_> = (0..SHARDS).map(|shard| cluster.holder(shard)).collect();
            change_under_load(cluster, controller, Join(new));
            for (shard, old) in before.into_iter().enumerate() {
                let holder = cluster.holder(shard);
                assert!(
                    holder == old || holder == Some(new),
                    "Shards move only to the group that joins, which is {new}, but shard {shard} has moved from {old:?} to {holder:?}."
                );
            }
        }
        cluster.recover();
    });
}

/// A group that has left can be switched off at once. The clients find its shards without it, and no other shard moves.
#[test]
fn a_group_leaves() {
    Judge::run(5, 5, |cluster| {
        let controller = cluster.controller();
        let mut groups = cluster.groups();
        cluster.rng().shuffle(&mut groups);
        work(cluster);
        for &old in &groups[1..] {
            let before: Vec<_> = (0..SHARDS).map(|shard| cluster.holder(shard)).collect();
            cluster.complete(controller, Leave(old));
            work(cluster);
            cluster.settle();
            for (shard, was) in before.into_iter().enumerate() {
                let holder = cluster.holder(shard);
                assert!(
                    holder == was || was == Some(old),
                    "Only the shards of the group that leaves move, which is {old}, but shard {shard} has moved from {was:?} to {holder:?}."
                );
            }
        }
        cluster.recover();
    });
}

/// A group that joins again gets the current values of its old shards.
#[test]
fn a_group_returns() {
    Judge::run(2, 2, |cluster| {
        let controller = cluster.controller();
        for change in [Leave(1), Join(1), Leave(2), Join(2), Leave(2), Join(2)] {
            change_under_load(cluster, controller, change);
        }
        cluster.recover();
    });
}

/// A group serves the shards that it reports while all other groups are off, and no other shard.
#[test]
fn each_group_serves_its_shards_alone() {
    for alone in 1..=3 {
        Judge::run(3, 1, |cluster| {
            let controller = cluster.controller();
            change_under_load(cluster, controller, Join(2));
            cluster.complete(controller, Join(3));
            cluster.settle();
            for group in cluster.groups().into_iter().filter(|it| *it != alone) {
                cluster.crash(group);
            }
            let clients = cluster.clients();
            for (shard, client) in clients.iter().enumerate() {
                cluster.begin(*client, Operation::Add(key_in(shard), 1));
            }
            let own = cluster.shards(alone);
            cluster.finish_of(&own.iter().map(|shard| clients[*shard]).collect::<Vec<_>>());
            cluster.run_for(50);
            for shard in (0..SHARDS).filter(|shard| !own.contains(shard)) {
                assert!(
                    cluster.is_pending(clients[shard]),
                    "A shard needs its group, but an operation on shard {shard} has returned while only group {alone} runs."
                );
            }
            cluster.recover();
        });
    }
}

/// The shards that do not move keep serving, while a change waits for a group that is down.
#[test]
fn other_shards_keep_serving() {
    let cases: [(Change, GroupId); 4] = [(Join(4), 4), (Join(4), 3), (Leave(1), 1), (Leave(1), 2)];
    for (change, down) in cases {
        Judge::run(4, 3, |cluster| {
            work(cluster);
            let before: Vec<_> = (0..SHARDS).map(|shard| cluster.holder(shard)).collect();
            cluster.crash(down);
            let controller = cluster.controller();
            cluster.change(controller, change);
            cluster.run_for(50);
            let clients = cluster.clients();
            for (shard, client) in clients.iter().enumerate() {
                cluster.begin(*client, Operation::Add(key_in(shard), 1));
            }
            cluster.run_for(100);
            let blocked: Vec<_> =
                (0..SHARDS).filter(|it| cluster.is_pending(clients[*it])).collect();

            // Only the end of the change shows which shards it moves.
            cluster.recover();
            for shard in blocked {
                assert!(
                    before[shard] == Some(down) || cluster.holder(shard) != before[shard],
                    "Shard {shard} has not moved in {change:?}, but was blocked while group {down} was down."
                );
            }
        });
    }
}

/// An operation whose response was lost takes no effect when its retry reaches the next holder, and returns its first result.
#[test]
fn a_retry_follows_its_shard() {
    for change in [Join(3), Leave(1)] {
        Judge::repeat(3, 2, 3, |cluster| {
            work(cluster);
            work(cluster);
            let [other, ref deaf @ ..] = cluster.clients()[..] else {
                unreachable!("there are six")
            };
            for client in deaf {
                cluster.deafen(*client);
            }
            begin_work(cluster);
            cluster.finish_of(&[other]);
            cluster.run_for(5);
            let controller = cluster.controller();
            cluster.complete(controller, change);
            for shard in 0..SHARDS {
                cluster.begin(other, Operation::Add(key_in(shard), 100));
                cluster.finish_of(&[other]);
            }
            cluster.recover();
        });
    }
}

/// A group has the data of the shards that it has got, and deletes that of the shards that it has given away.
#[test]
fn data_moves_with_its_shard() {
    Judge::run(3, 1, |cluster| {
        let sizes = Sizes::fill(cluster);
        let controller = cluster.controller();
        for change in [Join(2), Join(3), Leave(1)] {
            cluster.change(controller, change);
            cluster.finish();
            cluster.settle();
            sizes.expect_no_surplus(cluster);
        }
        cluster.recover();
    });
}

/// What a group remembers of operations and moves does not grow with their number.
#[test]
fn the_snapshot_stays_small() {
    Judge::run(2, 2, |cluster| {
        let controller = cluster.controller();
        let mut sizes = Vec::new();
        for rounds in [4, 16] {
            for _ in 0..rounds {
                change_under_load(cluster, controller, Leave(2));
                change_under_load(cluster, controller, Join(2));
            }
            sizes.push(cluster.snapshot_size(1));
        }
        assert!(
            sizes[1] < 2 * sizes[0],
            "The keys and the clients stay the same, but the snapshot of group 1 has grown from {} to {} bytes.",
            sizes[0],
            sizes[1]
        );
    });
}

/// No message of an earlier move or operation does harm, although its shard has moved away and back since then.
#[test]
fn old_messages_arrive_again() {
    Judge::repeat(3, 2, 3, |cluster| {
        let controller = cluster.controller();
        for change in [Leave(1), Join(1), Join(3), Leave(2), Join(2), Leave(3)] {
            let sent = cluster.sent();
            if let Join(group) = change {
                cluster.start(group);
            }
            // They arrive during a change, and after it.
            cluster.change(controller, change);
            let step = cluster.rng().below(20);
            cluster.deliver(step);
            cluster.redeliver(0..sent);
            cluster.finish();
            work(cluster);
            cluster.redeliver(0..cluster.sent());
            cluster.run_for(2);
            work(cluster);
        }
        cluster.recover();
    });
    // A shard leaves the same group for the second time, and what that group has just sent is lost.
    Judge::at_each_step(2, 2, |cluster, step| {
        let controller = cluster.controller();
        for change in [Leave(1), Join(1)] {
            cluster.start(1);
            cluster.change(controller, change);
            cluster.finish();
            work(cluster);
        }
        let sent = cluster.sent();
        cluster.change(controller, Leave(1));
        cluster.deliver(step);
        cluster.deafen(controller);
        cluster.redeliver(0..sent);
        cluster.run_for(2);
        cluster.recover();
    });
}

/// A move goes on if at any of its steps the leaders change, the groups restart from snapshots, or all messages are lost.
#[test]
fn a_fault_at_each_step_of_a_move() {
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
            let controller = cluster.controller();
            work(cluster);
            cluster.change(controller, Leave(1));
            cluster.deliver(step / 2);
            begin_work(cluster);
            cluster.deliver(step - step / 2);
            fault(cluster, 1);
            fault(cluster, 2);
            cluster.run_for(2);
            cluster.recover();
        });
    }
}

/// An operation that a leader proposes right before or after it gives the shard away is not lost.
#[test]
fn an_operation_races_with_a_move() {
    Judge::at_each_step(2, 2, |cluster, step| {
        let controller = cluster.controller();
        cluster.change(controller, Leave(1));
        cluster.deliver(step % 20);
        // The leader applies nothing meanwhile, so it still believes that it has its shards.
        cluster.stall(1);
        cluster.run_for(step / 20 * 2);
        begin_work(cluster);
        cluster.run_for(1);
        cluster.recover();
    });
}

/// Groups, clients and controllers stand for separate machines, so a second cluster in the same process changes nothing.
#[test]
fn nothing_is_shared_through_a_static() {
    Judge::run(3, 2, |cluster| {
        let controller = cluster.controller();
        for (change, other_change) in
            [(Join(3), Leave(1)), (Leave(1), Leave(2)), (Leave(2), Join(3))]
        {
            begin_work(cluster);
            cluster.change(controller, change);
            let run_another = |cluster: &mut Cluster<'_>| {
                cluster.beside(|other| {
                    let controller = other.controller();
                    change_under_load(other, controller, other_change);
                });
            };
            let step = cluster.rng().range(10..30);
            cluster.deliver(step);
            run_another(cluster);
            cluster.finish();
            run_another(cluster);
            work(cluster);
        }
        cluster.recover();
    });
}

/// The service is linearizable in any order of events, and then recovers.
#[test]
fn moves_in_any_order() {
    Judge::search(Stage::Moves, 2, 2, 40);
    Judge::search(Stage::Moves, 3, 1, 60);
}
