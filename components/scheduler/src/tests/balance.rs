//! Balancing that the course's tests do not cover: evening out the leader and region counts of the stores, and
//! replicating a new cluster.

use std::time::Duration;

use proto::{RegionId, StoreId};

use super::fixture::{Fixture, assert_transfers, done, is_add_on};
use super::schedulers::lead;
use crate::cluster::region::RegionInfo;
use crate::schedule::operator::Step;

#[test]
fn leaders_are_balanced_from_a_difference_of_two() {
    let mut fixture = Fixture::new(3);
    lead(&mut fixture, [3, 2, 2, 3]);
    fixture.put_new(1, &[1, 2, 3]);
    assert!(fixture.balance_leader().is_none());
    fixture.leads(2, 1);
    assert_transfers(fixture.balance_leader(), 1, 2);
}

#[test]
fn leaders_move_through_an_intermediate_store() {
    let mut fixture = Fixture::new(2);
    lead(&mut fixture, [3, 2, 1, 2]);
    fixture.put_new(1, &[1, 2]);
    fixture.put_new(2, &[2, 3]);
    assert_transfers(fixture.balance_leader(), 2, 3);
    lead(&mut fixture, [3, 1, 2, 2]);
    assert_transfers(fixture.balance_leader(), 1, 2);
}

#[test]
fn only_the_new_leader_must_be_healthy() {
    let mut fixture = Fixture::new(3);
    lead(&mut fixture, [4, 0, 0, 0]);
    let mut region = fixture.region(1, &[1, 2, 3]);
    region.pending = vec![*region.peer_on(StoreId::new(2)).unwrap()];
    fixture.put(region);
    assert_transfers(fixture.balance_leader(), 1, 3);
}

#[test]
fn operators_in_progress_count_as_complete() {
    let mut fixture = Fixture::new(3);
    lead(&mut fixture, [4, 2, 0, 2]);
    for id in 1..=4 {
        fixture.put_new(id, &[1, 2, 3]);
    }
    for _ in 0..2 {
        let operator = fixture.balance_leader().unwrap();
        assert_eq!(
            operator.steps(),
            [Step::TransferLeader { from: StoreId::new(1), to: StoreId::new(3) }]
        );
        assert!(fixture.add(operator));
    }
    assert!(fixture.balance_leader().is_none());

    let mut fixture = Fixture::new(3);
    for (store, regions) in [(1, 4), (2, 4), (3, 4), (4, 1)] {
        fixture.set_regions(store, regions);
    }
    for id in 1..=4 {
        fixture.put_new(id, &[1, 2, 3]);
    }
    for _ in 0..2 {
        let operator = fixture.balance_region().unwrap();
        assert!(fixture.add(operator));
    }
    assert!(fixture.balance_region().is_none(), "the stores will hold 3, 3, 4 and 3 regions");
}

#[test]
fn balancer_picks_the_region_that_evens_out_the_data() {
    let mut fixture = Fixture::new(1);
    fixture.set_regions(1, 9);
    fixture.set_regions(2, 3);
    for (id, size_mib) in [(1, 90), (2, 28), (3, 1), (4, 60)] {
        let region = fixture.region(id, &[1]);
        fixture.put(RegionInfo { size_mib, ..region });
    }
    assert_eq!(
        fixture.balance_region().unwrap().region,
        RegionId::new(2),
        "the stores differ by 60 MiB"
    );
}

#[test]
fn the_third_peer_does_not_wait_for_the_second() {
    let mut fixture = Fixture::new(5);
    fixture.set_regions(1, 1);
    fixture.set_regions(2, 0);
    fixture.put_new(1, &[1]);
    let command = fixture.tick().into_iter().next().unwrap();
    assert!(is_add_on(&command, 2), "{command:?}");
    let mut region = done(&fixture.known(1), &command.message);
    region.pending = vec![*region.peer_on(StoreId::new(2)).unwrap()];
    assert!(fixture.dispatch(&region).is_none());
    fixture.pass(Duration::from_millis(100));
    assert!(fixture.tick().is_empty(), "there is no third store");

    fixture.set_regions(3, 0);
    fixture.set_regions(4, 0);
    fixture.pass(Duration::from_millis(100));
    let command = fixture.tick().into_iter().next().unwrap();
    assert!(is_add_on(&command, 3), "{command:?}");
    let mut region = done(&region, &command.message);
    region.pending =
        vec![*region.peer_on(StoreId::new(2)).unwrap(), *region.peer_on(StoreId::new(3)).unwrap()];
    assert!(fixture.dispatch(&region).is_none());
    fixture.pass(Duration::from_millis(100));
    assert!(fixture.tick().is_empty(), "a fourth peer would increase the majority");
    region.pending.clear();
    assert!(fixture.dispatch(&region).is_none());
    fixture.pass(Duration::from_millis(100));
    assert!(is_add_on(&fixture.tick()[0], 4));
}

#[test]
fn a_shortage_names_the_region_and_the_missing_stores() {
    let mut fixture = Fixture::new(3);
    let text = |fixture: &Fixture| {
        let cluster = &fixture.core.cluster;
        cluster.shortage(fixture.now).map(|shortage| cluster.describe(shortage))
    };
    assert_eq!(text(&fixture), None, "no region is known");
    fixture.set_regions(1, 1);
    fixture.put_new(1, &[1]);
    let expected = "region 1 has 1 of 3 replicas: waiting for 2 more stores";
    assert_eq!(text(&fixture).as_deref(), Some(expected));
    fixture.set_regions(2, 0);
    assert_eq!(text(&fixture), None, "the replica checker uses the second store");
    fixture.put_new(1, &[1, 2]);
    fixture.put_new(2, &[1, 2]);
    let expected = "2 regions have fewer than 3 replicas: waiting for 1 more store";
    assert_eq!(text(&fixture).as_deref(), Some(expected));
    fixture.set_down_for(2, Duration::from_mins(1));
    let expected = "2 regions have fewer than 3 replicas: waiting for 2 more stores";
    assert_eq!(text(&fixture).as_deref(), Some(expected));
    for id in [1, 2] {
        assert!(!fixture.core.cluster.is_fully_replicated());
        fixture.put_new(id, &[1, 2, 3]);
    }
    assert!(fixture.core.cluster.is_fully_replicated() && text(&fixture).is_none());
}
