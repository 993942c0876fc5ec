//! What the scheduler leaves alone while the replicas of a region differ.

use std::time::Duration;

use proto::metapb::StoreState;
use proto::tinykvext::Comparison;

use super::fixture::Fixture;

/// Returns four stores, three of which have a region that differs.
fn with_difference() -> Fixture {
    let mut fixture = Fixture::new(3);
    for store in 1..=4 {
        fixture.set_regions(store, 0);
    }
    fixture.put_new(1, &[1, 2, 3]);
    let everything = Comparison { difference: "some".to_owned(), ..Comparison::default() };
    fixture.core.cluster.comparisons.different = vec![everything];
    fixture
}

#[test]
fn a_replica_that_differs_is_replaced_only_after_its_store_is_forgotten() {
    let mut fixture = with_difference();
    fixture.down(3);
    for (state, is_replaced) in [(StoreState::Up, false), (StoreState::Tombstone, true)] {
        fixture.state(3, state);
        let mut sent = 0;
        // The patrol needs two ticks to return to the first region.
        for _ in 0..2 {
            fixture.pass(Duration::from_secs(1));
            sent += fixture.tick().len();
        }
        assert_eq!(sent > 0, is_replaced, "{state:?}");
    }
}

#[test]
fn a_region_that_differs_is_not_scattered() {
    let mut fixture = with_difference();
    for store in 1..=3 {
        fixture.set_regions(store, 10);
    }
    assert!(fixture.core.scatter(1.into(), None, fixture.now).unwrap().is_none());
    fixture.core.cluster.comparisons.different.clear();
    assert!(fixture.core.scatter(1.into(), None, fixture.now).unwrap().is_some());
}

#[test]
fn a_removal_says_that_it_waits_for_a_difference() {
    let mut fixture = with_difference();
    fixture.state(3, StoreState::Offline);
    let store = fixture.core.cluster.stores.get(3.into()).unwrap();
    assert!(fixture.core.obstacle(store, fixture.now).unwrap().contains("the last good one"));
}
