//! How many snapshots the stores send and receive at a time.

use std::time::Duration;

use proto::metapb::StoreState;
use proto::schedulerpb::RegionRates;

use super::fixture::Fixture;
use super::load::cluster;
use crate::schedule::operator::Kind;

/// Returns stores that are this busy. The first three have 60 regions, and lead equally many.
fn growing(percents: &[u32]) -> Fixture {
    let stores: [&[u64]; 3] = [&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
    let regions: Vec<_> = (0..60).map(|id| (stores[id % 3], RegionRates::default())).collect();
    cluster(percents, &regions)
}

/// Returns the numbers of repairs and of moves for balance, after the schedulers have started all that they may.
fn started(fixture: &mut Fixture) -> [u64; 2] {
    for _ in 0..20 {
        fixture.pass(Duration::from_millis(100));
        fixture.tick();
    }
    let controller = &fixture.core.controller;
    let moves = |kind: Kind| kind.contains(Kind::BALANCE.union(Kind::REGION));
    [controller.count(Kind::REPLICA), controller.count_if(moves)]
}

#[test]
fn senders_and_receivers_limit_the_moves_and_hot_ones_do_so_more() {
    for (percents, moves) in [
        (&[0, 0, 0, 0][..], 2),
        (&[0, 0, 0, 0, 0, 0, 0, 0], 6),
        (&[90, 90, 90, 0, 0, 0, 0, 0], 3),
        (&[0, 0, 0, 90], 1),
    ] {
        assert_eq!(started(&mut growing(percents)), [0, moves], "{percents:?}");
    }
}

#[test]
fn repairs_do_not_wait_for_balancing_but_balancing_waits_for_them() {
    let mut fixture = growing(&[0, 0, 0, 0]);
    assert_eq!(started(&mut fixture), [0, 2]);
    fixture.state(3, StoreState::Offline);
    assert_eq!(started(&mut fixture), [4, 2]);

    let mut fixture = growing(&[0, 0, 0, 0]);
    fixture.state(3, StoreState::Offline);
    assert_eq!(started(&mut fixture), [4, 0]);
    let repair = fixture.core.coordinator.progress.status().repair.unwrap();
    assert_eq!((repair.done, repair.left), (0, 60));
}
