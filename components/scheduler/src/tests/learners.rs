//! A move begins with a learner.

use std::time::Duration;

use super::fixture::{World, assert_removes, done, is_remove_from};
use crate::cluster::region::RegionInfo;
use crate::schedule::operator::Kind;

/// A peer moves from store 3 to store 4, and is still a learner.
fn moving() -> (World, RegionInfo) {
    let mut world = World::new(3);
    for store in 1..=4 {
        world.holds(store, 5 - store);
    }
    world.put_new(1, &[1, 2, 3]);
    let region = world.known(1);
    let operator = world.view().move_peer("test", &region, 3, (4, 9), Kind::BALANCE).unwrap();
    assert!(world.add(operator));
    let mut region = done(&region, &world.dispatch(&region).unwrap().message);
    region.meta.learners.push(9);
    assert_eq!(world.dispatch(&region), None);
    (world, region)
}

#[test]
fn the_old_peer_is_removed_after_the_promotion() {
    let (mut world, mut region) = moving();
    region.meta.learners.clear();
    region.meta.region_epoch = Some(region.epoch().after_peer_change());
    assert!(is_remove_from(&world.dispatch(&region).unwrap(), 3));
}

#[test]
fn another_change_is_not_taken_for_the_promotion() {
    let (mut world, mut region) = moving();
    region.meta.peers.remove(1);
    region.meta.region_epoch = Some(region.epoch().after_peer_change());
    assert!(world.dispatch(&region).is_none() && world.core.controller.get(1).is_none());
}

#[test]
fn a_learner_that_dies_is_removed_within_seconds() {
    let (mut world, region) = moving();
    world.silence(4, Duration::from_secs(30));
    assert_eq!(world.dispatch(&region), None);
    assert!(world.core.controller.get(1).is_none());
    assert!(is_remove_from(&world.tick()[0], 4));
}

#[test]
fn no_voter_is_removed_in_favour_of_a_learner() {
    let (mut world, region) = moving();
    world.state(3, proto::metapb::StoreState::Offline);
    assert_removes(world.repair(&region), Kind::REPLICA, 4);
}
