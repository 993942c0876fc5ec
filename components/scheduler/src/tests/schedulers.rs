//! The schedulers: balancing, the replica checker, and the coordinator.

use std::time::Duration;

use proto::metapb::StoreState;
use proto::schedulerpb::PeerStats;
use util::units::Period;

use super::fixture::{
    World, assert_adds, assert_moves, assert_removes, assert_transfers, done, is_add_on,
    is_remove_from, is_transfer_to,
};
use crate::schedule::config::Config;
use crate::schedule::coordinator::{Balance, Balancer};
use crate::schedule::operator::{Kind, Operator, Step};

/// Stores 1 to 4 with these numbers of leaders. The course balances only differences of at least ten leaders.
fn leading(counts: [u64; 4]) -> World {
    let mut world = World::with(3, Config { leader_tolerance: 9, ..Config::default() });
    lead(&mut world, counts);
    world
}

pub(super) fn lead(world: &mut World, counts: [u64; 4]) {
    for (store, leaders) in (1..).zip(counts) {
        world.leads(store, leaders);
    }
}

mod balance_leader {
    use super::*;

    #[test]
    fn balance_limit() {
        let mut world = leading([1, 0, 0, 0]);
        world.put_new(1, &[1, 2, 3, 4]);
        assert!(world.balance_leader().is_none());
        world.leads(1, 16);
        assert!(world.balance_leader().is_some());
        let mut world = leading([7, 8, 9, 10]);
        world.put_new(1, &[4, 1, 2, 3]);
        assert!(world.balance_leader().is_none());
        world.leads(4, 18);
        assert!(world.balance_leader().is_some());
    }

    #[test]
    fn balance_leader_schedule_strategy() {
        let mut world = leading([10, 10, 10, 10]);
        world.core.cluster.stores.get_mut(1).unwrap().load.leader_mib = 10_000;
        world.put_new(1, &[1, 2, 3, 4]);
        assert!(world.balance_leader().is_none(), "the number counts, not the size");
    }

    #[test]
    fn balance_leader_tolerant_ratio() {
        let mut world = leading([14, 10, 10, 10]);
        world.put_new(1, &[1, 2, 3, 4]);
        assert!(world.balance_leader().is_none());
        world.leads(1, 21);
        assert!(world.balance_leader().is_some());
    }

    #[test]
    fn balance_filter() {
        let mut world = leading([1, 2, 3, 16]);
        world.put_new(1, &[4, 1, 2, 3]);
        assert_transfers(world.balance_leader(), 4, 1);
        world.state(4, StoreState::Offline);
        assert_transfers(world.balance_leader(), 4, 1);
        world.down(1);
        assert_transfers(world.balance_leader(), 4, 2);
        world.busy(2, true);
        assert_transfers(world.balance_leader(), 4, 3);
        world.silence(3, Duration::from_secs(30));
        assert!(world.balance_leader().is_none());
    }

    #[test]
    fn balance_selector() {
        let mut world = leading([1, 2, 3, 16]);
        world.put_new(1, &[4, 2, 3]);
        world.put_new(2, &[3, 1, 2]);
        assert_transfers(world.balance_leader(), 4, 2);
        lead(&mut world, [1, 14, 15, 16]);
        assert_transfers(world.balance_leader(), 3, 1);
        lead(&mut world, [1, 2, 15, 16]);
        world.put_new(1, &[3, 2, 4]);
        world.put_new(2, &[1, 2, 3]);
        assert_transfers(world.balance_leader(), 3, 2);
        lead(&mut world, [10, 10, 10, 10]);
        world.put_new(1, &[4, 2, 3]);
        world.put_new(2, &[1, 2, 3]);
        assert!(world.balance_leader().is_none() && world.balance_leader().is_none());
        lead(&mut world, [11, 13, 0, 16]);
        assert_transfers(world.balance_leader(), 4, 3);
    }
}

mod replica_checker {
    use super::*;

    const REPLICA: Kind = Kind::REPLICA;

    #[test]
    fn basic() {
        let mut world = World::new(3);
        for (store, regions) in [(1, 4), (2, 3), (3, 2), (4, 1)] {
            world.holds(store, regions);
        }
        let region = world.region(1, &[1, 2]);
        assert_adds(world.repair(&region), REPLICA, 4);
        world.down(4);
        assert_adds(world.repair(&region), REPLICA, 3);
        world.up(4);
        assert_adds(world.repair(&region), REPLICA, 4);
        let region = world.region(1, &[1, 2, 4]);
        assert!(world.repair(&region).is_none());
        let region = world.region(1, &[1, 2, 4, 3]);
        assert_removes(world.repair(&region), REPLICA, 1);
        world.state(3, StoreState::Offline);
        world.holds(1, 0);
        let region = world.region(1, &[2, 4, 3]);
        assert_moves(world.repair(&region), REPLICA, 3, 1);
    }

    #[test]
    fn lost_store() {
        let mut world = World::new(3);
        world.holds(1, 1);
        world.holds(2, 1);
        let region = world.region(1, &[1, 2, 3]);
        assert!(world.repair(&region).is_none(), "store 3 is unknown");
    }

    #[test]
    fn offline() {
        let mut world = World::new(3);
        for (store, regions) in [(1, 1), (2, 2), (3, 3), (4, 4)] {
            world.holds(store, regions);
        }
        let region = world.region(1, &[1]);
        assert_adds(world.repair(&region), REPLICA, 2);
        let region = world.region(1, &[1, 2]);
        assert_adds(world.repair(&region), REPLICA, 3);
        let region = world.region(1, &[1, 2, 3, 4]);
        assert_removes(world.repair(&region), REPLICA, 4);
        world.busy(4, true);
        assert!(world.repair(&region).is_none());
        world.busy(4, false);
        assert_removes(world.repair(&region), REPLICA, 4);
        world.state(3, StoreState::Offline);
        assert_removes(world.repair(&region), REPLICA, 3);
        let region = world.region(1, &[1, 2, 3]);
        assert_moves(world.repair(&region), REPLICA, 3, 4);
        world.holds(5, 3);
        assert_moves(world.repair(&region), REPLICA, 3, 5);
    }

    /// Go TinyKV does not do this.
    #[test]
    fn a_peer_that_is_silent_on_a_store_that_reports_is_replaced() {
        let mut world = World::new(3);
        for store in 1..=5 {
            world.holds(store, store);
        }
        let mut region = world.region(1, &[1, 2, 3]);
        let peer = region.peer_on(2).copied();
        region.down = vec![PeerStats { peer, down_seconds: 30 * 60 }];
        assert!(!region.is_healthy(), "the balancers ignore it");
        assert!(world.repair(&region).is_none(), "it may come back");
        region.down[0].down_seconds += 1;
        assert_moves(world.repair(&region), REPLICA, 2, 4);
        assert!(world.view().keeps_majority_without(&region, 2));
        region.down.push(PeerStats { peer: region.peer_on(3).copied(), down_seconds: 120 });
        assert!(
            !world.view().keeps_majority_without(&region, 2),
            "of two that are left one is silent"
        );
    }

    /// Go TinyKV does not do this.
    #[test]
    fn a_peer_on_a_lost_store_is_replaced_before_one_on_a_leaving_store() {
        let mut world = World::new(3);
        for store in 1..=5 {
            world.holds(store, store);
        }
        world.down(2);
        world.state(3, StoreState::Offline);
        let region = world.region(1, &[1, 2, 3]);
        let mut without_majority = World::new(3);
        for store in 1..=5 {
            without_majority.holds(store, store);
        }
        without_majority.down(2);
        without_majority.down(3);
        assert!(without_majority.repair(&region).is_none(), "its repair would only wait");
        let operator = world.repair(&region).unwrap();
        assert_eq!(operator.desc, "replace-down-replica");
        assert_moves(Some(operator), REPLICA, 2, 4);
        let region = world.region(1, &[1, 2, 4, 5]);
        assert_removes(world.repair(&region), REPLICA, 2);
        let region = world.region(1, &[3]);
        world.set_replicas(1);
        let operator = world.repair(&region).unwrap();
        let [Step::AddPeer { .. }, Step::TransferLeader { .. }, Step::RemovePeer { store: 3 }] =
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
    fn next(world: &mut World) -> Option<crate::schedule::controller::Command> {
        (0..200).find_map(|_| {
            world.pass(Duration::from_millis(50));
            world.tick().into_iter().next()
        })
    }

    #[test]
    fn basic() {
        let mut world = World::new(3);
        world.put_new(1, &[1]);
        let operator = |world: &World, kind: Kind| {
            let step = Step::AddPeer { store: 9, peer: 9 };
            Operator::new("test", &world.known(1), kind, vec![step])
        };
        assert!(world.add(operator(&world, Kind::LEADER)));
        assert_eq!(world.core.controller.count(Kind::LEADER), 1);
        assert!(world.core.controller.get(1).is_some());
        assert!(!world.add(operator(&world, Kind::REGION)));
        assert_eq!(world.core.controller.count(Kind::REGION), 0);
        assert!(world.core.controller.cancel(1, world.now));
        assert!(world.add(operator(&world, Kind::REGION)));
        assert_eq!(world.core.controller.count(Kind::REGION), 1);
    }

    #[test]
    fn dispatch() {
        let mut world = World::new(3);
        for (store, regions) in [(4, 40), (3, 30), (2, 20), (1, 10)] {
            world.holds(store, regions);
        }
        world.put_new(1, &[2, 3, 4]);
        let command = next(&mut world).unwrap();
        assert_moves(world.core.controller.get(1).cloned(), Kind::BALANCE, 4, 1);
        assert!(world.core.coordinator.remove("balance-region-scheduler"));
        assert!(is_add_on(&command, 1), "{command:?}");
        let joined = done(&world.known(1), &command.message);
        let command = world.dispatch(&joined).unwrap();
        assert!(is_remove_from(&command, 4), "{command:?}");
        let left = done(&joined, &command.message);
        assert!(world.dispatch(&left).is_none() && world.dispatch(&left).is_none());

        for (store, leaders) in [(4, 50), (3, 30), (2, 20), (1, 10)] {
            world.leads(store, leaders);
        }
        world.put_new(2, &[4, 3, 2]);
        let command = next(&mut world).unwrap();
        assert_transfers(world.core.controller.get(2).cloned(), 4, 2);
        assert!(is_transfer_to(&command, 2), "{command:?}");
        assert!(world.core.coordinator.remove("balance-leader-scheduler"));
        let led = done(&world.known(2), &command.message);
        assert!(world.dispatch(&led).is_none());
    }

    #[test]
    fn replica() {
        let mut world = World::with(3, without_balancing());
        for store in 1..=4 {
            world.holds(store, store);
        }
        world.put_new(1, &[2, 3]);
        let command = next(&mut world).unwrap();
        assert!(is_add_on(&command, 1), "{command:?}");
        let mended = done(&world.known(1), &command.message);
        assert!(world.dispatch(&mended).is_none());
        world.put_new(2, &[1, 2, 3, 4]);
        let command = next(&mut world).unwrap();
        assert!(is_remove_from(&command, 4), "{command:?}");
        let mended = done(&world.known(2), &command.message);
        assert!(world.dispatch(&mended).is_none());
    }

    #[test]
    fn peer_state() {
        let mut world = World::new(3);
        for (store, regions) in [(1, 10), (2, 20), (3, 30), (4, 40)] {
            world.holds(store, regions);
        }
        world.put_new(1, &[2, 3, 4]);
        let command = next(&mut world).unwrap();
        assert!(is_add_on(&command, 1), "{command:?}");
        let mut joined = done(&world.known(1), &command.message);
        joined.pending = vec![*joined.peer_on(1).unwrap()];
        assert!(world.dispatch(&joined).is_none(), "it is catching up");
        assert!(world.core.controller.get(1).is_some());
        joined.pending.clear();
        let command = world.dispatch(&joined).unwrap();
        assert!(is_remove_from(&command, 4), "{command:?}");
        world.core.controller.cancel(1, world.now);
        world.put_new(1, &[1, 2, 3]);
        let known = world.known(1);
        assert!(world.dispatch(&known).is_none());
    }

    /// Adds regions as a restarted scheduler reads them from disk: they are known, but their leaders are not.
    /// They cover all keys.
    fn leaderless_regions(world: &mut World, regions: impl Iterator<Item = (u64, [u64; 3])>) {
        let regions = regions.map(|(id, stores)| world.leaderless(id, &stores));
        let mut regions: Vec<_> = regions.collect();
        regions.first_mut().unwrap().meta.start_key.clear();
        regions.last_mut().unwrap().meta.end_key.clear();
        for region in regions {
            world.put(region);
        }
    }

    /// Handles a heartbeat of the region's leader.
    fn heartbeat(world: &mut World, id: u64) {
        let mut region = world.known(id);
        region.leader = Some(region.meta.peers[0]);
        world.core.cluster.region_heartbeat(region).unwrap();
    }

    #[test]
    fn should_run() {
        let mut world = leading([5, 2, 0, 0]);
        let stores = |id: u64| if id <= 5 { [1, 2, 3] } else { [2, 1, 4] };
        leaderless_regions(&mut world, (1..=7).map(|id| (id, stores(id))));
        assert!(!world.core.cluster.is_prepared(world.now));
        assert_eq!(world.core.cluster.regions.load(4).regions, 2);
        for id in 1..=7 {
            heartbeat(&mut world, id);
            assert_eq!(world.core.cluster.is_prepared(world.now), id == 7, "region {id}");
        }
        let mut stale = world.known(6);
        stale.meta.peers.clear();
        stale.meta.region_epoch = None;
        assert!(world.core.cluster.region_heartbeat(stale).is_err());
        assert_eq!(world.core.cluster.prepared.regions(), 7);
    }

    #[test]
    fn should_run_with_non_leader_regions() {
        let mut world = leading([10, 0, 0, 0]);
        leaderless_regions(&mut world, (1..=10).map(|id| (id, [1, 2, 3])));
        for id in 1..=8 {
            assert!(!world.core.cluster.is_prepared(world.now));
            heartbeat(&mut world, id);
        }
        assert!(world.core.cluster.is_prepared(world.now));
        assert_eq!(world.core.cluster.prepared.regions(), 8);
        assert!([9, 10].iter().all(|&id| world.known(id).leader.is_none()));
    }

    #[test]
    fn peer_that_moves_after_a_restart_does_not_delay_operators() {
        let mut world = leading([2, 0, 0, 0]);
        leaderless_regions(&mut world, (1..=2).map(|id| (id, [1, 2, 3])));
        heartbeat(&mut world, 1);
        let mut moved = world.known(1);
        moved.meta.peers[2].store_id = 4;
        world.core.cluster.region_heartbeat(moved).unwrap();
        assert!(!world.core.cluster.is_prepared(world.now));
        heartbeat(&mut world, 2);
        assert!(world.core.cluster.is_prepared(world.now));
    }

    #[test]
    fn missing_heartbeats_delay_operators_for_five_minutes_at_most() {
        let mut world = World::new(3);
        leaderless_regions(&mut world, (1..=10).map(|id| (id, [1, 2, 3])));
        assert!(!world.core.cluster.is_prepared(world.now));
        assert!(world.core.cluster.is_prepared(world.now + Duration::from_mins(6)));
    }

    #[test]
    fn remove_scheduler() {
        let mut world = World::new(3);
        assert_eq!(world.core.coordinator.balancers().len(), 2);
        for name in ["balance-leader-scheduler", "balance-region-scheduler"] {
            assert!(world.core.coordinator.remove(name) && !world.core.coordinator.remove(name));
        }
        assert!(world.core.coordinator.balancers().is_empty());
    }

    #[test]
    fn restart() {
        let mut world = World::with(3, without_balancing());
        for store in 1..=3 {
            world.holds(store, store);
        }
        world.put_new(1, &[1]);
        let command = next(&mut world).unwrap();
        assert!(is_add_on(&command, 2), "{command:?}");
        let joined = done(&world.known(1), &command.message);

        let mut world = World::with(3, without_balancing());
        for store in 1..=3 {
            world.holds(store, store);
        }
        world.put(joined);
        let command = next(&mut world).unwrap();
        assert!(is_add_on(&command, 3), "{command:?}");
    }

    #[test]
    fn controller() {
        let mut world = World::new(3);
        world.put_new(1, &[1]);
        world.put_new(2, &[2]);
        let config = Config { leader_schedule_limit: 2, ..Config::default() };
        let mut balancer = Balancer::new(Balance::Leaders, &config, world.now);
        while balancer.pause() < config.max_interval.get() {
            let before = balancer.pause();
            assert!(balancer.schedule(&mut world.core.context(world.now)).is_none());
            assert_eq!(balancer.pause(), (before * 130 / 100).min(config.max_interval.get()));
        }
        let operator = |world: &World, id: u64, kind: Kind| {
            let step = Step::AddPeer { store: 9, peer: 9 };
            Operator::new("test", &world.known(id), kind, vec![step])
        };
        let is_allowed = |world: &World| balancer.is_allowed(&world.core.controller, &config);
        assert!(is_allowed(&world) && world.add(operator(&world, 1, Kind::LEADER)));
        assert!(is_allowed(&world) && world.add(operator(&world, 2, Kind::LEADER)));
        assert!(!is_allowed(&world));
        world.core.controller.cancel(2, world.now);
        assert!(is_allowed(&world));
        assert!(world.add(operator(&world, 2, Kind::LEADER)) && !is_allowed(&world));
        assert!(
            world.add(operator(&world, 2, Kind::BALANCE).with_high_priority()),
            "it replaces the other"
        );
        assert!(is_allowed(&world));
    }

    #[test]
    fn interval() {
        let mut world = World::new(3);
        for seconds in [5, 10, 20, 30, 60] {
            let config = Config::default();
            let mut balancer = Balancer::new(Balance::Leaders, &config, world.now);
            let mut passed = Duration::ZERO;
            while passed < Duration::from_secs(seconds) {
                assert!(balancer.schedule(&mut world.core.context(world.now)).is_none());
                passed += balancer.pause();
            }
            let limit = Period::secs(seconds / 2).get();
            assert!(balancer.pause() < limit, "{seconds}: {:?}", balancer.pause());
        }
    }
}
