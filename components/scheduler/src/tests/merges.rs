//! Which regions the scheduler merges, and how.

use std::time::Duration;

use bytes::Bytes;
use proto::metapb::{MergeState, RegionEpoch};
use proto::schedulerpb::{OperatorStatus, StoreStats};

use super::fixture::{World, done};
use crate::cluster::region::RegionInfo;
use crate::id::Ids;
use crate::schedule::config::Config;
use crate::schedule::controller::Command;

const PAUSE: Duration = Duration::from_mins(10);

/// Returns small regions, numbered from 1, whose pause is over. Only the merge checker creates operators.
fn small_regions(count: u64) -> World {
    let config = Config {
        leader_schedule_limit: 0,
        region_schedule_limit: 0,
        replica_schedule_limit: 0,
        merge_schedule_limit: 2,
        ..Config::default()
    };
    let mut world = World::with(3, config);
    for store in 1..=5 {
        world.holds(store, 0);
    }
    for id in 1..=count {
        let region = RegionInfo { size: 10, split_size: 100, ..world.region(id, &[1, 2, 3]) };
        world.core.region_heartbeat(region, world.now).unwrap();
    }
    // The heartbeats have shown ids beyond the reserved ones.
    world.core.ids = Ids::after(2_000_000);
    world.core.ids.extended(2_001_000);
    assert!(merges(&mut world).is_empty(), "the regions may just have been split");
    world.pass(PAUSE);
    world
}

/// Sends a heartbeat with a change.
fn report(world: &mut World, id: u64, change: impl FnOnce(&mut RegionInfo)) -> Option<Command> {
    let mut region = world.known(id);
    change(&mut region);
    world.core.region_heartbeat(region, world.now).unwrap().1
}

/// Returns target and source of the merges that the next patrol asks for.
fn merges(world: &mut World) -> Vec<(u64, u64)> {
    world.pass(Duration::from_millis(100));
    // The last region has an end, so every other patrol finds no region.
    let mut commands = world.tick();
    world.pass(Duration::from_millis(100));
    commands.extend(world.tick());
    let pair = |it: Command| (it.message.merge.unwrap().target.unwrap().id, it.message.region_id);
    commands.into_iter().map(pair).collect()
}

fn status(world: &World, id: u64) -> OperatorStatus {
    world.core.controller.status(id, world.now).unwrap().1
}

#[test]
fn regions_merge_in_pairs_up_to_the_limit_and_again_without_a_pause() {
    let mut world = small_regions(6);
    assert_eq!(merges(&mut world), [(1, 2), (3, 4)]);
    for id in [1, 3] {
        let source = world.known(id + 1);
        report(&mut world, id, |target| {
            target.meta.end_key = source.meta.end_key.clone();
            target.meta.region_epoch = Some(RegionEpoch::new(3, 3));
        });
        assert_eq!(status(&world, id + 1), OperatorStatus::Success);
        assert!(world.core.region_heartbeat(source, world.now).is_err(), "a late heartbeat");
    }
    assert_eq!(merges(&mut world), [(1, 3), (5, 6)]);
}

#[test]
fn no_region_merges_that_is_large_or_unmeasured_or_unhealthy_or_just_split() {
    let changes: [fn(&mut RegionInfo); 5] = [
        |region| region.size = 40,
        |region| region.split_size = 0,
        |region| region.pending.push(region.meta.peers[1]),
        |region| region.meta.region_epoch = Some(region.epoch().after_split()),
        |region| region.meta.merge = Some(MergeState::default()),
    ];
    for (case, change) in changes.into_iter().enumerate() {
        for id in [1, 2] {
            let mut world = small_regions(2);
            report(&mut world, id, change);
            assert!(merges(&mut world).is_empty(), "case {case}, region {id}");
        }
    }
}

#[test]
fn a_fence_stays_as_long_as_the_raw_boundary_behind_it() {
    let mut world = small_regions(4);
    let at = |key: &[u8]| Bytes::from(codec::boundary::at(key));
    let boundaries = [Bytes::new(), at(b"u"), Bytes::from("user00005"), at(b"v"), Bytes::new()];
    let regions = [1, 2, 3, 4].map(|id| world.known(id));
    for (mut region, range) in regions.into_iter().zip(boundaries.windows(2)) {
        region.meta.start_key = range[0].clone();
        region.meta.end_key = range[1].clone();
        world.put(region);
    }
    for id in [2, 4] {
        let rejected = world.core.merge(id, world.now).unwrap_err().to_string();
        assert!(rejected.contains("fences off"), "{rejected}");
    }
    assert_eq!(merges(&mut world), [(2, 3)]);
    report(&mut world, 2, |target| target.meta.end_key = at(b"v"));
    assert_eq!(merges(&mut world), [(1, 2)]);
}

#[test]
fn the_source_first_moves_to_the_stores_of_the_target() {
    let mut world = small_regions(1);
    world.put_new(2, &[4, 5, 1]);
    let mut command = world.core.merge(2, world.now).unwrap().unwrap();
    while command.message.merge.is_none() {
        command = report(&mut world, 2, |source| *source = done(source, &command.message)).unwrap();
        assert!((3..=4).contains(&world.known(2).meta.peers.len()));
    }
    assert_eq!(world.known(2).stores().collect::<Vec<_>>(), [1, 2, 3]);
}

#[test]
fn a_merge_that_was_rolled_back_is_repeated_only_after_the_pause() {
    let mut world = small_regions(2);
    assert_eq!(merges(&mut world), [(1, 2)]);
    let steps = [
        (2, Some(MergeState::default()), OperatorStatus::Running),
        (3, None, OperatorStatus::Cancel),
    ];
    for (version, merge, expected) in steps {
        let command = report(&mut world, 2, |source| {
            source.meta.merge = merge;
            source.meta.region_epoch = Some(RegionEpoch::new(1, version));
        });
        assert_eq!((command, status(&world, 2)), (None, expected));
    }
    assert!(merges(&mut world).is_empty());
    world.pass(PAUSE);
    assert_eq!(merges(&mut world), [(1, 2)]);
}

#[test]
fn a_merge_is_canceled_when_a_store_fails_or_the_target_changes() {
    let events: [fn(&mut World); 3] = [
        |world| world.down(3),
        |world| world.put_new(1, &[1, 2, 4]),
        |world| drop(report(world, 1, |target| target.meta.id = 9)),
    ];
    for event in events {
        let mut world = small_regions(2);
        assert_eq!(merges(&mut world), [(1, 2)]);
        event(&mut world);
        assert_eq!(report(&mut world, 2, |_| ()), None);
        assert_eq!(status(&world, 2), OperatorStatus::Cancel);
    }
}

#[test]
fn the_balancer_does_not_move_the_target_away() {
    let mut world = small_regions(2);
    assert!(world.balance_region().is_some());
    assert_eq!(merges(&mut world), [(1, 2)]);
    assert!(world.balance_region().is_none());
}

#[test]
fn a_hot_region_is_not_merged() {
    let mut world = small_regions(4);
    let stats = world.core.cluster.stores.get_mut(1).unwrap().stats.get_or_insert_default();
    stats.hot_regions.push(proto::schedulerpb::HotRegion { region_id: 2, calls: 1000 });
    assert_eq!(merges(&mut world), [(3, 4)]);
}

#[test]
fn no_merge_starts_while_a_store_is_slow_or_full() {
    let slow = StoreStats { is_slow: true, ..StoreStats::default() };
    let full = StoreStats { capacity: 1 << 40, available: 0, ..StoreStats::default() };
    for stats in [slow, full] {
        let mut world = small_regions(2);
        world.core.cluster.stores.get_mut(3).unwrap().stats = Some(stats);
        assert!(merges(&mut world).is_empty());
        assert!(world.core.merge(2, world.now).is_err());
        world.core.cluster.stores.get_mut(3).unwrap().stats = None;
        assert_eq!(merges(&mut world), [(1, 2)]);
    }
}

#[test]
fn the_pause_grows_with_each_rollback() {
    let mut world = small_regions(2);
    for (attempt, minutes) in (1..).zip([10, 10, 10, 10, 10, 16, 32, 64, 128, 128]) {
        assert_eq!(merges(&mut world), [(1, 2)]);
        let epoch = RegionEpoch::new(1, 1 + 2 * attempt);
        report(&mut world, 2, |source| source.meta.region_epoch = Some(epoch));
        for _ in 1..minutes {
            world.pass(Duration::from_mins(1));
        }
        assert!(merges(&mut world).is_empty(), "attempt {attempt}");
        world.pass(Duration::from_mins(1));
    }
}
