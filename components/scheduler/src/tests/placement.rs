//! Which stores get peers and leaders: zones, hosts, bytes, free space and calls.

use proto::metapb;
use proto::schedulerpb::{HotRegion, StoreStats};

use super::fixture::{World, assert_adds, assert_moves, assert_removes, assert_transfers};
use crate::cluster::stores::Store;
use crate::schedule::operator::{Kind, Operator, Step};

/// Creates stores from 1 on, each with `zone/host` and a number of regions.
fn stores(all: &[(&str, u64)]) -> World {
    let mut world = World::new(3);
    for (id, &(labels, regions)) in (1..).zip(all) {
        world.holds(id, regions);
        let (zone, host) = labels.split_once('/').unwrap_or((labels, ""));
        let meta = &mut store(&mut world, id).meta;
        meta.zone = zone.to_owned();
        meta.host = host.to_owned();
    }
    world
}

fn store(world: &mut World, id: u64) -> &mut Store {
    world.core.cluster.stores.get_mut(id).unwrap()
}

fn repair(world: &mut World, stores: &[u64]) -> Option<Operator> {
    let region = world.region(1, stores);
    world.repair(&region)
}

#[test]
fn repairs_prefer_another_zone_to_an_emptier_store() {
    let mut world = stores(&[("a", 1), ("a", 2), ("b", 5), ("b", 0), ("c", 9), ("c", 8)]);
    assert_adds(repair(&mut world, &[1, 3]), Kind::REPLICA, 6);
    assert_removes(repair(&mut world, &[1, 2, 3, 5]), Kind::REPLICA, 2);
    assert_moves(repair(&mut world, &[1, 2, 3]), Kind::REPLICA, 2, 6);
    assert!(repair(&mut world, &[1, 3, 5]).is_none());
    world.state(5, metapb::StoreState::Offline);
    assert_moves(repair(&mut world, &[1, 3, 5]), Kind::REPLICA, 5, 6);
}

#[test]
fn suspect_store_is_the_last_choice_but_does_not_leave_its_zone_empty() {
    let mut world = stores(&[("a", 1), ("a", 2), ("b", 5), ("b", 0), ("c", 0), ("c", 8)]);
    store(&mut world, 5).learner_silent_at = Some(world.now);
    assert_moves(repair(&mut world, &[1, 2, 3]), Kind::REPLICA, 2, 6);
    store(&mut world, 6).learner_silent_at = Some(world.now);
    assert_moves(repair(&mut world, &[1, 2, 3]), Kind::REPLICA, 2, 5);
}

#[test]
fn with_too_few_zones_a_region_gets_all_replicas_on_different_hosts() {
    let mut world = stores(&[("a/1", 1), ("a/1", 0), ("a/2", 9), ("b/1", 5)]);
    assert_adds(repair(&mut world, &[1, 4]), Kind::REPLICA, 3);
    assert_moves(repair(&mut world, &[1, 2, 4]), Kind::REPLICA, 1, 3);
    assert!(repair(&mut world, &[1, 3, 4]).is_none());
}

#[test]
fn no_move_brings_replicas_together() {
    let mut world = stores(&[("a", 30), ("b", 20), ("c", 10), ("c", 0)]);
    world.put_new(1, &[1, 2, 3]);
    assert_moves(world.balance_region(), Kind::BALANCE, 3, 4);
    let rejected = world.core.move_peer(1, (1, 4), world.now).unwrap_err().to_string();
    assert!(rejected.contains("zone"), "{rejected}");
    world.core.scatter(1, None, world.now).unwrap();
    let steps = world.core.controller.get(1).unwrap().steps();
    let removed = [1, 2, 3].map(|store| steps.contains(&Step::RemovePeer { store }));
    assert_eq!(removed, [false, false, true]);
}

#[test]
fn move_is_rejected_during_a_replacement() {
    let mut world = stores(&[("a", 0), ("b", 0), ("c", 0), ("b", 0), ("a", 0)]);
    let mut region = world.region(1, &[1, 2, 3, 4]);
    let peers = &region.meta.peers;
    let replacement = metapb::Replacement { outgoing: peers[1].id, incoming: peers[3].id };
    region.meta.replacement = Some(replacement);
    world.put(region);
    // Store 4 shares its zone only until store 2 has left. Store 5 would share zone a for good.
    let rejection = world.core.move_peer(1, (4, 5), world.now).unwrap_err().to_string();
    assert!(rejection.contains("membership change"), "{rejection}");
}

#[test]
fn a_merge_keeps_the_replicas_apart() {
    let mut world = stores(&[("a", 0), ("b", 0), ("c", 0), ("a", 0), ("b", 0)]);
    world.put_new(1, &[4, 1, 3]);
    world.put_new(2, &[3, 2, 1]);
    assert!(world.core.merge(2, world.now).unwrap_err().to_string().contains("zone"));
    world.put_new(1, &[4, 5, 3]);
    let first = world.core.merge(2, world.now).unwrap().unwrap();
    assert_eq!(first.message.change_peer.unwrap().peer.unwrap().store_id, 4);
    let mut steps = world.core.controller.get(2).unwrap().steps().iter();
    let removal = steps.find(|step| matches!(step, Step::RemovePeer { .. }));
    assert_eq!(removal, Some(&Step::RemovePeer { store: 1 }));
}

#[test]
fn a_new_store_needs_a_zone_if_all_others_have_one_and_a_restart_changes_it() {
    let world = stores(&[("a", 0), ("bb", 0)]);
    let register = |id: u64, zone: &str| {
        let address = format!("s{id}");
        let zone = zone.to_owned();
        let wanted = metapb::Store { id, address, zone, ..Default::default() };
        world.core.cluster.stores.registered(&wanted)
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
        let mut world = stores(&[("", 10), ("", 10)]);
        world.set_replicas(1);
        world.put_new(1, &[1]);
        for (id, [mib, disk, free]) in [(1, first), (2, second)] {
            let store = store(&mut world, id);
            store.load.region_mib = mib;
            let stats = store.stats.get_or_insert_default();
            stats.capacity = disk << 30;
            stats.available = free << 30;
        }
        assert_eq!(world.balance_region().is_some(), moves, "{first:?} {second:?}");
    }
}

fn heat(world: &mut World, store_id: u64, regions: &[(u64, u64)]) {
    let calls = regions.iter().map(|(_, calls)| calls).sum();
    let hot = regions.iter().map(|&(region_id, calls)| HotRegion { region_id, calls });
    let stats = StoreStats { store_id, calls, hot_regions: hot.collect(), ..Default::default() };
    world.core.store_heartbeat(stats, world.now).unwrap();
}

#[test]
fn a_hot_key_stays_and_other_hot_leaders_leave_its_store_for_good() {
    let mut world = stores(&[("", 2), ("", 2)]);
    world.set_replicas(2);
    world.put_new(1, &[1, 2]);
    world.put_new(2, &[1, 2]);
    heat(&mut world, 1, &[(1, 9000)]);
    assert!(world.core.context(world.now).spread_hot_leaders().is_empty());
    heat(&mut world, 1, &[(1, 9000), (2, 2000)]);
    assert_eq!(world.tick().len(), 1);
    assert_transfers(world.core.controller.get(2).cloned(), 1, 2);
    let moved = world.region(2, &[2, 1]);
    world.dispatch(&moved);
    world.leads(2, 9);
    assert!(world.balance_leader().is_none(), "only the old store knows that it is hot");
    heat(&mut world, 1, &[(1, 9000)]);
    assert_transfers(world.balance_leader(), 2, 1);
}
