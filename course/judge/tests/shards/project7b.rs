//! Stage 7B: a controller that may fail. The rules of 7A hold in all of these tests.

use judge::shards::Change::{Join, Leave};
use judge::shards::Stage;

use crate::project7a::{Sizes, begin_work, change_under_load, work};
use crate::{Cluster, Judge};

/// Lets the clients work, and loses their first requests. They then look the layout up, and so depend on what the registry says.
fn work_with_a_new_layout(cluster: &mut Cluster<'_>) {
    for group in cluster.groups() {
        cluster.deafen(group);
    }
    begin_work(cluster);
    cluster.run_for(60);
    cluster.heal();
    cluster.finish_of(&cluster.clients());
}

/// A new controller finds out where the shards are, and goes on from there.
#[test]
fn a_successor_knows_the_layout() {
    Judge::run(3, 1, |cluster| {
        for change in [Join(2), Join(3), Leave(1), Join(1), Leave(2)] {
            let controller = cluster.controller();
            change_under_load(cluster, controller, change);
            cluster.crash(controller);
        }
        cluster.recover();
    });
}

/// If a controller crashes at any step, its successor finishes each move that has begun, without being asked.
#[test]
fn a_crash_at_each_step() {
    for change in [Join(3), Leave(1)] {
        Judge::at_each_step(3, 2, |cluster, step| {
            work(cluster);
            let controller = cluster.controller();
            cluster.change(controller, change);
            cluster.deliver(step);
            cluster.crash(controller);
            begin_work(cluster);
            cluster.run_for(5);
            cluster.controller();
            cluster.finish();
            work_with_a_new_layout(cluster);
            cluster.recover();
        });
    }
}

/// A change that has returned leaves nothing for a successor to do with a group that is switched off.
#[test]
fn a_crash_right_after_the_return() {
    Judge::repeat(3, 2, 3, |cluster| {
        let first = cluster.controller();
        cluster.complete(first, Leave(1));
        cluster.cut_off(first);
        cluster.crash(first);
        let second = cluster.controller();
        change_under_load(cluster, second, Join(3));
        cluster.recover();
    });
}

/// A successor also finishes the last step of a move, so no group keeps the data of a shard that it has given away.
#[test]
fn a_successor_deletes_what_has_moved() {
    Judge::at_each_step(2, 1, |cluster, step| {
        // The keys take long to write, and three shards pass through the same steps.
        if !step.is_multiple_of(3) {
            return;
        }
        let sizes = Sizes::fill(cluster);
        let controller = cluster.controller();
        cluster.change(controller, Join(2));
        cluster.deliver(step);
        cluster.cut_off(controller);
        cluster.crash(controller);
        cluster.controller();
        cluster.run_for(50);
        cluster.settle();
        sizes.expect_no_surplus(cluster);
    });
}

/// The successor may crash too, and so may the next one.
#[test]
fn a_successor_crashes_too() {
    Judge::at_each_step(3, 2, |cluster, step| {
        work(cluster);
        let first = cluster.controller();
        cluster.change(first, Leave(1));
        cluster.deliver(step / 2);
        for _ in 0..3 {
            let controller = cluster.controller();
            cluster.crash(controller);
            cluster.controller();
            let steps = cluster.rng().below(20);
            cluster.deliver(steps);
            begin_work(cluster);
        }
        cluster.recover();
    });
}

/// A successor that is asked for a change deals with the abandoned one too, whether the two are the same or not.
#[test]
fn a_successor_has_a_change_of_its_own() {
    for (abandoned, next) in [(Leave(1), Leave(1)), (Join(4), Leave(1)), (Leave(1), Join(4))] {
        Judge::at_each_step(4, 3, |cluster, step| {
            work(cluster);
            let first = cluster.controller();
            cluster.change(first, abandoned);
            cluster.deliver(step);
            cluster.crash(first);
            let second = cluster.controller();
            change_under_load(cluster, second, next);
            cluster.recover();
        });
    }
}

/// The last messages of a dead controller may arrive long after its successor has started.
#[test]
fn a_dead_controller_has_messages_on_their_way() {
    Judge::at_each_step(3, 2, |cluster, step| {
        work(cluster);
        let first = cluster.controller();
        cluster.change(first, Join(3));
        cluster.deliver(step / 2);
        cluster.delay(first);
        cluster.run_for(1);
        cluster.crash(first);
        let second = cluster.controller();
        cluster.run_for(60);
        if !step.is_multiple_of(2) {
            change_under_load(cluster, second, Leave(1));
        }
        cluster.heal();
        cluster.run_for(1);
        work_with_a_new_layout(cluster);
        cluster.recover();
    });
}

/// A controller that was cut off returns after another one has moved its shards on. It undoes nothing, and its change returns.
#[test]
fn a_controller_returns() {
    Judge::at_each_step(4, 2, |cluster, step| {
        work(cluster);
        let first = cluster.controller();
        cluster.change(first, Join(3));
        cluster.deliver(step);
        cluster.delay(first);
        let second = cluster.start_controller();
        for change in [Leave(1), Join(4), Join(1), Leave(2)] {
            change_under_load(cluster, second, change);
        }
        cluster.heal();
        work(cluster);
        cluster.recover();
    });
}

/// Two controllers that are asked for different changes at about the same time carry out both.
#[test]
fn rivals_have_different_changes() {
    for (one, other) in [(Join(4), Join(5)), (Leave(1), Leave(2)), (Join(4), Leave(1))] {
        Judge::at_each_step(5, 3, |cluster, step| {
            let first = cluster.controller();
            let second = cluster.start_controller();
            work(cluster);
            cluster.change(first, one);
            // Most races are about the first few messages.
            cluster.deliver(if step.is_multiple_of(2) { step / 2 } else { step % 3 });
            cluster.change(second, other);
            begin_work(cluster);
            cluster.recover();
        });
    }
}

/// Two controllers that are asked for the same change carry it out once.
#[test]
fn rivals_have_the_same_change() {
    for change in [Join(3), Leave(1)] {
        Judge::at_each_step(3, 2, |cluster, step| {
            let first = cluster.controller();
            let second = cluster.start_controller();
            work(cluster);
            cluster.change(first, change);
            cluster.deliver(step / 2);
            cluster.change(second, change);
            begin_work(cluster);
            cluster.recover();
        });
    }
}

/// A controller does not take old metadata for proof that its change is made, because a rival may have undone that since.
#[test]
fn a_rival_has_undone_the_last_change() {
    for (change, opposite) in [(Join(3), Leave(3)), (Leave(1), Join(1))] {
        Judge::repeat(3, 2, 3, |cluster| {
            let first = cluster.controller();
            let second = cluster.start_controller();
            change_under_load(cluster, first, change);
            cluster.run_for(30);
            cluster.delay(first);
            let sent = cluster.sent();
            cluster.run_for(10);
            change_under_load(cluster, second, opposite);
            cluster.heal();
            cluster.start(3);
            cluster.change(first, change);
            cluster.redeliver(sent.saturating_sub(20)..sent);
            cluster.recover();
        });
    }
}

/// The service is linearizable in any order of events, with controllers that crash and have rivals.
#[test]
fn controllers_in_any_order() {
    Judge::search(Stage::Controllers, 3, 2, 70);
    Judge::search(Stage::Controllers, 4, 2, 30);
}
