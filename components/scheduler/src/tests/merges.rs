//! Which regions the scheduler merges, and how.

use std::time::Duration;

use bytes::Bytes;
use proto::metapb::{MergeState, Region, RegionEpoch};
use proto::schedulerpb::{OperatorStatus, RegionRates, StoreStats};
use proto::tinykvext::Comparison;
use proto::{RegionId, StoreId};

use super::fixture::{Fixture, done};
use crate::cluster::region::RegionInfo;
use crate::schedule::config::Config;
use crate::schedule::controller::Command;
use crate::time::id::Ids;

const PAUSE: Duration = Duration::from_mins(10);

/// Returns small regions, numbered from 1, whose pause is over. Only the merge checker creates operators.
fn small_regions(count: u64) -> Fixture {
    let config = Config {
        leader_schedule_limit: 0,
        region_schedule_limit: 0,
        replica_schedule_limit: 0,
        merge_schedule_limit: 2,
        ..Config::default()
    };
    let mut fixture = Fixture::with(3, config);
    for store in 1..=5 {
        fixture.set_regions(store, 0);
    }
    for id in 1..=count {
        let rates = Some(RegionRates::default());
        let region =
            RegionInfo { size: 10, split_size: 100, rates, ..fixture.region(id, &[1, 2, 3]) };
        fixture.core.region_heartbeat(region, fixture.now).unwrap();
    }
    // The heartbeats have shown ids beyond the reserved ones.
    fixture.core.ids = Ids::after(2_000_000);
    fixture.core.ids.extended(2_001_000);
    assert!(merges(&mut fixture).is_empty(), "the regions may just have been split");
    fixture.pass(PAUSE);
    fixture
}

/// Sends a heartbeat with a change.
fn report(fixture: &mut Fixture, id: u64, change: impl FnOnce(&mut RegionInfo)) -> Option<Command> {
    let mut region = fixture.known(id);
    change(&mut region);
    fixture.core.region_heartbeat(region, fixture.now).unwrap().1
}

/// Returns target and source of the merges that the next patrol asks for.
fn merges(fixture: &mut Fixture) -> Vec<(u64, u64)> {
    fixture.pass(Duration::from_millis(100));
    // The last region has an end, so every other patrol finds no region.
    let mut commands = fixture.tick();
    fixture.pass(Duration::from_millis(100));
    commands.extend(fixture.tick());
    let pair = |it: Command| (it.message.merge.unwrap().target.unwrap().id, it.message.region_id);
    commands.into_iter().map(pair).collect()
}

fn status(fixture: &Fixture, id: u64) -> OperatorStatus {
    fixture.core.controller.status(RegionId::new(id), fixture.now).unwrap().1
}

#[test]
fn regions_merge_in_pairs_up_to_the_limit_and_again_without_a_pause() {
    let mut fixture = small_regions(6);
    assert_eq!(merges(&mut fixture), [(1, 2), (3, 4)]);
    for id in [1, 3] {
        let source = fixture.known(id + 1);
        report(&mut fixture, id, |target| {
            target.meta.end_key = source.meta.end_key.clone();
            target.meta.region_epoch = Some(RegionEpoch::new(3, 3));
        });
        assert_eq!(status(&fixture, id + 1), OperatorStatus::Success);
        assert!(
            fixture.core.region_heartbeat(source, fixture.now).is_err(),
            "a stale heartbeat must be rejected"
        );
    }
    assert_eq!(merges(&mut fixture), [(1, 3), (5, 6)]);
}

#[test]
fn ineligible_regions_are_not_merged() {
    let changes: [fn(&mut RegionInfo); 6] = [
        |region| region.size = 40,
        |region| region.split_size = 0,
        |region| region.rates = None,
        |region| region.pending.push(region.meta.peers[1]),
        |region| region.meta.region_epoch = Some(region.epoch().after_split()),
        |region| region.meta.merge = Some(MergeState::default()),
    ];
    for (case, change) in changes.into_iter().enumerate() {
        for id in [1, 2] {
            let mut fixture = small_regions(2);
            report(&mut fixture, id, change);
            assert!(merges(&mut fixture).is_empty(), "case {case}, region {id}");
        }
    }
}

#[test]
fn a_fence_stays_as_long_as_the_raw_boundary_behind_it() {
    let mut fixture = small_regions(4);
    let at = |key: &[u8]| Bytes::from(codec::boundary::at(key));
    let boundaries = [Bytes::new(), at(b"u"), Bytes::from("user00005"), at(b"v"), Bytes::new()];
    let regions = [1, 2, 3, 4].map(|id| fixture.known(id));
    for (mut region, range) in regions.into_iter().zip(boundaries.windows(2)) {
        region.meta.start_key = range[0].clone();
        region.meta.end_key = range[1].clone();
        fixture.put(region);
    }
    for id in [2, 4] {
        let rejected = fixture.core.merge(RegionId::new(id), fixture.now).unwrap_err().to_string();
        assert!(rejected.contains("fences off"), "{rejected}");
    }
    assert_eq!(merges(&mut fixture), [(2, 3)]);
    report(&mut fixture, 2, |target| target.meta.end_key = at(b"v"));
    assert_eq!(merges(&mut fixture), [(1, 2)]);
}

#[test]
fn the_source_first_moves_to_the_stores_of_the_target() {
    let mut fixture = small_regions(1);
    fixture.put_new(2, &[4, 5, 1]);
    let mut command = fixture.core.merge(RegionId::new(2), fixture.now).unwrap().unwrap();
    while command.message.merge.is_none() {
        command =
            report(&mut fixture, 2, |source| *source = done(source, &command.message)).unwrap();
        assert!((3..=4).contains(&fixture.known(2).meta.peers.len()));
    }
    assert_eq!(fixture.known(2).stores().map(StoreId::get).collect::<Vec<_>>(), [1, 2, 3]);
}

#[test]
fn a_merge_that_was_rolled_back_is_repeated_only_after_the_pause() {
    let mut fixture = small_regions(2);
    assert_eq!(merges(&mut fixture), [(1, 2)]);
    let steps = [
        (2, Some(MergeState::default()), OperatorStatus::Running),
        (3, None, OperatorStatus::Cancel),
    ];
    for (version, merge, expected) in steps {
        let command = report(&mut fixture, 2, |source| {
            source.meta.merge = merge;
            source.meta.region_epoch = Some(RegionEpoch::new(1, version));
        });
        assert_eq!((command, status(&fixture, 2)), (None, expected));
    }
    assert!(merges(&mut fixture).is_empty());
    fixture.pass(PAUSE);
    assert_eq!(merges(&mut fixture), [(1, 2)]);
}

#[test]
fn a_merge_is_canceled_when_a_store_fails_or_the_target_changes() {
    let events: [fn(&mut Fixture); 3] = [
        |fixture| fixture.down(3),
        |fixture| fixture.put_new(1, &[1, 2, 4]),
        |fixture| drop(report(fixture, 1, |target| target.meta.id = 9)),
    ];
    for event in events {
        let mut fixture = small_regions(2);
        assert_eq!(merges(&mut fixture), [(1, 2)]);
        event(&mut fixture);
        assert_eq!(report(&mut fixture, 2, |_| ()), None);
        assert_eq!(status(&fixture, 2), OperatorStatus::Cancel);
    }
}

#[test]
fn the_balancer_does_not_move_the_target_away() {
    let mut fixture = small_regions(2);
    assert!(fixture.balance_region().is_some());
    assert_eq!(merges(&mut fixture), [(1, 2)]);
    assert!(fixture.balance_region().is_none());
}

#[test]
fn no_merge_starts_while_a_store_is_slow_or_full() {
    let slow = StoreStats { is_slow: true, ..StoreStats::default() };
    let full = StoreStats { capacity: 1 << 40, available: 0, ..StoreStats::default() };
    for stats in [slow, full] {
        let mut fixture = small_regions(2);
        fixture.core.cluster.stores.get_mut(StoreId::new(3)).unwrap().stats = Some(stats);
        assert!(merges(&mut fixture).is_empty());
        assert!(fixture.core.merge(RegionId::new(2), fixture.now).is_err());
        fixture.core.cluster.stores.get_mut(StoreId::new(3)).unwrap().stats = None;
        assert_eq!(merges(&mut fixture), [(1, 2)]);
    }
}

#[test]
fn no_merge_starts_while_the_replicas_of_either_region_differ() {
    for id in [1, 2] {
        let mut fixture = small_regions(2);
        let Region { start_key, end_key, .. } = fixture.known(id).meta;
        fixture.core.cluster.comparisons.different =
            vec![Comparison { start_key, end_key, difference: "some".to_owned() }];
        assert!(merges(&mut fixture).is_empty());
        fixture.core.cluster.comparisons.different.clear();
        assert_eq!(merges(&mut fixture), [(1, 2)]);
    }
}

#[test]
fn the_pause_grows_with_each_rollback() {
    let mut fixture = small_regions(2);
    for (attempt, minutes) in (1..).zip([10, 10, 10, 10, 10, 16, 32, 64, 128, 128]) {
        assert_eq!(merges(&mut fixture), [(1, 2)]);
        let epoch = RegionEpoch::new(1, 1 + 2 * attempt);
        report(&mut fixture, 2, |source| source.meta.region_epoch = Some(epoch));
        for _ in 1..minutes {
            fixture.pass(Duration::from_mins(1));
        }
        assert!(merges(&mut fixture).is_empty(), "attempt {attempt}");
        fixture.pass(Duration::from_mins(1));
    }
}
