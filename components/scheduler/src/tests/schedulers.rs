//! The schedulers: balancing, the replica checker, and the coordinator.

use std::time::Duration;

use proto::metapb::StoreState;
use proto::schedulerpb::PeerStats;
use proto::{PeerId, RegionId, StoreId};
use util::units::Period;

use super::fixture::{
    Fixture, assert_adds, assert_moves, assert_removes, assert_transfers, done, is_add_on,
    is_remove_from, is_transfer_to,
};
use crate::schedule::config::Config;
use crate::schedule::coordinator::{Balance, Balancer};
use crate::schedule::operator::{Kind, Operator, Step};

/// Stores 1 to 4 with these numbers of leaders. The course balances only differences of at least ten leaders.
fn leading(counts: [u64; 4]) -> Fixture {
    let mut fixture = Fixture::with(3, Config { leader_tolerance: 9, ..Config::default() });
    lead(&mut fixture, counts);
    fixture
}

pub(super) fn lead(fixture: &mut Fixture, counts: [u64; 4]) {
    for (store, leaders) in (1..).zip(counts) {
        fixture.leads(store, leaders);
    }
}

mod balance_leader {
    use super::*;

    #[test]
    fn balance_limit() {
        let mut fixture = leading([1, 0, 0, 0]);
        fixture.put_new(1, &[1, 2, 3, 4]);
        assert!(fixture.balance_leader().is_none());
        fixture.leads(1, 16);
        assert!(fixture.balance_leader().is_some());
        let mut fixture = leading([7, 8, 9, 10]);
        fixture.put_new(1, &[4, 1, 2, 3]);
        assert!(fixture.balance_leader().is_none());
        fixture.leads(4, 18);
        assert!(fixture.balance_leader().is_some());
    }

    #[test]
    fn balance_leader_schedule_strategy() {
        let mut fixture = leading([10, 10, 10, 10]);
        fixture.core.cluster.stores.get_mut(StoreId::new(1)).unwrap().load.leader_mib = 10_000;
        fixture.put_new(1, &[1, 2, 3, 4]);
        assert!(fixture.balance_leader().is_none(), "leaders are balanced by count, not size");
    }

    #[test]
    fn balance_leader_tolerant_ratio() {
        let mut fixture = leading([14, 10, 10, 10]);
        fixture.put_new(1, &[1, 2, 3, 4]);
        assert!(fixture.balance_leader().is_none());
        fixture.leads(1, 21);
        assert!(fixture.balance_leader().is_some());
    }

    #[test]
    fn balance_filter() {
        let mut fixture = leading([1, 2, 3, 16]);
        fixture.put_new(1, &[4, 1, 2, 3]);
        assert_transfers(fixture.balance_leader(), 4, 1);
        fixture.state(4, StoreState::Offline);
        assert_transfers(fixture.balance_leader(), 4, 1);
        fixture.down(1);
        assert_transfers(fixture.balance_leader(), 4, 2);
        fixture.busy(2, true);
        assert_transfers(fixture.balance_leader(), 4, 3);
        fixture.set_down_for(3, Duration::from_secs(30));
        assert!(fixture.balance_leader().is_none());
    }

    #[test]
    fn balance_selector() {
        let mut fixture = leading([1, 2, 3, 16]);
        fixture.put_new(1, &[4, 2, 3]);
        fixture.put_new(2, &[3, 1, 2]);
        assert_transfers(fixture.balance_leader(), 4, 2);
        lead(&mut fixture, [1, 14, 15, 16]);
        assert_transfers(fixture.balance_leader(), 3, 1);
        lead(&mut fixture, [1, 2, 15, 16]);
        fixture.put_new(1, &[3, 2, 4]);
        fixture.put_new(2, &[1, 2, 3]);
        assert_transfers(fixture.balance_leader(), 3, 2);
        lead(&mut fixture, [10, 10, 10, 10]);
        fixture.put_new(1, &[4, 2, 3]);
        fixture.put_new(2, &[1, 2, 3]);
        assert!(fixture.balance_leader().is_none() && fixture.balance_leader().is_none());
        lead(&mut fixture, [11, 13, 0, 16]);
        assert_transfers(fixture.balance_leader(), 4, 3);
    }
}

mod replica_checker {
    use super::*;

    const REPLICA: Kind = Kind::REPLICA;

    #[test]
    fn basic() {
        let mut fixture = Fixture::new(3);
        for (store, regions) in [(1, 4), (2, 3), (3, 2), (4, 1)] {
            fixture.set_regions(store, regions);
        }
        let region = fixture.region(1, &[1, 2]);
        assert_adds(fixture.repair(&region), REPLICA, 4);
        fixture.down(4);
        assert_adds(fixture.repair(&region), REPLICA, 3);
        fixture.up(4);
        assert_adds(fixture.repair(&region), REPLICA, 4);
        let region = fixture.region(1, &[1, 2, 4]);
        assert!(fixture.repair(&region).is_none());
        let region = fixture.region(1, &[1, 2, 4, 3]);
        assert_removes(fixture.repair(&region), REPLICA, 1);
        fixture.state(3, StoreState::Offline);
        fixture.set_regions(1, 0);
        let region = fixture.region(1, &[2, 4, 3]);
        assert_moves(fixture.repair(&region), REPLICA, 3, 1);
    }

    #[test]
    fn lost_store() {
        let mut fixture = Fixture::new(3);
        fixture.set_regions(1, 1);
        fixture.set_regions(2, 1);
        let region = fixture.region(1, &[1, 2, 3]);
        assert!(fixture.repair(&region).is_none(), "store 3 is unknown");
    }

    #[test]
    fn offline() {
        let mut fixture = Fixture::new(3);
        for (store, regions) in [(1, 1), (2, 2), (3, 3), (4, 4)] {
            fixture.set_regions(store, regions);
        }
        let region = fixture.region(1, &[1]);
        assert_adds(fixture.repair(&region), REPLICA, 2);
        let region = fixture.region(1, &[1, 2]);
        assert_adds(fixture.repair(&region), REPLICA, 3);
        let region = fixture.region(1, &[1, 2, 3, 4]);
        assert_removes(fixture.repair(&region), REPLICA, 4);
        fixture.busy(4, true);
        assert!(fixture.repair(&region).is_none());
        fixture.busy(4, false);
        assert_removes(fixture.repair(&region), REPLICA, 4);
        fixture.state(3, StoreState::Offline);
        assert_removes(fixture.repair(&region), REPLICA, 3);
        let region = fixture.region(1, &[1, 2, 3]);
        assert_moves(fixture.repair(&region), REPLICA, 3, 4);
        fixture.set_regions(5, 3);
        assert_moves(fixture.repair(&region), REPLICA, 3, 5);
    }

    /// Go TinyKV does not do this.
    #[test]
    fn down_peer_on_a_live_store_is_replaced() {
        let mut fixture = Fixture::new(3);
        for store in 1..=5 {
            fixture.set_regions(store, store);
        }
        let mut region = fixture.region(1, &[1, 2, 3]);
        let peer = region.peer_on(StoreId::new(2)).copied();
        region.down = vec![PeerStats { peer, down_seconds: 30 * 60 }];
        assert!(!region.is_healthy(), "a region with a down peer is unhealthy");
        assert!(fixture.repair(&region).is_none(), "a briefly down peer must not be replaced");
        region.down[0].down_seconds += 1;
        assert_moves(fixture.repair(&region), REPLICA, 2, 4);
        assert!(fixture.view().keeps_majority_without(&region, StoreId::new(2)));
        region
            .down
            .push(PeerStats { peer: region.peer_on(StoreId::new(3)).copied(), down_seconds: 120 });
        assert!(
            !fixture.view().keeps_majority_without(&region, StoreId::new(2)),
            "one of the two remaining peers is unresponsive"
        );
    }

    /// Go TinyKV does not do this.
    #[test]
    fn a_peer_on_a_lost_store_is_replaced_before_one_on_a_leaving_store() {
        const THIRD: StoreId = StoreId::new(3);
        let mut fixture = Fixture::new(3);
        for store in 1..=5 {
            fixture.set_regions(store, store);
        }
        fixture.down(2);
        fixture.state(3, StoreState::Offline);
        let region = fixture.region(1, &[1, 2, 3]);
        let mut without_majority = Fixture::new(3);
        for store in 1..=5 {
            without_majority.set_regions(store, store);
        }
        without_majority.down(2);
        without_majority.down(3);
        assert!(
            without_majority.repair(&region).is_none(),
            "a region without a quorum gets no repair"
        );
        let operator = fixture.repair(&region).unwrap();
        assert_eq!(operator.desc, "replace-down-replica");
        assert_moves(Some(operator), REPLICA, 2, 4);
        let region = fixture.region(1, &[1, 2, 4, 5]);
        assert_removes(fixture.repair(&region), REPLICA, 2);
        let region = fixture.region(1, &[3]);
        fixture.set_replicas(1);
        let operator = fixture.repair(&region).unwrap();
        let [Step::AddPeer { .. }, Step::TransferLeader { .. }, Step::RemovePeer { store: THIRD }] =
            operator.steps()
        else {
            panic!("the last replica moves without being lost: {operator}");
        };
    }
}

mod coordinator {
    use super::*;

    fn without_balancing() -> Config {
        Config { leader_schedule_limit: 0, region_schedule_limit: 0, ..Config::default() }
    }

    /// Runs the coordinator until it sends a command.
    fn next(fixture: &mut Fixture) -> Option<crate::schedule::controller::Command> {
        (0..200).find_map(|_| {
            fixture.pass(Duration::from_millis(50));
            fixture.tick().into_iter().next()
        })
    }

    #[test]
    fn basic() {
        let mut fixture = Fixture::new(3);
        fixture.put_new(1, &[1]);
        let operator = |fixture: &Fixture, kind: Kind| {
            let step = Step::AddPeer { store: StoreId::new(9), peer: PeerId::new(9) };
            Operator::new("test", &fixture.known(1), kind, vec![step])
        };
        assert!(fixture.add(operator(&fixture, Kind::LEADER)));
        assert_eq!(fixture.core.controller.count(Kind::LEADER), 1);
        assert!(fixture.core.controller.get(RegionId::new(1)).is_some());
        assert!(!fixture.add(operator(&fixture, Kind::REGION)));
        assert_eq!(fixture.core.controller.count(Kind::REGION), 0);
        assert!(fixture.core.controller.cancel(RegionId::new(1), fixture.now));
        assert!(fixture.add(operator(&fixture, Kind::REGION)));
        assert_eq!(fixture.core.controller.count(Kind::REGION), 1);
    }

    #[test]
    fn dispatch() {
        let mut fixture = Fixture::new(3);
        for (store, regions) in [(4, 40), (3, 30), (2, 20), (1, 10)] {
            fixture.set_regions(store, regions);
        }
        fixture.put_new(1, &[2, 3, 4]);
        let command = next(&mut fixture).unwrap();
        assert_moves(fixture.core.controller.get(RegionId::new(1)).cloned(), Kind::BALANCE, 4, 1);
        fixture.config.region_schedule_limit = 0;
        assert!(is_add_on(&command, 1), "{command:?}");
        let joined = done(&fixture.known(1), &command.message);
        let command = fixture.dispatch(&joined).unwrap();
        assert!(is_remove_from(&command, 4), "{command:?}");
        let left = done(&joined, &command.message);
        assert!(fixture.dispatch(&left).is_none() && fixture.dispatch(&left).is_none());

        for (store, leaders) in [(4, 50), (3, 30), (2, 20), (1, 10)] {
            fixture.leads(store, leaders);
        }
        fixture.put_new(2, &[4, 3, 2]);
        let command = next(&mut fixture).unwrap();
        assert_transfers(fixture.core.controller.get(RegionId::new(2)).cloned(), 4, 2);
        assert!(is_transfer_to(&command, 2), "{command:?}");
        let led = done(&fixture.known(2), &command.message);
        assert!(fixture.dispatch(&led).is_none());
    }

    #[test]
    fn replica() {
        let mut fixture = Fixture::with(3, without_balancing());
        for store in 1..=4 {
            fixture.set_regions(store, store);
        }
        fixture.put_new(1, &[2, 3]);
        let command = next(&mut fixture).unwrap();
        assert!(is_add_on(&command, 1), "{command:?}");
        let repaired = done(&fixture.known(1), &command.message);
        assert!(fixture.dispatch(&repaired).is_none());
        fixture.put_new(2, &[1, 2, 3, 4]);
        let command = next(&mut fixture).unwrap();
        assert!(is_remove_from(&command, 4), "{command:?}");
        let repaired = done(&fixture.known(2), &command.message);
        assert!(fixture.dispatch(&repaired).is_none());
    }

    #[test]
    fn peer_state() {
        let mut fixture = Fixture::new(3);
        for (store, regions) in [(1, 10), (2, 20), (3, 30), (4, 40)] {
            fixture.set_regions(store, regions);
        }
        fixture.put_new(1, &[2, 3, 4]);
        let command = next(&mut fixture).unwrap();
        assert!(is_add_on(&command, 1), "{command:?}");
        let mut joined = done(&fixture.known(1), &command.message);
        joined.pending = vec![*joined.peer_on(StoreId::new(1)).unwrap()];
        assert!(fixture.dispatch(&joined).is_none(), "the new peer is still pending");
        assert!(fixture.core.controller.get(RegionId::new(1)).is_some());
        joined.pending.clear();
        let command = fixture.dispatch(&joined).unwrap();
        assert!(is_remove_from(&command, 4), "{command:?}");
        fixture.core.controller.cancel(RegionId::new(1), fixture.now);
        fixture.put_new(1, &[1, 2, 3]);
        let known = fixture.known(1);
        assert!(fixture.dispatch(&known).is_none());
    }

    /// Adds regions as a restarted scheduler reads them from disk: they are known, but their leaders are not.
    /// They cover all keys.
    fn leaderless_regions(fixture: &mut Fixture, regions: impl Iterator<Item = (u64, [u64; 3])>) {
        let regions = regions.map(|(id, stores)| fixture.leaderless(id, &stores));
        let mut regions: Vec<_> = regions.collect();
        regions.first_mut().unwrap().meta.start_key.clear();
        regions.last_mut().unwrap().meta.end_key.clear();
        for region in regions {
            fixture.put(region);
        }
    }

    /// Handles a heartbeat of the region's leader.
    fn heartbeat(fixture: &mut Fixture, id: u64) {
        let mut region = fixture.known(id);
        region.leader = Some(region.meta.peers[0]);
        fixture.core.cluster.region_heartbeat(region).unwrap();
    }

    #[test]
    fn should_run() {
        let mut fixture = leading([5, 2, 0, 0]);
        let stores = |id: u64| if id <= 5 { [1, 2, 3] } else { [2, 1, 4] };
        leaderless_regions(&mut fixture, (1..=7).map(|id| (id, stores(id))));
        assert!(!fixture.core.cluster.is_prepared(fixture.now));
        assert_eq!(fixture.core.cluster.regions.load(StoreId::new(4)).regions, 2);
        for id in 1..=7 {
            heartbeat(&mut fixture, id);
            assert_eq!(fixture.core.cluster.is_prepared(fixture.now), id == 7, "region {id}");
        }
        let mut stale = fixture.known(6);
        stale.meta.peers.clear();
        stale.meta.region_epoch = None;
        assert!(fixture.core.cluster.region_heartbeat(stale).is_err());
        assert_eq!(fixture.core.cluster.prepared.regions(), 7);
    }

    #[test]
    fn should_run_with_non_leader_regions() {
        let mut fixture = leading([10, 0, 0, 0]);
        leaderless_regions(&mut fixture, (1..=10).map(|id| (id, [1, 2, 3])));
        for id in 1..=8 {
            assert!(!fixture.core.cluster.is_prepared(fixture.now));
            heartbeat(&mut fixture, id);
        }
        assert!(fixture.core.cluster.is_prepared(fixture.now));
        assert_eq!(fixture.core.cluster.prepared.regions(), 8);
        assert!([9, 10].iter().all(|&id| fixture.known(id).leader.is_none()));
    }

    #[test]
    fn peer_that_moves_after_a_restart_does_not_delay_operators() {
        let mut fixture = leading([2, 0, 0, 0]);
        leaderless_regions(&mut fixture, (1..=2).map(|id| (id, [1, 2, 3])));
        heartbeat(&mut fixture, 1);
        let mut moved = fixture.known(1);
        moved.meta.peers[2].store_id = 4;
        fixture.core.cluster.region_heartbeat(moved).unwrap();
        assert!(!fixture.core.cluster.is_prepared(fixture.now));
        heartbeat(&mut fixture, 2);
        assert!(fixture.core.cluster.is_prepared(fixture.now));
    }

    #[test]
    fn missing_heartbeats_delay_operators_for_five_minutes_at_most() {
        let mut fixture = Fixture::new(3);
        leaderless_regions(&mut fixture, (1..=10).map(|id| (id, [1, 2, 3])));
        assert!(!fixture.core.cluster.is_prepared(fixture.now));
        assert!(fixture.core.cluster.is_prepared(fixture.now + Duration::from_mins(6)));
    }

    #[test]
    fn restart() {
        let mut fixture = Fixture::with(3, without_balancing());
        for store in 1..=3 {
            fixture.set_regions(store, store);
        }
        fixture.put_new(1, &[1]);
        let command = next(&mut fixture).unwrap();
        assert!(is_add_on(&command, 2), "{command:?}");
        let joined = done(&fixture.known(1), &command.message);

        let mut fixture = Fixture::with(3, without_balancing());
        for store in 1..=3 {
            fixture.set_regions(store, store);
        }
        fixture.put(joined);
        let command = next(&mut fixture).unwrap();
        assert!(is_add_on(&command, 3), "{command:?}");
    }

    #[test]
    fn controller() {
        let mut fixture = Fixture::new(3);
        fixture.put_new(1, &[1]);
        fixture.put_new(2, &[2]);
        let config = Config { leader_schedule_limit: 2, ..Config::default() };
        let mut balancer = Balancer::new(Balance::Leaders, &config, fixture.now);
        while balancer.pause() < config.max_interval.get() {
            let before = balancer.pause();
            assert!(balancer.schedule(&mut fixture.core.context(fixture.now)).is_none());
            assert_eq!(balancer.pause(), (before * 130 / 100).min(config.max_interval.get()));
        }
        let operator = |fixture: &Fixture, id: u64, kind: Kind| {
            let step = Step::AddPeer { store: StoreId::new(9), peer: PeerId::new(9) };
            Operator::new("test", &fixture.known(id), kind, vec![step])
        };
        let is_allowed = |fixture: &Fixture| balancer.is_allowed(&fixture.core.controller, &config);
        assert!(is_allowed(&fixture) && fixture.add(operator(&fixture, 1, Kind::LEADER)));
        assert!(is_allowed(&fixture) && fixture.add(operator(&fixture, 2, Kind::LEADER)));
        assert!(!is_allowed(&fixture));
        fixture.core.controller.cancel(RegionId::new(2), fixture.now);
        assert!(is_allowed(&fixture));
        assert!(fixture.add(operator(&fixture, 2, Kind::LEADER)) && !is_allowed(&fixture));
        assert!(
            fixture.add(operator(&fixture, 2, Kind::BALANCE).with_high_priority()),
            "a higher priority must replace the operator"
        );
        assert!(is_allowed(&fixture));
    }

    #[test]
    fn interval() {
        let mut fixture = Fixture::new(3);
        for seconds in [5, 10, 20, 30, 60] {
            let config = Config::default();
            let mut balancer = Balancer::new(Balance::Leaders, &config, fixture.now);
            let mut passed = Duration::ZERO;
            while passed < Duration::from_secs(seconds) {
                assert!(balancer.schedule(&mut fixture.core.context(fixture.now)).is_none());
                passed += balancer.pause();
            }
            let limit = Period::secs(seconds / 2).get();
            assert!(balancer.pause() < limit, "{seconds}: {:?}", balancer.pause());
        }
    }
}
