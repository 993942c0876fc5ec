//! Which stores get peers and leaders: zones, hosts, bytes and free space.

use proto::metapb;
use proto::{RegionId, StoreId};

use super::fixture::{Fixture, assert_adds, assert_moves, assert_removes};
use crate::cluster::stores::Store;
use crate::schedule::operator::{Kind, Operator, Step};

/// Creates stores from 1 on, each with `zone/host` and a number of regions.
fn stores(all: &[(&str, u64)]) -> Fixture {
    let mut fixture = Fixture::new(3);
    for (id, &(labels, regions)) in (1..).zip(all) {
        fixture.set_regions(id, regions);
        let (zone, host) = labels.split_once('/').unwrap_or((labels, ""));
        let meta = &mut store(&mut fixture, id).meta;
        meta.zone = zone.to_owned();
        meta.host = host.to_owned();
    }
    fixture
}

fn store(fixture: &mut Fixture, id: u64) -> &mut Store {
    fixture.core.cluster.stores.get_mut(StoreId::new(id)).unwrap()
}

fn repair(fixture: &mut Fixture, stores: &[u64]) -> Option<Operator> {
    let region = fixture.region(1, stores);
    fixture.repair(&region)
}

#[test]
fn repairs_prefer_another_zone_to_an_emptier_store() {
    let mut fixture = stores(&[("a", 1), ("a", 2), ("b", 5), ("b", 0), ("c", 9), ("c", 8)]);
    assert_adds(repair(&mut fixture, &[1, 3]), Kind::REPLICA, 6);
    assert_removes(repair(&mut fixture, &[1, 2, 3, 5]), Kind::REPLICA, 2);
    assert_moves(repair(&mut fixture, &[1, 2, 3]), Kind::REPLICA, 2, 6);
    assert!(repair(&mut fixture, &[1, 3, 5]).is_none());
    fixture.state(5, metapb::StoreState::Offline);
    assert_moves(repair(&mut fixture, &[1, 3, 5]), Kind::REPLICA, 5, 6);
}

#[test]
fn suspect_store_is_the_last_choice_but_does_not_leave_its_zone_empty() {
    let mut fixture = stores(&[("a", 1), ("a", 2), ("b", 5), ("b", 0), ("c", 0), ("c", 8)]);
    store(&mut fixture, 5).learner_failed_at = Some(fixture.now);
    assert_moves(repair(&mut fixture, &[1, 2, 3]), Kind::REPLICA, 2, 6);
    store(&mut fixture, 6).learner_failed_at = Some(fixture.now);
    assert_moves(repair(&mut fixture, &[1, 2, 3]), Kind::REPLICA, 2, 5);
}

#[test]
fn with_too_few_zones_a_region_gets_all_replicas_on_different_hosts() {
    let mut fixture = stores(&[("a/1", 1), ("a/1", 0), ("a/2", 9), ("b/1", 5)]);
    assert_adds(repair(&mut fixture, &[1, 4]), Kind::REPLICA, 3);
    assert_moves(repair(&mut fixture, &[1, 2, 4]), Kind::REPLICA, 1, 3);
    assert!(repair(&mut fixture, &[1, 3, 4]).is_none());
}

#[test]
fn no_move_brings_replicas_together() {
    let mut fixture = stores(&[("a", 30), ("b", 20), ("c", 10), ("c", 0)]);
    fixture.put_new(1, &[1, 2, 3]);
    assert_moves(fixture.balance_region(), Kind::BALANCE, 3, 4);
    let rejected = fixture
        .core
        .move_peer(RegionId::new(1), StoreId::new(1), StoreId::new(4), fixture.now)
        .unwrap_err()
        .to_string();
    assert!(rejected.contains("zone"), "{rejected}");
    fixture.core.scatter(RegionId::new(1), None, fixture.now).unwrap();
    let steps = fixture.core.controller.get(RegionId::new(1)).unwrap().steps();
    let removed =
        [1, 2, 3].map(|store| steps.contains(&Step::RemovePeer { store: StoreId::new(store) }));
    assert_eq!(removed, [false, false, true]);
}

#[test]
fn move_is_rejected_during_a_replacement() {
    let mut fixture = stores(&[("a", 0), ("b", 0), ("c", 0), ("b", 0), ("a", 0)]);
    let mut region = fixture.region(1, &[1, 2, 3, 4]);
    let peers = &region.meta.peers;
    let replacement = metapb::Replacement { outgoing: peers[1].id, incoming: peers[3].id };
    region.meta.replacement = Some(replacement);
    fixture.put(region);
    // Store 4 shares its zone only until store 2 has left. Store 5 would share zone a permanently.
    let rejection = fixture
        .core
        .move_peer(RegionId::new(1), StoreId::new(4), StoreId::new(5), fixture.now)
        .unwrap_err()
        .to_string();
    assert!(rejection.contains("membership change"), "{rejection}");
}

#[test]
fn a_merge_keeps_the_replicas_apart() {
    let mut fixture = stores(&[("a", 0), ("b", 0), ("c", 0), ("a", 0), ("b", 0)]);
    fixture.put_new(1, &[4, 1, 3]);
    fixture.put_new(2, &[3, 2, 1]);
    assert!(
        fixture.core.merge(RegionId::new(2), fixture.now).unwrap_err().to_string().contains("zone")
    );
    fixture.put_new(1, &[4, 5, 3]);
    let first = fixture.core.merge(RegionId::new(2), fixture.now).unwrap().unwrap();
    assert_eq!(first.message.change_peer.unwrap().peer.unwrap().store_id, 4);
    let mut steps = fixture.core.controller.get(RegionId::new(2)).unwrap().steps().iter();
    let removal = steps.find(|step| matches!(step, Step::RemovePeer { .. }));
    assert_eq!(removal, Some(&Step::RemovePeer { store: StoreId::new(1) }));
}

#[test]
fn zone_is_required_if_all_others_have_one_and_can_change() {
    let fixture = stores(&[("a", 0), ("bb", 0)]);
    let register = |id: u64, zone: &str| {
        let address = format!("s{id}");
        let zone = zone.to_owned();
        let wanted = metapb::Store { id, address, zone, ..Default::default() };
        fixture.core.cluster.stores.registered(&wanted)
    };
    assert!(register(3, "").unwrap_err().to_string().contains("--labels"));
    assert_eq!(register(2, "b").unwrap().zone, "b");
}

#[test]
fn balancing_weighs_bytes_disks_and_free_space() {
    // MiB of ten regions, GiB of the disk, and free GiB.
    for (first, second, moves) in [
        ([100, 100, 90], [100, 100, 30], false),
        ([900, 100, 90], [100, 100, 90], true),
        ([100, 100, 90], [100, 200, 90], true),
        ([900, 100, 90], [100, 100, 15], false),
        ([100, 100, 15], [900, 100, 90], false),
        ([100, 100, 9], [900, 100, 90], true),
        ([100, 100, 9], [900, 100, 15], false),
        ([100, 100, 7], [900, 100, 15], true),
        ([100, 100, 0], [900, 100, 15], true),
        ([100, 1000, 0], [900, 1000, 2], true),
        ([900, 100, 0], [100, 100, 0], false),
        ([900, 100, 9], [100, 100, 9], true),
    ] {
        let mut fixture = stores(&[("", 10), ("", 10)]);
        fixture.set_replicas(1);
        fixture.put_new(1, &[1]);
        for (id, [mib, disk, free]) in [(1, first), (2, second)] {
            let store = store(&mut fixture, id);
            store.load.region_mib = mib;
            let stats = store.stats.get_or_insert_default();
            stats.capacity = disk << 30;
            stats.available = free << 30;
        }
        assert_eq!(fixture.balance_region().is_some(), moves, "{first:?} {second:?}");
    }
}

#[test]
fn a_store_gets_no_replica_that_would_make_its_disk_almost_full() {
    for (disk_mib, free_mib, fits) in
        [(100_000, 1600, false), (100_000, 1700, true), (2000, 1050, false), (2000, 1150, true)]
    {
        let mut fixture = stores(&[("", 10), ("", 0)]);
        // The first store is almost full, so it gives its replicas to any store with room.
        for (id, free_mib) in [(1, 0), (2, free_mib)] {
            let stats = store(&mut fixture, id).stats.get_or_insert_default();
            stats.capacity = disk_mib << 20;
            stats.available = free_mib << 20;
        }
        let mut region = fixture.region(1, &[1]);
        region.size_mib = 300;
        assert_eq!(fixture.repair(&region).is_some(), fits, "a repair, {free_mib} MiB free");

        fixture.set_replicas(1);
        fixture.put(region);
        assert_eq!(fixture.balance_region().is_some(), fits, "a move, {free_mib} MiB free");
    }
}
