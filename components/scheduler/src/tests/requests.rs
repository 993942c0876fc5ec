//! What administrators ask for: scattering a region, and moving a peer.

use super::fixture::{World, done, is_add_on};
use crate::error::Error;
use crate::schedule::controller::Command;

/// Carries out the commands for region 1, and returns its stores.
fn carry_out(world: &mut World, mut next: Option<Command>) -> Vec<u64> {
    let mut region = world.known(1);
    while let Some(command) = next {
        region = done(&region, &command.message);
        next = world.dispatch(&region);
    }
    let mut stores: Vec<u64> = region.stores().collect();
    stores.sort_unstable();
    stores
}

#[test]
fn a_region_is_scattered_to_where_less_is() {
    let mut world = World::new(3);
    for (store, regions) in [(1, 20), (2, 20), (3, 20), (4, 1), (5, 1), (6, 30)] {
        world.holds(store, regions);
    }
    world.put_new(1, &[1, 2, 3]);
    let command = world.core.scatter(1, None, world.now).unwrap().unwrap();
    assert!(is_add_on(&command, 4), "{command:?}");
    assert_eq!(carry_out(&mut world, Some(command)), [3, 4, 5]);
    let unknown = world.core.scatter(9, None, world.now);
    assert!(matches!(unknown, Err(Error::RegionNotFound(Some(9)))), "{unknown:?}");
    let short = world.region(2, &[1, 2]);
    world.put(short);
    assert!(world.core.scatter(2, None, world.now).is_err(), "it is being repaired");
}

#[test]
fn an_administrator_moves_a_peer() {
    let mut world = World::new(3);
    for store in 1..=5 {
        world.holds(store, 10);
    }
    world.down(5);
    world.put_new(1, &[1, 2, 3]);
    let rejections = [
        (9, (1, 4), "region not found: 9"),
        (1, (4, 5), "region 1 has no peer on store 4"),
        (1, (1, 2), "region 1 already has a peer on store 2"),
        (1, (1, 5), "store 5 cannot get a peer now"),
    ];
    for (region, stores, reason) in rejections {
        let rejected = world.core.move_peer(region, stores, world.now).unwrap_err().to_string();
        assert!(rejected.contains(reason), "{rejected}");
    }
    let next = world.core.move_peer(1, (1, 4), world.now).unwrap();
    assert!(world.core.move_peer(1, (2, 4), world.now).is_err(), "it has an operator");
    assert_eq!(carry_out(&mut world, next), [2, 3, 4], "the leader has moved, too");
}
