//! Transfers, moves and splits for load. `tests/sim` checks that they end, and how even the load then is.

use std::time::Duration;

use proto::StoreId;
use proto::schedulerpb::{CpuUsage, RegionRates, StoreStats};

use super::fixture::{Fixture, assert_moves, assert_transfers};
use crate::cluster::region::RegionInfo;
use crate::schedule::operator::{Kind, Operator, Step};
use crate::time::id::Ids;

const fn reads(reads: u32) -> RegionRates {
    RegionRates { reads, writes: 0, is_divisible: false, is_indivisible: false }
}

const fn writes(writes: u32) -> RegionRates {
    RegionRates { reads: 0, writes, is_divisible: false, is_indivisible: false }
}

/// Returns stores that are this busy, and regions that cover all keys. Both are numbered from 1.
pub(super) fn cluster(percents: &[u32], regions: &[(&[u64], RegionRates)]) -> Fixture {
    let mut fixture = Fixture::new(regions[0].0.len().try_into().unwrap());
    for store in 1..=percents.len() {
        fixture.set_regions(store as u64, 0);
    }
    for (id, &(stores, rates)) in (1..).zip(regions) {
        let mut region = RegionInfo { rates: Some(rates), ..fixture.region(id, stores) };
        if id == 1 {
            region.meta.start_key.clear();
        }
        if id == regions.len() as u64 {
            region.meta.end_key.clear();
        }
        fixture.core.region_heartbeat(region, fixture.now).unwrap();
    }
    // The heartbeats have shown ids beyond the reserved ones.
    fixture.core.ids = Ids::after(2_000_000);
    fixture.core.ids.extended(2_001_000);
    for (store, &percent) in (1..).zip(percents) {
        report_cpu(&mut fixture, store, Some(percent));
        report_cpu(&mut fixture, store, Some(percent));
    }
    fixture
}

fn report_cpu(fixture: &mut Fixture, store_id: u64, percent: Option<u32>) {
    let cpu = percent.map(|percent| CpuUsage { millicores: 1000, percent });
    let stats = StoreStats { store_id, cpu, ..StoreStats::default() };
    fixture.core.store_heartbeat(stats, fixture.now).unwrap();
}

fn report(fixture: &mut Fixture, id: u64, change: impl FnOnce(&mut RegionInfo)) {
    let mut region = fixture.known(id);
    change(&mut region);
    fixture.core.region_heartbeat(region, fixture.now).unwrap();
}

fn for_load(fixture: &mut Fixture) -> Option<Operator> {
    let mut context = fixture.core.context(fixture.now);
    context.transfer_for_load().or_else(|| context.move_for_load())
}

#[test]
fn other_leaders_leave_the_store_of_a_hot_key_and_stay_away() {
    let regions: [(&[u64], _); 4] = [
        (&[1, 2], reads(9000)),
        (&[1, 2], reads(2000)),
        (&[1, 2], reads(1500)),
        (&[2, 1], reads(2500)),
    ];
    let mut fixture = cluster(&[100, 10], &regions);
    for id in [2, 3] {
        let operator = for_load(&mut fixture);
        assert_eq!(operator.as_ref().unwrap().region.get(), id);
        assert_transfers(operator, 1, 2);
        // The new leader has not seen the load yet.
        report(&mut fixture, id, |region| {
            region.leader = region.meta.peers.last().copied();
            region.rates = Some(reads(0));
        });
    }
    assert_eq!(fixture.known(2).rates, Some(reads(2000)));
    assert!(for_load(&mut fixture).is_none());
    fixture.leads(2, 9);
    assert!(fixture.balance_leader().is_none(), "the leaders must not return for their number");

    report_cpu(&mut fixture, 1, Some(5));
    fixture.pass(Duration::from_mins(5));
    assert_transfers(fixture.balance_leader(), 2, 1);
}

#[test]
fn a_follower_moves_for_its_writes_and_does_not_return_for_its_size() {
    let regions: [(&[u64], _); 3] =
        [(&[1, 2], writes(9000)), (&[2, 1], writes(1000)), (&[3, 2], writes(10))];
    let mut fixture = cluster(&[100, 55, 5], &regions);
    assert_moves(for_load(&mut fixture), Kind::BALANCE, 1, 3);

    report(&mut fixture, 2, |region| region.meta.peers[1].store_id = 3);
    fixture.set_regions(1, 0);
    assert!(fixture.balance_region().is_none());
    report_cpu(&mut fixture, 1, Some(5));
    fixture.pass(Duration::from_mins(5));
    assert!(fixture.balance_region().is_some());
}

#[test]
fn a_hot_region_stays_where_it_is_while_its_load_pauses() {
    let light = (&[2, 1][..], reads(1000));
    let mut fixture = cluster(&[90, 90], &[(&[1, 2], reads(4000)), light, light, light, light]);
    let report_all = |fixture: &mut Fixture, change: fn(&mut RegionInfo)| {
        (1..=5).for_each(|id| report(fixture, id, change));
    };
    report_all(&mut fixture, |_| ());
    assert!(fixture.balance_leader().is_none());

    report_all(&mut fixture, |region| {
        region.is_hibernated = true;
        region.rates = Some(reads(0));
    });
    for store in [1, 2, 1, 2] {
        report_cpu(&mut fixture, store, Some(0));
    }
    fixture.pass(Duration::from_mins(4));
    assert!(fixture.balance_leader().is_none());
    fixture.pass(Duration::from_mins(1));
    assert_transfers(fixture.balance_leader(), 2, 1);
}

#[test]
fn a_region_is_split_only_if_that_can_relieve_a_hot_store() {
    let divisible = RegionRates { is_divisible: true, ..writes(1000) };
    for (why, percents, rates, splits) in [
        ("one hot region", &[90, 50, 50][..], divisible, true),
        ("one hot key", &[90, 50, 50, 0], writes(1000), false),
        ("no hot store", &[50, 30, 30, 0], divisible, false),
        ("no other store", &[100], divisible, false),
    ] {
        let stores = &[1, 2, 3][..percents.len().min(3)];
        let operator = for_load(&mut cluster(percents, &[(stores, rates)]));
        let steps = operator.map(|operator| operator.steps().to_vec());
        assert_eq!(steps, splits.then(|| vec![Step::Split { version: 1 }]), "{why}");
    }
    let even: [(&[u64], _); 2] = [(&[1, 2], divisible), (&[2, 1], divisible)];
    assert!(for_load(&mut cluster(&[100, 99], &even)).is_none());
}

#[test]
fn a_store_gets_no_load_unless_it_is_known_to_have_room_for_it() {
    type Flaw = fn(&mut Fixture);
    fn stats(fixture: &mut Fixture) -> &mut StoreStats {
        fixture.core.cluster.stores.get_mut(StoreId::new(2)).unwrap().stats.as_mut().unwrap()
    }
    fn set_free_gib(fixture: &mut Fixture, gib: u64) {
        stats(fixture).capacity = 100 << 30;
        stats(fixture).available = gib << 30;
    }
    let flaws: [(&str, Flaw); 9] = [
        ("none", |fixture| set_free_gib(fixture, 15)),
        ("nearly full", |fixture| set_free_gib(fixture, 9)),
        ("unfit", |fixture| stats(fixture).is_slow = true),
        ("damaged", |fixture| stats(fixture).is_busy = true),
        ("down", |fixture| fixture.down(2)),
        ("drained", |fixture| {
            fixture.core.cluster.stores.get_mut(StoreId::new(2)).unwrap().meta.is_drained = true;
        }),
        ("reports no CPU time", |fixture| report_cpu(fixture, 2, None)),
        ("reports no rates", |fixture| report(fixture, 3, |region| region.rates = None)),
        ("is busy with something else", |fixture| {
            (0..2).for_each(|_| report_cpu(fixture, 2, Some(95)));
        }),
    ];
    for (flaw, add_flaw) in flaws {
        let regions: [(&[u64], _); 4] =
            [(&[1], reads(500)), (&[1], reads(500)), (&[2], reads(0)), (&[3], reads(500))];
        let mut fixture = cluster(&[90, 0, 45], &regions);
        add_flaw(&mut fixture);
        assert_eq!(for_load(&mut fixture).is_some(), flaw == "none", "{flaw}");
    }
}

#[test]
fn a_region_is_merged_only_long_after_its_load_has_gone() {
    let mut fixture = cluster(&[40], &[(&[1], reads(500)), (&[1], reads(500))]);
    let mut merges_after = |minutes: u64, percent: u32| {
        fixture.pass(Duration::from_mins(minutes));
        report_cpu(&mut fixture, 1, Some(percent));
        for id in [1, 2] {
            report(&mut fixture, id, |region| region.split_size = 100);
        }
        let source = fixture.known(2);
        fixture.core.context(fixture.now).merge_if_small(&source).is_some()
    };
    assert!(!merges_after(60, 40));
    assert!(!merges_after(9, 20));
    assert!(merges_after(1, 20));
}

#[test]
fn a_merge_does_not_move_load_to_a_store_that_is_too_small_for_it() {
    for (millicores, merges) in [(1000, true), (50, false)] {
        let mut fixture = cluster(&[0, 20], &[(&[1], writes(0)), (&[2], writes(500))]);
        fixture.pass(Duration::from_hours(1));
        report_cpu(&mut fixture, 2, Some(20));
        let cpu = Some(CpuUsage { millicores, percent: 0 });
        let stats = StoreStats { store_id: 1, cpu, ..StoreStats::default() };
        fixture.core.store_heartbeat(stats, fixture.now).unwrap();
        for id in [1, 2] {
            report(&mut fixture, id, |region| region.split_size = 100);
        }
        let source = fixture.known(2);
        let operator = fixture.core.context(fixture.now).merge_if_small(&source);
        assert_eq!(operator.is_some(), merges, "{millicores} millicores");
    }
}
