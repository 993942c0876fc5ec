//! Operators that administrators request: scattering a region, and moving a peer.

use proto::{RegionId, StoreId};

use super::fixture::{Fixture, done, is_add_on};
use crate::error::Error;
use crate::schedule::controller::Command;

/// Carries out the commands for region 1, and returns its stores.
fn execute_all(fixture: &mut Fixture, mut next: Option<Command>) -> Vec<u64> {
    let mut region = fixture.known(1);
    while let Some(command) = next {
        region = done(&region, &command.message);
        next = fixture.dispatch(&region);
    }
    let mut stores: Vec<u64> = region.stores().map(StoreId::get).collect();
    stores.sort_unstable();
    stores
}

#[test]
fn scatter_prefers_stores_with_fewer_regions() {
    let mut fixture = Fixture::new(3);
    for (store, regions) in [(1, 20), (2, 20), (3, 20), (4, 1), (5, 1), (6, 30)] {
        fixture.set_regions(store, regions);
    }
    fixture.put_new(1, &[1, 2, 3]);
    let command = fixture.core.scatter(RegionId::new(1), None, fixture.now).unwrap().unwrap();
    assert!(is_add_on(&command, 4), "{command:?}");
    assert_eq!(execute_all(&mut fixture, Some(command)), [3, 4, 5]);
    let unknown = fixture.core.scatter(RegionId::new(9), None, fixture.now);
    assert!(
        matches!(unknown, Err(Error::RegionNotFound(Some(id))) if id.get() == 9),
        "{unknown:?}"
    );
    let short = fixture.region(2, &[1, 2]);
    fixture.put(short);
    assert!(
        fixture.core.scatter(RegionId::new(2), None, fixture.now).is_err(),
        "a region under repair must be rejected"
    );
}

#[test]
fn an_administrator_moves_a_peer() {
    let mut fixture = Fixture::new(3);
    for store in 1..=5 {
        fixture.set_regions(store, 10);
    }
    fixture.down(5);
    fixture.put_new(1, &[1, 2, 3]);
    let rejections = [
        (9, (1, 4), "region not found: 9"),
        (1, (4, 5), "region 1 has no peer on store 4"),
        (1, (1, 2), "region 1 already has a peer on store 2"),
        (1, (1, 5), "store 5 cannot get a peer now"),
    ];
    for (region, stores, reason) in rejections {
        let rejected = fixture
            .core
            .move_peer(
                RegionId::new(region),
                StoreId::new(stores.0),
                StoreId::new(stores.1),
                fixture.now,
            )
            .unwrap_err()
            .to_string();
        assert!(rejected.contains(reason), "{rejected}");
    }
    let next = fixture
        .core
        .move_peer(RegionId::new(1), StoreId::new(1), StoreId::new(4), fixture.now)
        .unwrap();
    assert!(
        fixture
            .core
            .move_peer(RegionId::new(1), StoreId::new(2), StoreId::new(4), fixture.now)
            .is_err(),
        "a region with an operator must be rejected"
    );
    assert_eq!(execute_all(&mut fixture, next), [2, 3, 4], "the leader has moved, too");
}
