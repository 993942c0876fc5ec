//! What the scheduler leaves alone while the replicas of a region differ.

use std::time::Duration;

use proto::metapb::StoreState;
use proto::tinykvext::Comparison;

use super::fixture::Fixture;

#[test]
fn a_replica_that_differs_is_replaced_only_after_its_store_is_forgotten() {
    let mut fixture = Fixture::new(3);
    for store in 1..=4 {
        fixture.set_regions(store, 0);
    }
    fixture.put_new(1, &[1, 2, 3]);
    let everything = Comparison { difference: "some".to_owned(), ..Comparison::default() };
    fixture.core.cluster.comparisons.different = vec![everything];
    fixture.down(3);
    for (state, commands) in [(StoreState::Up, 0), (StoreState::Tombstone, 1)] {
        fixture.state(3, state);
        fixture.pass(Duration::from_mins(10));
        assert_eq!(fixture.tick().len(), commands, "{state:?}");
    }
}
