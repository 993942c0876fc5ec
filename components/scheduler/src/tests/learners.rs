//! A move begins with a learner.

use std::time::Duration;

use proto::eraftpb::{ConfChange, ConfChangeType};
use proto::schedulerpb::{OperatorStatus, PeerStats};
use proto::{PeerId, RegionId, StoreId};

use super::fixture::{Fixture, assert_removes, change_peer, conf_change, is_remove_from};
use crate::cluster::region::RegionInfo;
use crate::schedule::controller::Command;
use crate::schedule::operator::{Kind, Step};

/// Executes a command, which must start the replacement of the peer on `store`.
fn start_replacement(mut region: RegionInfo, command: &Command, store: u64) -> RegionInfo {
    let change = command.message.change_peer.as_ref().unwrap();
    assert_eq!(change.replaces.as_ref(), region.peer_on(StoreId::new(store)), "{command:?}");
    change_peer(&mut region.meta, &conf_change(change), change.peer.unwrap());
    region
}

/// A peer moves from store 3 to store 4, and is still a learner.
fn moving() -> (Fixture, RegionInfo) {
    let mut fixture = Fixture::new(3);
    for store in 1..=4 {
        fixture.set_regions(store, 5 - store);
    }
    fixture.put_new(1, &[1, 2, 3]);
    let region = fixture.known(1);
    let operator = fixture
        .view()
        .move_peer(
            "test",
            &region,
            StoreId::new(3),
            (StoreId::new(4), PeerId::new(9)),
            Kind::BALANCE,
        )
        .unwrap();
    assert!(fixture.add(operator));
    let command = fixture.dispatch(&region).unwrap();
    let region = start_replacement(region, &command, 3);
    assert_eq!(fixture.dispatch(&region), None);
    (fixture, region)
}

#[test]
fn leader_completes_a_move_without_further_commands() {
    let (mut fixture, mut region) = moving();
    let mut next = Some((ConfChangeType::AddNode, *region.peer_on(StoreId::new(4)).unwrap()));
    while let Some((kind, peer)) = next {
        assert!(fixture.core.controller.get(RegionId::new(1)).is_some());
        change_peer(&mut region.meta, &ConfChange::new(kind, peer.id), peer);
        assert_eq!(fixture.dispatch(&region), None);
        assert!(fixture.repair(&region).is_none());
        next = region.meta.next_replacement_change();
    }
    let (_, status) = fixture.core.controller.status(RegionId::new(1), fixture.now).unwrap();
    assert_eq!(status, OperatorStatus::Success);
}

/// Store 3 has been down for long, and a learner on store 4 is catching up.
fn repairing() -> (Fixture, RegionInfo) {
    let mut fixture = Fixture::new(3);
    (1..=4).for_each(|store| fixture.set_regions(store, 1));
    fixture.put_new(1, &[1, 2, 3]);
    fixture.set_down_for(3, Duration::from_hours(1));
    let command = fixture.tick().remove(0);
    let region = start_replacement(fixture.known(1), &command, 3);
    assert_eq!(fixture.dispatch(&region), None);
    assert_eq!(fixture.tick(), []);
    (fixture, region)
}

#[test]
fn down_replica_that_returns_in_time_is_kept() {
    let (mut fixture, _) = repairing();
    fixture.set_regions(3, 1);
    assert!(is_remove_from(&fixture.tick()[0], 4));
}

#[test]
fn replacement_of_a_down_replica_continues_without_its_operator() {
    let (mut fixture, region) = repairing();
    fixture.core.controller.cancel(RegionId::new(1), fixture.now);
    assert!(fixture.repair(&region).is_none());
    fixture.set_regions(3, 1);
    assert_removes(fixture.repair(&region), Kind::REPLICA, 4);
}

#[test]
fn another_change_is_not_taken_for_the_promotion() {
    let (mut fixture, mut region) = moving();
    region.meta.peers.remove(1);
    region.meta.region_epoch = Some(region.epoch().after_peer_change());
    assert!(
        fixture.dispatch(&region).is_none()
            && fixture.core.controller.get(RegionId::new(1)).is_none()
    );
}

#[test]
fn a_learner_that_dies_is_removed_within_seconds() {
    let (mut fixture, region) = moving();
    fixture.set_down_for(4, Duration::from_secs(30));
    assert_eq!(fixture.dispatch(&region), None);
    assert!(fixture.core.controller.get(RegionId::new(1)).is_none());
    assert!(is_remove_from(&fixture.tick()[0], 4));
}

#[test]
fn voter_is_not_removed_instead_of_a_learner() {
    let (mut fixture, region) = moving();
    fixture.state(3, proto::metapb::StoreState::Offline);
    assert!(fixture.repair(&region).is_none(), "the learner replaces that peer");
    fixture.state(3, proto::metapb::StoreState::Up);
    fixture.state(2, proto::metapb::StoreState::Offline);
    assert_removes(fixture.repair(&region), Kind::REPLICA, 4);
}

/// Reports a region whose leader gets no response from the peer on `store`.
fn report_unresponsive(fixture: &mut Fixture, mut region: RegionInfo, store: u64) {
    region
        .down
        .push(PeerStats { peer: region.peer_on(StoreId::new(store)).copied(), down_seconds: 60 });
    fixture.core.region_heartbeat(region, fixture.now).unwrap();
}

#[test]
fn repair_avoids_a_store_with_an_unresponsive_learner() {
    let (mut fixture, region) = moving();
    fixture.set_regions(3, 5);
    fixture.set_regions(5, 3);
    let short = fixture.region(2, &[1, 2]);
    let target = |fixture: &mut Fixture| {
        let step = fixture.repair(&short).unwrap().steps()[0];
        let Step::AddPeer { store, .. } = step else { panic!("{step:?}") };
        store
    };
    assert_eq!(target(&mut fixture), StoreId::new(4));
    report_unresponsive(&mut fixture, region, 4);
    fixture.set_regions(3, 5);
    fixture.set_regions(4, 0);
    assert_ne!(target(&mut fixture).get(), 4);
    fixture.pass(Duration::from_mins(10));
    assert_eq!(target(&mut fixture), StoreId::new(4));
}

#[test]
fn a_learner_that_responds_but_never_catches_up_counts_as_a_failure() {
    let (mut fixture, region) = moving();
    for has_failed in [false, true] {
        fixture.pass(Duration::from_mins(3));
        fixture.core.region_heartbeat(region.clone(), fixture.now).unwrap();
        let store = fixture.core.cluster.stores.get(StoreId::new(4)).unwrap();
        assert_eq!(store.has_recent_learner_failure(fixture.now), has_failed);
    }
}
