//! A move begins with a learner.

use std::time::Duration;

use proto::eraftpb::{ConfChange, ConfChangeType};
use proto::schedulerpb::{OperatorStatus, PeerStats};

use super::fixture::{World, assert_removes, change_peer, conf_change, is_remove_from};
use crate::cluster::region::RegionInfo;
use crate::schedule::controller::Command;
use crate::schedule::operator::{Kind, Step};

/// Executes a command, which must start the replacement of the peer on `store`.
fn start_replacement(mut region: RegionInfo, command: &Command, store: u64) -> RegionInfo {
    let change = command.message.change_peer.as_ref().unwrap();
    assert_eq!(change.replaces.as_ref(), region.peer_on(store), "{command:?}");
    change_peer(&mut region.meta, &conf_change(change), change.peer.unwrap());
    region
}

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
    let command = world.dispatch(&region).unwrap();
    let region = start_replacement(region, &command, 3);
    assert_eq!(world.dispatch(&region), None);
    (world, region)
}

#[test]
fn leader_completes_a_move_without_further_commands() {
    let (mut world, mut region) = moving();
    let mut next = Some((ConfChangeType::AddNode, *region.peer_on(4).unwrap()));
    while let Some((kind, peer)) = next {
        assert!(world.core.controller.get(1).is_some());
        change_peer(&mut region.meta, &ConfChange::new(kind, peer.id), peer);
        assert_eq!(world.dispatch(&region), None);
        assert!(world.repair(&region).is_none());
        next = region.meta.next_replacement_change();
    }
    let (_, status) = world.core.controller.status(1, world.now).unwrap();
    assert_eq!(status, OperatorStatus::Success);
}

/// Store 3 has been down for long, and a learner on store 4 is being filled.
fn repairing() -> (World, RegionInfo) {
    let mut world = World::new(3);
    (1..=4).for_each(|store| world.holds(store, 1));
    world.put_new(1, &[1, 2, 3]);
    world.silence(3, Duration::from_hours(1));
    let command = world.tick().remove(0);
    let region = start_replacement(world.known(1), &command, 3);
    assert_eq!(world.dispatch(&region), None);
    assert_eq!(world.tick(), []);
    (world, region)
}

#[test]
fn down_replica_that_returns_in_time_is_kept() {
    let (mut world, _) = repairing();
    world.holds(3, 1);
    assert!(is_remove_from(&world.tick()[0], 4));
}

#[test]
fn replacement_of_a_down_replica_continues_without_its_operator() {
    let (mut world, region) = repairing();
    world.core.controller.cancel(1, world.now);
    assert!(world.repair(&region).is_none());
    world.holds(3, 1);
    assert_removes(world.repair(&region), Kind::REPLICA, 4);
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
    assert!(world.repair(&region).is_none(), "the learner replaces that peer");
    world.state(3, proto::metapb::StoreState::Up);
    world.state(2, proto::metapb::StoreState::Offline);
    assert_removes(world.repair(&region), Kind::REPLICA, 4);
}

/// Reports a region whose leader does not hear the peer on `store`.
fn report_silent(world: &mut World, mut region: RegionInfo, store: u64) {
    region.down.push(PeerStats { peer: region.peer_on(store).copied(), down_seconds: 60 });
    world.core.region_heartbeat(region, world.now).unwrap();
}

#[test]
fn a_repair_avoids_a_store_whose_learner_was_silent() {
    let (mut world, region) = moving();
    world.holds(3, 5);
    world.holds(5, 3);
    let short = world.region(2, &[1, 2]);
    let target = |world: &mut World| {
        let step = world.repair(&short).unwrap().steps()[0];
        let Step::AddPeer { store, .. } = step else { panic!("{step:?}") };
        store
    };
    assert_eq!(target(&mut world), 4);
    report_silent(&mut world, region, 4);
    world.holds(3, 5);
    world.holds(4, 0);
    assert_ne!(target(&mut world), 4);
    world.pass(Duration::from_mins(10));
    assert_eq!(target(&mut world), 4);
}
