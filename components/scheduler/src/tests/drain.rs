//! Drains that must end although something is in their way.

use proto::StoreId;
use proto::raft_serverpb::Fitness::{Suspect, Unfit};
use proto::schedulerpb::StoreStats;

use super::fixture::{Fixture, is_transfer_to};
use crate::schedule::builder;
use crate::schedule::operator::Kind;

#[test]
fn a_drain_takes_the_best_store_and_does_not_wait_for_a_balancer() {
    for (fitness, best) in [([Unfit, Suspect], 3), ([Suspect, Unfit], 2)] {
        let mut fixture = Fixture::new(3);
        (1..=3).for_each(|store| fixture.leads(store, 1));
        fixture.put_new(1, &[1, 2, 3]);
        let balancing =
            builder::transfer_leader("balance", &fixture.known(1), StoreId::new(2), Kind::LEADER);
        assert!(fixture.add(balancing.unwrap()));
        let stores = &mut fixture.core.cluster.stores;
        stores.get_mut(StoreId::new(1)).unwrap().meta.is_drained = true;
        for (store, fitness) in (2..).map(StoreId::new).zip(fitness) {
            let stats =
                StoreStats { is_slow: true, fitness: fitness.into(), ..StoreStats::default() };
            stores.get_mut(store).unwrap().stats = Some(stats);
        }
        assert!(fixture.tick().last().is_some_and(|command| is_transfer_to(command, best)));
    }
}
